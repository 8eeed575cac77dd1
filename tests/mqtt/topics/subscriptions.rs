//! Subscriptions: their options, overlaps, and shares.

use posthouse_mqtt::packet::{Kind, PublishHead, Qos, SubscribeOptions, Version, write_unsubscribe};
use posthouse_mqtt::reason::Reason;

use crate::mqtt::conversation::Talk;
use crate::mqtt::{broker, client, expect, unique};

#[test]
fn overlapping_subscriptions_bring_a_message_once_with_all_identifiers() {
    // v5:3.3.4-3,3.3.4-4
    let (broker, base) = (broker(), unique("overlap"));
    let mut peer = client(&broker, Version::V5);
    let options = |qos| SubscribeOptions { qos, ..SubscribeOptions::default() };
    peer.subscribe_with(&format!("{base}/#"), options(Qos::AtMostOnce), Some(7));
    peer.subscribe_with(&format!("{base}/+"), options(Qos::AtLeastOnce), Some(300));
    peer.publish(&format!("{base}/a"), b"1", Qos::AtMostOnce, 0);
    peer.publish(&format!("{base}/a"), b"2", Qos::AtMostOnce, 0);
    for payload in ["1", "2"] {
        let arrived = peer.message();
        assert_eq!(arrived.payload, payload.as_bytes());
        for id in ["Number(7)", "Number(300)"] {
            assert!(arrived.properties.contains(id), "{}", arrived.properties);
        }
    }
}

#[test]
fn own_messages_are_left_out_on_request() {
    // v5:3.3.1-13,3.8.3-3
    let (broker, topic) = (broker(), unique("local"));
    let (mut one, mut other) = (client(&broker, Version::V5), client(&broker, Version::V5));
    let options =
        SubscribeOptions { no_local: true, retain_as_published: true, ..SubscribeOptions::default() };
    one.subscribe_with(&topic, options, None);
    other.subscribe(&topic, Qos::AtMostOnce);
    one.publish(&topic, b"own", Qos::AtMostOnce, 0);
    expect(&mut other, &topic, "own");
    let head = PublishHead { topic: &topic, qos: Qos::AtMostOnce, id: 0, retain: true, dup: false };
    other.publish_with(head, b"other's", |_| {});
    let (to_one, to_other) = (one.message(), other.message());
    assert_eq!((&to_one.payload[..], to_one.retain), (&b"other's"[..], true), "as published");
    assert!(!to_other.retain, "MQTT-3.3.1-12");
}

#[test]
fn subscription_ends_and_can_be_changed() {
    let (broker, topic) = (broker(), unique("changed"));
    let mut peer = client(&broker, Version::V5);
    assert_eq!(peer.subscribe(&topic, Qos::AtLeastOnce), Reason::GRANTED_QOS_1);
    assert_eq!(peer.subscribe(&topic, Qos::AtMostOnce), Reason::SUCCESS);
    let mut publisher = client(&broker, Version::V5);
    publisher.publish(&topic, b"1", Qos::AtLeastOnce, 1);
    publisher.acknowledged(Kind::PubAck, 1);
    expect(&mut peer, &topic, "1");
    for expected in [Reason::SUCCESS, Reason::NO_SUBSCRIPTION_EXISTED] {
        peer.send(|out| write_unsubscribe(out, 5, Version::V5, [&*topic]));
        peer.packet(|packet| match packet {
            posthouse_mqtt::packet::Packet::SubAck(ack) => assert_eq!(ack.reasons, [expected]),
            other => panic!("{other:?}"),
        });
    }
    publisher.publish(&topic, b"2", Qos::AtLeastOnce, 2);
    publisher.acknowledged(Kind::PubAck, 2);
    let other = unique("other");
    peer.subscribe(&other, Qos::AtMostOnce);
    peer.publish(&other, b"3", Qos::AtMostOnce, 0);
    expect(&mut peer, &other, "3");
}

#[test]
fn shared_subscription_gives_each_message_to_one_client() {
    let (broker, base) = (broker(), unique("jobs"));
    let mut workers = [client(&broker, Version::V5), client(&broker, Version::V311)];
    for worker in &mut workers {
        let granted = worker.subscribe(&format!("$share/workers/{base}/+"), Qos::ExactlyOnce);
        assert_eq!(granted, Reason::GRANTED_QOS_1);
    }
    let mut publisher = client(&broker, Version::V5);
    let topic = format!("{base}/x");
    for number in 1..=200 {
        publisher.publish(&topic, &[number as u8], Qos::AtLeastOnce, number);
        publisher.acknowledged(Kind::PubAck, number);
    }
    // Each has a limit of unacknowledged messages, so that neither can get all.
    let mut seen: Vec<u8> = Vec::new();
    for worker in &mut workers {
        for _ in 0..100 {
            seen.push(worker.message().payload[0]);
        }
    }
    seen.sort_unstable();
    assert_eq!(seen, Vec::from_iter(1..=200));
}

#[test]
fn messages_match_filters_by_the_letter() {
    let broker = broker();
    for version in [Version::V311, Version::V5] {
        let mut talk = Talk::open(&broker, version);
        let t = unique("match");
        // Filters that begin with a wildcard leave out topics that begin with a dollar sign: v3:4.7.2-1 v5:4.7.2-1
        talk.go(&format!("> 82[0001 {{}} '+/{t}' 00 '$x/{t}' 00] < 90[0001 {{}} 00 00]"));
        talk.go(&format!("> 30['$y/{t}' {{}} =1] 30['$x/{t}' {{}} =2] < 30['$x/{t}' {{}} =2]"));
        talk.go(&format!("> 30['y/{t}' {{}} =3] < 30['y/{t}' {{}} =3]"));
        // Two that match bring one message, with the higher QoS: v3:3.3.2-3,3.3.5-1 v5:3.3.2-3,3.3.4-2
        talk.go(&format!("> 82[0001 {{}} '{t}/#' 00 '{t}/+' 01] < 90[0001 {{}} 00 01]"));
        talk.go(&format!(
            "> 32['{t}/a' 0001 {{}} =4] < 40[0001] 32['{t}/a' 0001 {{}} =4] > 40[0001] c0[] < d0[]"
        ));
    }
}

#[test]
fn delivery_that_has_begun_goes_on_after_unsubscribing() {
    let broker = broker();
    for version in [Version::V311, Version::V5] {
        let mut talk = Talk::open(&broker, version);
        let t = unique("u");
        talk.go(&format!("> 82[0001 {{}} '{t}' 02] < 90[0001 {{}} 02]"));
        talk.go(&format!("> 34['{t}' 0001 {{}} =1] < 50[0001] 34['{t}' 0001 {{}} =1]"));
        // v3:3.10.4-1,3.10.4-2,3.10.4-3 v5:3.10.4-1,3.10.4-2,3.10.4-3
        talk.go(&format!("> a2[0002 {{}} '{t}'] < b0[0002 {{}} {{}}] > 34['{t}' 0002 {{}} =2] < 50[0002]"));
        talk.go("> 50[0001] < 62[0001] > 70[0001] c0[] < d0[]");
    }
}

#[test]
fn message_that_a_member_refuses_goes_to_no_other() {
    let (broker, t) = (broker(), unique("jobs"));
    let (mut one, mut other) = (Talk::open(&broker, Version::V5), Talk::open(&broker, Version::V5));
    let mut publisher = Talk::open(&broker, Version::V5);
    one.go(&format!("> 82[0001 {{}} '$share/g/{t}' 01] < 90[0001 {{}} 01]"));
    publisher.go(&format!("> 32['{t}' 0001 {{}} =refused] < 40[0001]"));
    // Shared subscriptions use other packet identifiers than the session's own messages.
    one.go(&format!("< 32['{t}' c000 {{}} =refused]"));
    other.go(&format!("> 82[0001 {{}} '$share/g/{t}' 00] < 90[0001 {{}} 00]"));
    // v5:4.8.2-3,4.8.2-6
    one.go(&format!("> 40[c000 80] a2[0002 {{}} '$share/g/{t}'] < b0[0002 {{}} 00]"));
    publisher.go(&format!("> 32['{t}' 0002 {{}} =next] < 40[0002]"));
    other.go(&format!("< 30['{t}' {{}} =next]"));
}
