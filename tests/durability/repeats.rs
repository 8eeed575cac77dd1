//! A message that a crash may have repeated says so in each protocol.

use posthouse_testkit::amqp10::source;
use posthouse_testkit::calls::persistent;
use posthouse_testkit::openwire::{Destination, OpenWirePeer};
use posthouse_testkit::{Amqp10Peer, Broker, Options, Publish, Queue, StompPeer};
use serde_json::json;

const QUEUES: [&str; 5] = ["amqp091", "amqp10", "stomp", "openwire", "http"];

fn publish_to_each(broker: &Broker, prefix: &str) {
    let mut peer = broker.peer();
    for queue in QUEUES.map(|queue| format!("{prefix}{queue}")) {
        peer.declare(1, &Queue::durable(&queue));
        peer.publish_with(1, &Publish { properties: persistent(), body: b"a", ..Publish::to("", &queue) });
    }
    super::sync(&mut peer);
}

/// The first message of each queue is new. The second one is moved there after a crash, which may have undone an
/// earlier move. Only its record has the mark, because that queue has never delivered it.
#[test]
fn message_that_is_moved_after_a_crash_is_marked_in_each_protocol() {
    let mut broker = Broker::start(Options::log().http().stomp().openwire());
    publish_to_each(&broker, "for-");
    broker.kill();
    broker.start_again();
    publish_to_each(&broker, "");
    for queue in QUEUES {
        broker.ctl(&["move_messages", &format!("for-{queue}"), queue]);
    }
    let check = |protocol: &str, is_marked: &mut dyn FnMut() -> bool| {
        assert_eq!([is_marked(), is_marked()], [false, true], "{protocol}");
    };

    let mut peer = broker.peer();
    check("AMQP 0-9-1", &mut || peer.get(1, "amqp091", true).unwrap().redelivered);

    let mut peer = Amqp10Peer::guest(broker.address());
    let link = peer.receiver("in", source("/queues/amqp10")).unwrap();
    peer.grant(link, 2, false);
    check("AMQP 1.0", &mut || !peer.receive(link).unwrap().is_first_acquirer());

    let mut peer = StompPeer::guest(broker.stomp_address());
    peer.call("SUBSCRIBE id:s destination:/amq/queue/stomp", "");
    check("STOMP", &mut || peer.message().header("redelivered") == "true");

    let mut peer = OpenWirePeer::guest(broker.openwire_address());
    peer.consume(1, Destination::queue("openwire"));
    check("OpenWire", &mut || peer.message().redelivery_counter > 0);

    let get = json!({"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"});
    check("HTTP", &mut || {
        broker.http().send("POST", "queues/%2F/http/get", &get).1[0]["redelivered"] == true
    });
}
