//! Responses to unauthorized clients and to protocol violations.

use posthouse_mqtt::packet::{Connect, Kind, Login, Packet, PublishHead, Qos, SubscribeOptions, Version};
use posthouse_mqtt::reason::Reason;
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{Broker, MqttPeer, Options};

use crate::mqtt::{VERSIONS, broker, client, unique};

#[test]
fn wrong_passwords_and_virtual_hosts_are_refused() {
    let broker = broker();
    let refusal = |user: &str, password: &[u8], version| {
        let login = Login { user: Some(user), password: Some(password) };
        let mut peer =
            MqttPeer::new(broker.mqtt_address(), &Connect { login, ..connect("c", version, true) });
        peer.packet(|packet| match packet {
            Packet::ConnAck(ack) => ack.code,
            other => panic!("{other:?}"),
        })
    };
    assert_eq!(refusal("guest", b"wrong", Version::V5), Reason::BAD_USER_NAME_OR_PASSWORD.code());
    assert_eq!(refusal("guest", b"wrong", Version::V311), 4);
    assert_eq!(refusal("nosuch:guest", b"guest", Version::V5), Reason::NOT_AUTHORIZED.code());
    assert_eq!(refusal("/:guest", b"guest", Version::V31), 0);
}

#[test]
fn protocol_errors_end_the_connection_with_a_reason() {
    let broker = broker();
    for (bytes, reason) in [
        (&[0x30, 4, 0, 1, b'#', 0][..], Reason::TOPIC_NAME_INVALID),
        (&[0x36, 6, 0, 1, b't', 0, 1, 0], Reason::MALFORMED_PACKET),
        (&[0x30, 6, 0, 0, 3, 0x23, 0, 9], Reason::TOPIC_ALIAS_INVALID),
        (&[0x20, 3, 0, 0, 0], Reason::PROTOCOL_ERROR),
        (&[0xf0, 2, 0x19, 0], Reason::PROTOCOL_ERROR),
        (&[0x30, 0xff, 0xff, 0xff, 0x7f], Reason::PACKET_TOO_LARGE),
        (&[0x82, 3, 0, 1, 0], Reason::PROTOCOL_ERROR),
        (&[0x00, 0], Reason::MALFORMED_PACKET),
    ] {
        let mut peer = client(&broker, Version::V5);
        peer.send(|out| out.extend_from_slice(bytes));
        peer.packet(|packet| match packet {
            Packet::Disconnect(disconnect) => assert_eq!(disconnect.reason, reason, "{bytes:?}"),
            other => panic!("{bytes:?}: {other:?}"),
        });
        assert_eq!(peer.rest(), b"");
        let mut peer = client(&broker, Version::V311);
        peer.send(|out| out.extend_from_slice(&[0x30, 4, 0, 1, b'#', 0]));
        assert_eq!(peer.rest(), b"", "3.1.1 has no word for it");
    }
}

#[test]
fn second_connect_ends_the_connection() {
    let broker = broker();
    for version in VERSIONS {
        let mut peer = client(&broker, version);
        let again = connect("again", version, true);
        peer.send(|out| posthouse_mqtt::packet::write_connect(out, &again));
        let farewell = peer.rest();
        assert_eq!(farewell.first() == Some(&0xe0), version == Version::V5, "{farewell:?}");
    }
}

/// Adds a user who may publish below `own/` and their client identifier, and subscribe there and below `news/`.
fn add_device(broker: &Broker) -> String {
    let user = unique("device");
    for words in [
        &["add_user", &user, "secret"][..],
        &["set_permissions", &user, "^mqtt-subscription-", "^(mqtt-subscription-.*|amq\\.topic)$", ".*"],
        &["set_topic_permissions", &user, "amq.topic", "^(own|{client_id})\\.", "^(own|news)\\."],
    ] {
        broker.ctl(words);
    }
    user
}

fn log_in<'a>(user: &'a str, client_id: &'a str) -> Connect<'a> {
    let login = Login { user: Some(user), password: Some(b"secret") };
    Connect { login, ..connect(client_id, Version::V5, true) }
}

#[test]
fn permissions_apply_to_topics_and_queues() {
    let broker = Broker::start(Options::memory().set("POSTHOUSE__MQTT__DISCONNECT_ON_UNAUTHORIZED", "false"));
    let (user, mut admin) = (add_device(&broker), client(&broker, Version::V5));
    let (mut device, _) = MqttPeer::open(broker.mqtt_address(), &log_in(&user, "c.1"));
    assert_eq!(device.subscribe("news/#", Qos::AtLeastOnce), Reason::GRANTED_QOS_1);
    assert_eq!(device.subscribe("secrets/#", Qos::AtLeastOnce), Reason::NOT_AUTHORIZED);
    for (id, topic, expected) in [
        (1, "own/a", Reason::SUCCESS),
        (2, "c.1/a", Reason::SUCCESS),
        (3, "c.2/a", Reason::NOT_AUTHORIZED),
        (4, "news/a", Reason::NOT_AUTHORIZED),
    ] {
        device.publish(topic, b"", Qos::AtLeastOnce, id);
        assert_eq!(device.acknowledged(Kind::PubAck, id), expected, "{topic}");
    }
    admin.publish("news/a", b"", Qos::AtMostOnce, 0);
    let arrived = device.message();
    assert_eq!(arrived.topic, "news/a");
}

#[test]
fn session_with_what_its_user_may_not_read_begins_anew() {
    let broker = broker();
    let (user, id, mut admin) = (add_device(&broker), unique("taken"), client(&broker, Version::V5));
    let (mut before, _) = MqttPeer::open(broker.mqtt_address(), &connect(&id, Version::V311, false));
    before.subscribe("secrets/#", Qos::AtLeastOnce);
    before.disconnect();
    admin.publish("secrets/a", b"for the other", Qos::AtLeastOnce, 1);
    admin.acknowledged(Kind::PubAck, 1);
    let login = Connect { version: Version::V311, clean: false, ..log_in(&user, &id) };
    let (mut device, is_present) = MqttPeer::open(broker.mqtt_address(), &login);
    assert!(!is_present);
    device.subscribe("news/#", Qos::AtLeastOnce);
    admin.publish("secrets/b", b"", Qos::AtLeastOnce, 2);
    admin.publish("news/a", b"", Qos::AtLeastOnce, 3);
    assert_eq!(device.message().topic, "news/a");
    device.disconnect();
    assert!(MqttPeer::open(broker.mqtt_address(), &login).1, "it may read all of this one");
}

#[test]
fn messages_that_can_go_nowhere_are_answered() {
    let broker = broker();
    for (version, reason) in [(Version::V5, Reason::TOPIC_NAME_INVALID), (Version::V311, Reason::SUCCESS)] {
        let mut peer = client(&broker, version);
        for topic in ["$queue/nosuch", "$delayed/soon/a"] {
            peer.publish(topic, b"", Qos::AtLeastOnce, 1);
            assert_eq!(peer.acknowledged(Kind::PubAck, 1), reason, "{version:?} {topic}");
        }
    }
}

#[test]
fn client_that_may_not_publish_is_disconnected() {
    let broker = broker();
    let user = add_device(&broker);
    let (mut device, _) = MqttPeer::open(broker.mqtt_address(), &log_in(&user, &user));
    device.publish("news/a", b"", Qos::AtLeastOnce, 1);
    device.packet(|packet| match packet {
        Packet::Disconnect(disconnect) => assert_eq!(disconnect.reason, Reason::NOT_AUTHORIZED),
        other => panic!("{other:?}"),
    });
    // v3:3.3.5-2
    let old = Connect { version: Version::V311, ..log_in(&user, &user) };
    let (mut device, _) = MqttPeer::open(broker.mqtt_address(), &old);
    device.publish("news/a", b"", Qos::AtLeastOnce, 1);
    assert_eq!(device.rest(), b"");
}

#[test]
fn bad_filters_are_refused_alone() {
    let broker = broker();
    let mut peer = client(&broker, Version::V5);
    let long = "a/".repeat(300);
    let options = SubscribeOptions::default();
    let filters = ["a/#/b", "good", "$share/g", &long];
    peer.send(|out| {
        let filters = filters.iter().map(|filter| (*filter, options));
        posthouse_mqtt::packet::write_subscribe(out, 3, Version::V5, None, filters);
    });
    let invalid = Reason::TOPIC_FILTER_INVALID;
    peer.packet(|packet| match packet {
        Packet::SubAck(ack) => assert_eq!(ack.reasons, [invalid, Reason::SUCCESS, invalid, invalid]),
        other => panic!("{other:?}"),
    });
    let head =
        PublishHead { topic: "$queue/nosuch", qos: Qos::AtLeastOnce, id: 1, retain: false, dup: false };
    peer.publish_with(head, b"", |_| {});
    assert_eq!(peer.acknowledged(Kind::PubAck, 1), Reason::TOPIC_NAME_INVALID);
}

#[test]
fn user_who_may_only_publish_gets_a_session_that_is_not_persistent() {
    let (broker, user, id) = (broker(), unique("sensor"), unique("sensor"));
    broker.ctl(&["add_user", &user, "secret"]);
    broker.ctl(&["set_permissions", &user, "^$", "^amq\\.topic$", "^$"]);
    let login = Connect { version: Version::V311, clean: false, ..log_in(&user, &id) };
    for _ in 0..2 {
        let (mut sensor, is_present) = MqttPeer::open(broker.mqtt_address(), &login);
        assert!(!is_present);
        sensor.publish(&id, b"21", Qos::AtLeastOnce, 1);
        assert_eq!(sensor.acknowledged(Kind::PubAck, 1), Reason::SUCCESS);
        sensor.disconnect();
    }
}
