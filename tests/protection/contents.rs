//! One of everything that a backup must have. All names and bodies have the word [`MARKER`].

use posthouse_mqtt::packet::{Kind, PublishHead, Qos, Version};
use posthouse_testkit::calls::persistent;
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{
    Broker, Consume, Exchange, FieldValue, MqttPeer, Properties, Publish, Queue, table, text,
};

use super::{confirming, send};
use crate::management::eventually;

pub(crate) const MARKER: &str = "plaintext";

pub(crate) fn typed<'a>(name: &'a str, kind: &str) -> Queue<'a> {
    Queue { arguments: table([("x-queue-type", text(kind))]), ..Queue::durable(name) }
}

/// Uses the brokers in turn.
pub(crate) fn fill(brokers: &[Broker]) {
    let node = |number: usize| &brokers[number % brokers.len()];
    node(0).ctl(&["add_user", "plaintext-user", "a password"]);
    node(1).ctl(&["set_policy", "plaintext-policy", "^none$", r#"{"max-length":7}"#]);
    let mut peer = node(2).peer();
    peer.declare_exchange(1, &Exchange { durable: true, ..Exchange::named("plaintext-exchange", "fanout") });
    for (number, kind) in ["classic", "quorum", "stream"].into_iter().enumerate() {
        let name = format!("plaintext-{kind}");
        node(number + 1).peer().declare(1, &typed(&name, kind));
        peer.bind(1, &name, "plaintext-exchange", "");
        send(node(number), &name, (0..5).map(|number| format!("plaintext {number}")));
    }
    peer.declare(1, &Queue::named("transient"));
    peer.bind(1, "transient", "plaintext-exchange", "");
    for queue in ["plaintext-classic", "plaintext-quorum"] {
        assert!(peer.get(1, queue, true).is_some());
    }
    let mut reader = node(1).peer();
    reader.prefetch(1, 2, false);
    reader.consume(1, &named_reader());
    let tag = [reader.message(1), reader.message(1)][1].tag;
    reader.send(1, &posthouse_testkit::Method::BasicAck { delivery_tag: tag, multiple: true });
    reader.close();
    eventually(|| {
        node(0).ctl(&["list_stream_tracking", "plaintext-stream"]).contains("plaintext-reader").then_some(())
    });
    for (number, queue) in ["plaintext-classic", "plaintext-quorum"].into_iter().enumerate() {
        // About 20 years, so that a stored backup has them as long.
        let headers = Some(table([("x-delay", FieldValue::I64(315_000_000_000))]));
        let later = Publish {
            body: b"plaintext later",
            properties: Properties { headers, ..persistent() },
            ..Publish::to("", queue)
        };
        let mut peer = confirming(node(number + 1));
        peer.publish_with(1, &later);
        peer.confirmed(1, 1);
    }
    fill_mqtt(node(1), node(2));
}

fn named_reader() -> Consume<'static> {
    let arguments =
        table([("x-stream-offset", text("first")), ("x-stream-consumer-name", text("plaintext-reader"))]);
    Consume { arguments, ..Consume::from("plaintext-stream") }
}

fn fill_mqtt(subscribed: &Broker, publishing: &Broker) {
    let (mut device, _) =
        MqttPeer::open(subscribed.mqtt_address(), &connect("plaintext-device", Version::V311, false));
    device.subscribe("plaintext/orders", Qos::AtLeastOnce);
    device.disconnect();
    let (mut sender, _) = MqttPeer::open(publishing.mqtt_address(), &connect("sender", Version::V311, true));
    let messages = [
        ("orders", "plaintext order", false),
        ("gone", "plaintext", true),
        ("gone", "", true),
        ("state", "plaintext state", true),
    ];
    for (id, (topic, payload, retain)) in (1..).zip(messages) {
        let head = PublishHead {
            topic: &format!("plaintext/{topic}"),
            qos: Qos::AtLeastOnce,
            id,
            retain,
            dup: false,
        };
        sender.publish_with(head, payload.as_bytes(), |_| {});
        sender.acknowledged(Kind::PubAck, id);
    }
    sender.disconnect();
}

/// Checks that a broker has what [`fill`] has made, and uses it up.
pub(crate) fn check(broker: &Broker) {
    assert!(broker.ctl(&["list_users"]).contains("plaintext-user"));
    assert!(broker.ctl(&["list_policies"]).contains("plaintext-policy"));
    assert_eq!(broker.ctl(&["list_scheduled"]).matches("plaintext-").count(), 2);
    let mut peer = confirming(broker);
    let fresh = Publish { body: b"new", properties: persistent(), ..Publish::to("plaintext-exchange", "") };
    peer.publish_with(1, &fresh);
    peer.confirmed(1, 1);
    for queue in ["plaintext-classic", "plaintext-quorum"] {
        assert_eq!(peer.drain(1, queue), ["plaintext 1", "plaintext 2", "plaintext 3", "plaintext 4", "new"]);
    }
    peer.prefetch(1, 10, false);
    peer.consume(1, &named_reader());
    assert_eq!(peer.messages(1, 4), ["plaintext 2", "plaintext 3", "plaintext 4", "new"]);
    let (mut device, is_present) =
        MqttPeer::open(broker.mqtt_address(), &connect("plaintext-device", Version::V311, false));
    assert!(is_present);
    assert_eq!(device.message().payload, b"plaintext order");
    let (mut sender, _) = MqttPeer::open(broker.mqtt_address(), &connect("sender", Version::V311, true));
    sender.publish("plaintext/orders", b"next", Qos::AtLeastOnce, 1);
    sender.acknowledged(Kind::PubAck, 1);
    assert_eq!(device.message().payload, b"next");
    sender.subscribe("plaintext/+", Qos::AtMostOnce);
    assert_eq!(sender.message().payload, b"plaintext state");
    // A retained message that was deleted would come before this one.
    sender.publish("plaintext/last", b"last", Qos::AtMostOnce, 0);
    assert_eq!(sender.message().payload, b"last");
}
