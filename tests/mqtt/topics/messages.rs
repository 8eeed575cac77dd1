//! Messages between MQTT clients of all versions, and between them and AMQP clients.

use posthouse_mqtt::packet::{Kind, PublishHead, Qos, Version};
use posthouse_mqtt::property::Property;
use posthouse_mqtt::reason::Reason;
use posthouse_testkit::{Properties, Publish, table, text};

use crate::mqtt::{VERSIONS, broker, client, expect, unique};

#[test]
fn messages_pass_between_all_versions_with_every_qos() {
    // v3:3.3.4-1 v5:3.3.4-1
    let (broker, topic) = (broker(), unique("a/b"));
    for version in VERSIONS {
        let (mut publisher, mut subscriber) = (client(&broker, Version::V5), client(&broker, version));
        assert_eq!(subscriber.subscribe(&topic, Qos::ExactlyOnce), Reason::GRANTED_QOS_2);
        publisher.publish(&topic, b"0", Qos::AtMostOnce, 0);
        publisher.publish(&topic, b"1", Qos::AtLeastOnce, 7);
        publisher.publish(&topic, b"2", Qos::ExactlyOnce, 8);
        assert_eq!(publisher.acknowledged(Kind::PubAck, 7), Reason::SUCCESS);
        publisher.acknowledged(Kind::PubRec, 8);
        publisher.acknowledge(Kind::PubRel, 8);
        publisher.acknowledged(Kind::PubComp, 8);
        for qos in [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce] {
            let arrived = subscriber.message();
            assert_eq!((&arrived.topic, arrived.qos), (&topic, qos));
            assert_eq!(arrived.payload, [b'0' + qos as u8]);
            assert!(!arrived.dup && !arrived.retain);
            match qos {
                Qos::AtMostOnce => assert_eq!(arrived.id, 0),
                Qos::AtLeastOnce => subscriber.acknowledge(Kind::PubAck, arrived.id),
                Qos::ExactlyOnce => {
                    subscriber.acknowledge(Kind::PubRec, arrived.id);
                    subscriber.acknowledged(Kind::PubRel, arrived.id);
                    subscriber.acknowledge(Kind::PubComp, arrived.id);
                }
            }
        }
    }
}

#[test]
fn large_payloads_arrive_whole() {
    let (broker, topic) = (broker(), unique("large"));
    let (mut publisher, mut subscriber) = (client(&broker, Version::V311), client(&broker, Version::V5));
    subscriber.subscribe(&topic, Qos::AtMostOnce);
    let payload: Vec<u8> = (0..3_000_000_u32).map(|number| (number >> 8 ^ number) as u8).collect();
    publisher.publish(&topic, &payload, Qos::AtMostOnce, 0);
    assert!(subscriber.message().payload == payload);
}

#[test]
fn properties_of_5_0_arrive() {
    let (broker, topic) = (broker(), unique("properties"));
    let mut peer = client(&broker, Version::V5);
    peer.subscribe(&topic, Qos::AtLeastOnce);
    let head = PublishHead { topic: &topic, qos: Qos::AtLeastOnce, id: 1, retain: false, dup: false };
    peer.publish_with(head, b"x", |properties| {
        properties.bytes(Property::ContentType, b"text/plain");
        properties.bytes(Property::ResponseTopic, b"answers/1.0");
        properties.bytes(Property::CorrelationData, b"\xff\x00");
        properties.number(Property::MessageExpiry, 600);
        properties.user("k", "1");
        properties.user("k", "2");
    });
    let mut arrived = None;
    // The acknowledgement and the message come in any order.
    for _ in 0..2 {
        peer.packet(|packet| {
            if let posthouse_mqtt::packet::Packet::Publish(publish) = packet {
                let properties = publish.properties;
                assert_eq!(properties.text(Property::ContentType), Some("text/plain"));
                assert_eq!(properties.text(Property::ResponseTopic), Some("answers/1.0"));
                assert_eq!(properties.binary(Property::CorrelationData), Some(&b"\xff\x00"[..]));
                assert!((590..=600).contains(&properties.number(Property::MessageExpiry).unwrap()));
                let all = format!("{properties:?}");
                assert!(all.contains("\"k\", \"1\"") && all.contains("\"k\", \"2\""), "{all}");
                arrived = Some(());
            }
        });
    }
    assert!(arrived.is_some());
}

#[test]
fn topic_aliases_stand_for_topics() {
    let (broker, topic) = (broker(), unique("aliased"));
    let (mut publisher, mut subscriber) = (client(&broker, Version::V5), client(&broker, Version::V5));
    subscriber.subscribe(&topic, Qos::AtMostOnce);
    for (name, payload) in [(&*topic, "1"), ("", "2")] {
        let head = PublishHead { topic: name, qos: Qos::AtMostOnce, id: 0, retain: false, dup: false };
        publisher.publish_with(head, payload.as_bytes(), |properties| {
            properties.number(Property::TopicAlias, 3);
        });
        expect(&mut subscriber, &topic, payload);
    }
}

#[test]
fn amqp_clients_see_routing_keys_and_properties() {
    let (broker, base) = (broker(), unique("room"));
    let (mut device, mut worker) = (client(&broker, Version::V5), broker.peer());
    let queue = worker.server_named(1);
    worker.bind(1, &queue, "amq.topic", &format!("{base}.*.temp"));
    let topic = format!("{base}/1.5/temp");
    let head = PublishHead { topic: &topic, qos: Qos::AtLeastOnce, id: 1, retain: false, dup: false };
    device.publish_with(head, b"21", |properties| {
        properties.bytes(Property::CorrelationData, b"c1");
        properties.user("unit", "C");
    });
    device.acknowledged(Kind::PubAck, 1);
    let got = worker.get(1, &queue, true).unwrap();
    assert_eq!(got.text(), "21");
    let properties = got.properties();
    assert_eq!((properties.delivery_mode, properties.correlation_id.as_deref()), (Some(2), Some("c1")));
    let headers = properties.headers.unwrap();
    assert_eq!(headers.get("unit"), Some(&text("C")));
    assert_eq!(headers.get("x-mqtt-publish-qos").unwrap().as_int(), Some(1));
    device.subscribe(&format!("{base}/#"), Qos::AtLeastOnce);
    let headers = Some(table([("unit", text("K"))]));
    let properties = Properties { headers, ..Properties::default() };
    let key = format!("{base}.2.temp");
    worker.publish_with(1, &Publish { properties, body: b"294", ..Publish::to("amq.topic", &key) });
    let arrived = device.message();
    assert_eq!((arrived.topic, &arrived.payload[..]), (format!("{base}/2/temp"), &b"294"[..]));
    assert!(arrived.properties.contains("\"unit\", \"K\""), "{}", arrived.properties);
}

#[test]
fn devices_answer_requests_of_amqp_clients() {
    let (broker, topic) = (broker(), unique("time"));
    let (mut device, mut program) = (client(&broker, Version::V5), broker.peer());
    device.subscribe(&topic, Qos::AtMostOnce);
    let queue = program.server_named(1);
    let properties = Properties { reply_to: Some(queue.clone()), ..Properties::default() };
    program.publish_with(1, &Publish { properties, ..Publish::to("amq.topic", &topic) });
    let (request, answers_to) = (device.message(), format!("$queue/{queue}"));
    assert!(request.properties.contains(&format!("{answers_to:?}")), "{}", request.properties);
    device.publish(&answers_to, b"12:00", Qos::AtLeastOnce, 1);
    device.acknowledged(Kind::PubAck, 1);
    assert_eq!(program.get(1, &queue, true).unwrap().text(), "12:00");
}

#[test]
fn dots_and_slashes_stay_apart() {
    let (broker, base) = (broker(), unique("spBv1"));
    let mut peer = client(&broker, Version::V311);
    peer.subscribe(&format!("{base}.0/group/#"), Qos::AtMostOnce);
    peer.publish(&format!("{base}/0/group/a"), b"other", Qos::AtMostOnce, 0);
    peer.publish(&format!("{base}.0/group/*"), b"own", Qos::AtMostOnce, 0);
    expect(&mut peer, &format!("{base}.0/group/*"), "own");
}
