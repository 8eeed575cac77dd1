//! A new connection escapes no quota and no alarm.

use posthouse_mqtt::packet::{Connect, Kind, PublishHead, Qos, Version, Will};
use posthouse_testkit::amqp10::message;
use posthouse_testkit::kafka::{KafkaPeer, Record};
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{
    Amqp10Peer, Broker, Method, MqttPeer, Options, Publish, Queue, StompPeer, StreamPeer,
};
use serde_json::json;

use crate::management::eventually;

/// Waits until so many connections are in a state.
pub(crate) fn await_states(broker: &Broker, state: &str, count: usize) {
    eventually(|| (broker.ctl(&["list_connections", "state"]).matches(state).count() == count).then_some(()));
}

fn start() -> Broker {
    let broker =
        Broker::start(Options::log().http().stomp().kafka().streams().standalone("the counts are exact"));
    broker.peer().declare(1, &Queue::durable("q"));
    broker
}

/// Publishes 50 kB to `q` on each of 20 connections, which do not wait. Returns how many messages were accepted.
pub(crate) fn publish_and_leave(broker: &Broker) -> u32 {
    for _ in 0..20 {
        broker.peer().publish_with(1, &Publish { body: &[0; 50_000], ..Publish::to("", "q") });
    }
    eventually(|| broker.ctl(&["list_connections", "-s", "state"]).trim().is_empty().then_some(()));
    broker.peer().counts(1, "q").0
}

#[test]
fn short_connections_stay_within_stored_bytes_and_do_not_pile_up() {
    let broker = start();
    broker.ctl(&["set_vhost_limits", r#"{"max-stored-bytes":120000}"#]);
    // Connections that are read at the same moment may each add a message.
    let accepted = publish_and_leave(&broker);
    assert!((2..8).contains(&accepted), "{accepted}");
}

#[test]
fn connections_that_resume_together_stay_within_stored_bytes() {
    let broker = start();
    let mut watcher = broker.peer();
    watcher.publish_with(1, &Publish { body: &[0; 130_000], ..Publish::to("", "q") });
    watcher.await_counts(1, "q", (1, 0));
    drop(watcher);
    broker.ctl(&["set_vhost_limits", r#"{"max-stored-bytes":120000}"#]);
    let await_full = |times| {
        eventually(|| (broker.log().matches("stored-bytes quota exceeded").count() >= times).then_some(()))
    };
    await_full(1);
    let mut peers: Vec<_> = (0..20).map(|_| broker.peer()).collect();
    for peer in &mut peers {
        peer.publish_with(1, &Publish { body: &[0; 50_000], ..Publish::to("", "q") });
    }
    await_states(&broker, "throttled", 20);
    broker.ctl(&["purge_queue", "q"]);
    await_full(2);
    await_states(&broker, "throttled", 20);
    let accepted = broker.peer().counts(1, "q").0;
    assert!((2..8).contains(&accepted), "{accepted}");
}

#[test]
fn first_transaction_waits_for_a_rate_only_at_its_beginning() {
    let broker = start();
    broker.ctl(&["set_user_limits", "guest", r#"{"max-publish-bytes-per-second":1}"#]);
    let [mut transacted, mut neighbour] = [(); 2].map(|()| broker.peer());
    transacted.call(1, &Method::TxSelect {});
    transacted.publish(1, "", "q", "first");
    assert_eq!(transacted.counts(1, "q").0, 0);
    neighbour.publish_with(1, &Publish { body: &[0; 2000], ..Publish::to("", "q") });
    await_states(&broker, "throttled", 1);
    transacted.publish(1, "", "q", "second");
    transacted.call(1, &Method::TxCommit {});
    broker.peer().await_counts(1, "q", (3, 0));
}

#[test]
fn first_message_of_every_protocol_waits_for_a_quota() {
    for limit in [r#"{"max-stored-bytes":1000}"#, r#"{"max-publish-bytes-per-second":1}"#] {
        let broker = start();
        broker.ctl(&["add_super_stream", "t", "--partitions", "1"]);
        broker.ctl(&["set_user_limits", "guest", limit]);
        let [mut filler, mut transacted, mut watcher] = [(); 3].map(|()| broker.peer());
        filler.publish_with(1, &Publish { body: &[0; 2000], ..Publish::to("", "q") });
        watcher.await_counts(1, "q", (1, 0));
        await_states(&broker, "throttled", 1);
        transacted.call(1, &Method::TxSelect {});
        transacted.publish(1, "", "q", "m");
        transacted.send(1, &Method::TxCommit {});
        let mut amqp10 = Amqp10Peer::guest(broker.address());
        let link = amqp10.sender("q").unwrap();
        amqp10.transfer(link, &message("m"), None);
        let mut stomp =
            StompPeer::log_in(broker.stomp_address(), &[("login", "guest"), ("passcode", "guest")]);
        stomp.send("SEND destination:q", "m");
        let (mut mqtt, _) = MqttPeer::open(broker.mqtt_address(), &connect("c", Version::V311, true));
        mqtt.publish("$queue/q", b"m", Qos::AtMostOnce, 0);
        let mut kafka = KafkaPeer::log_in(broker.kafka_address(), "guest", "guest");
        let mut stream = StreamPeer::log_in(broker.stream_address(), "guest", "guest");
        stream.declare_publisher("t-0");
        let (http, batch) = (broker.http(), json!({"messages": [{"routing_key": "q", "payload": "m"}]}));
        let calls = [
            std::thread::spawn(move || {
                assert_eq!(http.send("POST", "exchanges/%2F/amq.default/messages", &batch).0, 200)
            }),
            std::thread::spawn(move || kafka.produce("t", &Record::of("m")).unwrap()),
            std::thread::spawn(move || _ = stream.try_publish(&message("m"))),
        ];
        await_states(&broker, "throttled", 7);
        assert_eq!(["q", "t-0"].map(|queue| watcher.counts(1, queue).0), [1, 0], "{limit}");
        broker.ctl(&["clear_user_limits", "guest", "all"]);
        calls.into_iter().for_each(|call| call.join().unwrap());
        watcher.await_counts(1, "q", (6, 0));
        watcher.await_counts(1, "t-0", (2, 0));
    }
}

#[test]
fn full_quota_takes_only_earlier_wills_and_lets_retained_messages_be_cleared() {
    let broker = start();
    let open = |id: &str| {
        let (qos, properties) = (Qos::AtMostOnce, Default::default());
        let will = Some(Will { topic: "$queue/q", payload: id.as_bytes(), qos, retain: false, properties });
        MqttPeer::open(broker.mqtt_address(), &Connect { will, ..connect(id, Version::V311, true) }).0
    };
    let retain = |id: &str, payload: &[u8]| {
        let mut peer = open(id);
        let head = PublishHead { topic: "kept", qos: Qos::AtLeastOnce, id: 1, retain: true, dup: false };
        peer.publish_with(head, payload, |_| {});
        peer.acknowledged(Kind::PubAck, 1);
        peer
    };
    let (early, _filler) = (open("early"), retain("filler", &vec![0; 200_000]));
    broker.ctl(&["set_vhost_limits", r#"{"max-stored-bytes":100000}"#]);
    eventually(|| broker.log().contains("stored-bytes quota exceeded").then_some(()));
    drop(open("late"));
    eventually(|| (!broker.ctl(&["list_mqtt_connections", "client_id"]).contains("late")).then_some(()));
    drop(early);
    let mut watcher = broker.peer();
    assert_eq!(eventually(|| watcher.get(1, "q", true)).text(), "early");
    let _cleaner = retain("cleaner", b"");
    await_states(&broker, "throttled", 0);
}

#[test]
fn first_message_passes_an_alarm_although_its_client_leaves() {
    let options = Options::memory().standalone("a node of a cluster pages messages out");
    let broker = Broker::start(options.set("POSTHOUSE__MEMORY__WATERMARK", "16MiB"));
    let [mut filler, mut watcher] = [(); 2].map(|()| broker.peer());
    watcher.declare(1, &Queue::durable("q"));
    filler.publish_with(1, &Publish { body: &vec![1; 16 << 20], ..Publish::to("", "q") });
    await_states(&broker, "blocked", 1);
    broker.peer().publish(1, "", "q", "unconfirmed");
    watcher.await_counts(1, "q", (2, 0));
}
