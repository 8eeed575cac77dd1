//! Queues that are paused take messages and deliver none.

use posthouse_testkit::calls::persistent;
use posthouse_testkit::{Broker, Consume, FieldValue, Options, Peer, Publish, Queue, table, text};

fn state(broker: &Broker) -> String {
    broker.ctl(&["list_queues", "state"]).lines().last().unwrap_or_default().to_owned()
}

fn publish(peer: &mut Peer, body: &str) {
    peer.publish_with(
        1,
        &Publish { body: body.as_bytes(), properties: persistent(), ..Publish::to("", "work") },
    );
}

#[test]
fn paused_queue_delivers_nothing_until_it_is_resumed() {
    for kind in ["classic", "quorum"] {
        let mut broker = Broker::start(Options::log());
        let mut peer = broker.peer();
        let arguments = table([("x-queue-type", text(kind)), ("x-max-length", FieldValue::I32(3))]);
        peer.declare(1, &Queue { arguments, ..Queue::durable("work") });
        peer.open_channel(2);
        peer.consume(2, &Consume::no_ack("work"));
        publish(&mut peer, "0");
        assert_eq!(peer.message(2).text(), "0");
        broker.ctl(&["pause_queue", "work"]);
        for number in 1..=5 {
            publish(&mut peer, &number.to_string());
        }
        // A consumer that gets nothing does not suspend the limit.
        assert_eq!(peer.counts(1, "work"), (3, 1));
        assert_eq!(peer.get(1, "work", true).map(|got| got.text()), None);
        assert_eq!(state(&broker), "paused");
        broker.ctl(&["resume_queue", "work"]);
        for number in 3..=5 {
            assert_eq!(peer.message(2).text(), number.to_string());
        }
        broker.ctl(&["pause_queue", "work"]);
        publish(&mut peer, "6");
        peer.counts(1, "work");
        drop(peer);
        broker.restart();
        let mut peer = broker.peer();
        peer.consume(1, &Consume::no_ack("work"));
        assert_eq!((peer.counts(1, "work"), state(&broker)), ((1, 1), "paused".to_owned()));
        broker.ctl(&["resume_queue", "work"]);
        assert_eq!(peer.message(1).text(), "6");
    }
}
