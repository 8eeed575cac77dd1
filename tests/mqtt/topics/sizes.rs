//! Topics, packets and properties at the largest sizes.

use posthouse_mqtt::packet::{
    Connect, Kind, Packet, PublishHead, Qos, SubscribeOptions, Version, Will, write_subscribe,
};
use posthouse_mqtt::property::Properties;
use posthouse_mqtt::reason::Reason;
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{Broker, FieldValue, MqttPeer, Options, Queue, table, text};

use crate::mqtt::{VERSIONS, client, expect};

/// A topic of this length whose last level is `end`.
fn long(bytes: usize, end: &str) -> String {
    format!("site/{}/{end}", "x".repeat(bytes - 6 - end.len()))
}

fn disconnected(peer: &mut MqttPeer) -> (Reason, String) {
    peer.packet(|packet| match packet {
        Packet::Disconnect(end) => (end.reason, format!("{:?}", end.properties)),
        other => panic!("expected DISCONNECT, got {other:?}"),
    })
}

#[test]
fn long_topics_reach_exactly_their_subscribers() {
    let broker = Broker::start(Options::memory());
    for (version, bytes) in VERSIONS.into_iter().zip([256, 65_535, 4_000]) {
        let (wanted, other) = (long(bytes, "a"), long(bytes, "b"));
        let mut subscribers = [&*wanted, "site/+/a", &wanted.replace("site", "+")].map(|filter| {
            let mut peer = client(&broker, version);
            assert_eq!(peer.subscribe(filter, Qos::AtMostOnce), Reason::SUCCESS);
            peer
        });
        let mut publisher = client(&broker, version);
        for (id, topic) in [(1, &other), (2, &wanted)] {
            publisher.publish(topic, b"m", Qos::AtLeastOnce, id);
            assert!(!publisher.acknowledged(Kind::PubAck, id).is_error());
        }
        subscribers.iter_mut().for_each(|peer| expect(peer, &wanted, "m"));
    }
}

#[test]
fn long_topics_of_wills_sessions_and_retained_messages_survive_a_restart() {
    let mut broker = Broker::start(Options::log());
    let (topic, other) = (long(1_000, "a"), long(1_000, "b"));
    let session =
        |broker: &Broker| MqttPeer::open(broker.mqtt_address(), &connect("away", Version::V311, false)).0;
    let mut away = session(&broker);
    away.subscribe(&topic, Qos::AtLeastOnce);
    away.disconnect();
    broker.restart();
    let mut watcher = client(&broker, Version::V311);
    watcher.subscribe("site/#", Qos::AtMostOnce);
    for topic in [&other, &topic] {
        let will = Will {
            topic,
            payload: b"gone",
            qos: Qos::AtLeastOnce,
            retain: true,
            properties: Properties::default(),
        };
        drop(MqttPeer::open(
            broker.mqtt_address(),
            &Connect { will: Some(will), ..connect("", Version::V311, true) },
        ));
        expect(&mut watcher, topic, "gone");
    }
    broker.restart();
    assert_eq!(session(&broker).message().topic, topic);
    let mut late = client(&broker, Version::V5);
    for (filter, topic) in [("site/+/b", &other), (&topic, &topic)] {
        late.subscribe(filter, Qos::AtMostOnce);
        expect(&mut late, topic, "gone");
    }
}

#[test]
fn client_renews_thousands_of_subscriptions_in_one_packet() {
    let broker = Broker::start(Options::memory());
    let mut peer = client(&broker, Version::V311);
    let filters: Vec<_> = (0..1_200).map(|number| format!("device/{number}")).collect();
    let all = filters.iter().map(|filter| (&**filter, SubscribeOptions::default()));
    peer.send(|out| write_subscribe(out, 1, Version::V311, None, all));
    assert!(
        peer.packet(
            |packet| matches!(packet, Packet::SubAck(ack) if ack.reasons == [Reason::SUCCESS; 1_200])
        )
    );
    peer.publish("device/1199", b"m", Qos::AtMostOnce, 0);
    expect(&mut peer, "device/1199", "m");
}

#[test]
fn announced_size_is_that_of_the_whole_packet() {
    let broker = Broker::start(Options::memory().set("POSTHOUSE__AMQP__MAX_MESSAGE_SIZE", "1000"));
    let mut peer = client(&broker, Version::V5);
    // The fixed header, the topic, the identifier and the length of the properties take nine bytes.
    peer.publish("t", &[0; 991], Qos::AtLeastOnce, 1);
    assert!(!peer.acknowledged(Kind::PubAck, 1).is_error());
    peer.publish("t", &[0; 992], Qos::AtLeastOnce, 2);
    assert_eq!(disconnected(&mut peer).0, Reason::PACKET_TOO_LARGE);
}

#[test]
fn properties_that_fit_no_frame_are_refused() {
    let broker = Broker::start(Options::memory());
    let mut consumer = broker.peer();
    consumer.declare(1, &Queue::durable("work"));
    let (mut peer, value) = (client(&broker, Version::V5), "v".repeat(50_000));
    let head = PublishHead { topic: "$queue/work", qos: Qos::AtLeastOnce, id: 1, retain: false, dup: false };
    peer.publish_with(head, b"fits", |properties| properties.user("a", &value));
    peer.acknowledged(Kind::PubAck, 1);
    peer.publish_with(head, b"", |properties| {
        ["a", "b", "c", "d"].iter().for_each(|name| properties.user(name, &value))
    });
    let (reason, text) = disconnected(&mut peer);
    assert!(
        reason == Reason::PACKET_TOO_LARGE && text.contains("131064 that amqp.frame_max allows"),
        "{text}"
    );
    assert_eq!(consumer.drain(1, "work"), ["fits"]);
}

#[test]
fn long_topic_that_one_queue_refuses_enters_no_other() {
    let broker = Broker::start(Options::memory());
    let mut consumer = broker.peer();
    let arguments = table([("x-max-length", FieldValue::I32(0)), ("x-overflow", text("reject-publish"))]);
    for (queue, arguments, key) in [("full", arguments, "site.*.a"), ("open", table([]), "site.#")] {
        consumer.declare(1, &Queue { arguments, ..Queue::durable(queue) });
        consumer.bind(1, queue, "amq.topic", key);
    }
    let mut peer = client(&broker, Version::V5);
    peer.publish(&long(1_000, "a"), b"m", Qos::ExactlyOnce, 1);
    assert_eq!(peer.acknowledged(Kind::PubRec, 1), Reason::QUOTA_EXCEEDED);
    assert_eq!(consumer.counts(1, "open"), (0, 0));
}

#[test]
fn largest_will_is_published() {
    let broker = Broker::start(Options::memory());
    let mut watcher = client(&broker, Version::V311);
    watcher.subscribe("site/#", Qos::AtMostOnce);
    let (topic, payload) = (long(65_535, "a"), "p".repeat(65_535));
    let will = Will {
        topic: &topic,
        payload: payload.as_bytes(),
        qos: Qos::AtMostOnce,
        retain: false,
        properties: Properties::default(),
    };
    drop(MqttPeer::open(
        broker.mqtt_address(),
        &Connect { will: Some(will), ..connect("", Version::V311, true) },
    ));
    expect(&mut watcher, &topic, &payload);
}
