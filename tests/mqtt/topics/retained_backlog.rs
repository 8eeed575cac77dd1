//! A new subscriber gets all retained messages, however slow it is and however small its queue.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use posthouse_mqtt::packet::{Kind, PublishHead, Qos, Version};
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{Broker, MqttPeer, Options};

use crate::management::eventually;
use crate::mqtt::client;

/// Starts a broker with so many retained messages below `r/`.
fn with_retained(options: Options, count: usize, payload_bytes: usize) -> Broker {
    let broker = Broker::start(options);
    let (mut peer, payload) = (client(&broker, Version::V311), vec![b'x'; payload_bytes]);
    for first in (0..count).step_by(100) {
        let ids = 1..=(count - first).min(100) as u16;
        for id in ids.clone() {
            let topic = format!("r/{}", first + usize::from(id));
            let head = PublishHead { topic: &topic, qos: Qos::AtLeastOnce, id, retain: true, dup: false };
            peer.publish_with(head, &payload, |_| {});
        }
        for id in ids {
            peer.acknowledged(Kind::PubAck, id);
        }
    }
    broker
}

fn reader(broker: &Broker) -> MqttPeer {
    MqttPeer::open(broker.mqtt_address(), &connect("reader", Version::V311, false)).0
}

/// Acknowledges messages until `count` topics have arrived. Returns the number of messages.
#[track_caller]
fn take(peer: &mut MqttPeer, count: usize, mut after_each: impl FnMut(usize)) -> usize {
    let (mut topics, mut messages) = (HashSet::new(), 0);
    while topics.len() < count {
        let arrived = peer.message();
        assert!(arrived.retain);
        if arrived.qos == Qos::AtLeastOnce {
            peer.acknowledge(Kind::PubAck, arrived.id);
        }
        topics.insert(arrived.topic);
        messages += 1;
        after_each(messages);
    }
    messages
}

#[test]
fn limits_of_the_session_drop_no_retained_message() {
    let policies = [
        r#"{"max-length": 1}"#,
        r#"{"max-length": 100}"#,
        r#"{"max-length": 20, "overflow": "reject-publish"}"#,
        r#"{"max-length-bytes": 1000}"#,
        r#"{"max-length-bytes": 150, "overflow": "reject-publish"}"#,
    ];
    let broker = with_retained(Options::memory(), 600, 100);
    for policy in policies {
        broker.ctl(&["set_policy", "--apply-to", "queues", "devices", "^mqtt-subscription-", policy]);
        let mut peer = client(&broker, Version::V5);
        peer.subscribe("r/#", Qos::AtLeastOnce);
        assert_eq!(take(&mut peer, 600, |_| {}), 600, "{policy}");
    }
}

#[test]
fn resumed_session_gets_the_rest_once_although_its_queue_is_small() {
    let broker = with_retained(Options::memory().set("POSTHOUSE__MQTT__MAX_SESSION_MESSAGES", 2), 50, 1);
    let mut peer = reader(&broker);
    peer.subscribe("r/#", Qos::AtLeastOnce);
    peer.message();
    drop(peer);
    assert_eq!(take(&mut reader(&broker), 50, |_| {}), 50);
}

#[test]
fn resumed_session_gets_the_rest_after_a_crash() {
    let mut broker = with_retained(Options::log(), 1_200, 1);
    let mut peer = reader(&broker);
    peer.subscribe("r/#", Qos::AtLeastOnce);
    peer.message();
    let is_pending = |broker: &Broker| broker.ctl(&["list_queues", "arguments"]).contains("retained-pending");
    assert!(is_pending(&broker));
    broker.kill();
    broker.start_again();
    let mut peer = reader(&broker);
    take(&mut peer, 1_200, |_| {});
    // Another restart would not start over.
    eventually(|| (!is_pending(&broker)).then_some(()));
}

#[test]
fn qos_0_subscriber_gets_more_than_its_socket_holds() {
    let broker = with_retained(Options::memory(), 1_100, 20_000);
    let mut peer = client(&broker, Version::V311);
    peer.subscribe("r/#", Qos::AtMostOnce);
    // The first batch waits for the socket, and the subscriber sends nothing that would wake its session.
    let ready = || broker.ctl(&["list_queues", "name", "messages_ready"]);
    eventually(|| ready().lines().find(|row| row.contains("qos0") && !row.ends_with("\t0")).map(drop));
    assert_eq!(take(&mut peer, 1_100, |_| {}), 1_100);
}

/// 1,500 messages; 100,000 with `POSTHOUSE_LONG=1`.
#[test]
fn subscriber_that_takes_a_thousand_a_second_gets_all_retained_messages() {
    let count = if std::env::var_os("POSTHOUSE_LONG").is_some() { 100_000 } else { 1_500 };
    let broker = with_retained(Options::log(), count, 64);
    let mut peer = client(&broker, Version::V5);
    peer.subscribe("r/+", Qos::AtLeastOnce);
    let began = Instant::now();
    let throttle =
        |taken| std::thread::sleep(Duration::from_millis(taken as u64).saturating_sub(began.elapsed()));
    assert_eq!(take(&mut peer, count, throttle), count);
}
