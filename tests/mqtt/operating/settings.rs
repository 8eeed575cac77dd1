//! MQTT settings.

use posthouse_mqtt::packet::{Connect, Kind, Login, Packet, PublishHead, Qos, Version, write_ping};
use posthouse_mqtt::property::{Properties, Property, PropertyWriter};
use posthouse_mqtt::reason::Reason;
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{Broker, Exchange, MqttPeer, Options, Queue};

use crate::management::eventually;
use crate::mqtt::{VERSIONS, client, expect};

#[test]
fn full_session_drops_its_oldest_messages() {
    let broker = Broker::start(
        Options::memory()
            .set("POSTHOUSE__MQTT__MAX_SESSION_MESSAGES", "2")
            .set("POSTHOUSE__MQTT__ALLOW_ANONYMOUS", "false"),
    );
    let sleeper = connect("sleeper", Version::V311, false);
    let (mut peer, _) = MqttPeer::open(broker.mqtt_address(), &sleeper);
    peer.subscribe("t", Qos::AtLeastOnce);
    peer.disconnect();
    let mut publisher = client(&broker, Version::V5);
    for id in 1..=3 {
        publisher.publish("t", &[b'0' + id as u8], Qos::AtLeastOnce, id);
        publisher.acknowledged(Kind::PubAck, id);
    }
    let dropped = broker.ctl(&["list_mqtt_sessions", "-s", "--client", "sleeper", "messages_dropped"]);
    assert_eq!(dropped, "1\n");
    let (mut peer, _) = MqttPeer::open(broker.mqtt_address(), &sleeper);
    assert_eq!([peer.message().payload, peer.message().payload], [b"2", b"3"]);
    let stranger = Connect { login: Login::default(), ..connect("stranger", Version::V5, true) };
    MqttPeer::new(broker.mqtt_address(), &stranger).packet(|packet| match packet {
        Packet::ConnAck(ack) => assert_eq!(ack.code, Reason::BAD_USER_NAME_OR_PASSWORD.code()),
        other => panic!("{other:?}"),
    });
}

#[test]
fn retained_messages_have_a_limit_of_bytes_and_topics_another_exchange() {
    let broker = Broker::start(
        Options::memory()
            .set("POSTHOUSE__MQTT__MAX_RETAINED_BYTES", "10")
            .set("POSTHOUSE__MQTT__EXCHANGE", "devices"),
    );
    broker.peer().declare_exchange(1, &Exchange::named("devices", "topic"));
    let mut peer = client(&broker, Version::V5);
    let mut retain = |topic, payload: &[u8]| {
        let head = PublishHead { topic, qos: Qos::AtLeastOnce, id: 1, retain: true, dup: false };
        peer.publish_with(head, payload, |_| {});
        peer.acknowledged(Kind::PubAck, 1)
    };
    assert_eq!(retain("a", b"123456"), Reason::SUCCESS);
    assert_eq!(retain("b", b"12345"), Reason::QUOTA_EXCEEDED);
    assert_eq!(retain("a", b"1234567890"), Reason::SUCCESS, "it replaces the former one");
    assert_eq!(retain("a", b""), Reason::SUCCESS);
    assert_eq!(retain("b", b"12345"), Reason::SUCCESS);
    let mut reader = client(&broker, Version::V5);
    reader.subscribe("b", Qos::AtMostOnce);
    assert_eq!(reader.message().payload, b"12345");
    assert!(broker.ctl(&["list_bindings", "source_name"]).contains("devices"));
}

/// Opens a persistent session; a 5.0 client asks for `expiry_s`. Returns the expiry that CONNACK reports, if any.
#[track_caller]
fn open_session(broker: &Broker, id: &str, version: Version, expiry_s: u32) -> (MqttPeer, Option<u32>) {
    let mut encoded = Vec::new();
    PropertyWriter::new(&mut encoded).number(Property::SessionExpiry, expiry_s);
    let properties = Properties::parse(&encoded, Kind::Connect).unwrap();
    let mut peer =
        MqttPeer::new(broker.mqtt_address(), &Connect { properties, ..connect(id, version, false) });
    let reported_s = peer.packet(|packet| match packet {
        Packet::ConnAck(ack) if ack.code == 0 => ack.properties.number(Property::SessionExpiry),
        other => panic!("{other:?}"),
    });
    (peer, reported_s)
}

/// Leaves a persistent session with a subscription to `t`.
#[track_caller]
fn leave_subscribed(broker: &Broker, id: &str, version: Version) {
    let (mut peer, _) = open_session(broker, id, version, u32::MAX);
    assert_eq!(peer.subscribe("t", Qos::AtLeastOnce), Reason::GRANTED_QOS_1);
    peer.disconnect();
}

/// Publishes to `t` with QoS 1. Each message must be accepted.
#[track_caller]
fn publish_all(broker: &Broker, payloads: &[&[u8]]) {
    let mut publisher = client(broker, Version::V5);
    for payload in payloads {
        publisher.publish("t", payload, Qos::AtLeastOnce, 1);
        assert_eq!(publisher.acknowledged(Kind::PubAck, 1), Reason::SUCCESS);
    }
}

/// Checks that no delivery precedes the answer to a PINGREQ.
#[track_caller]
fn expect_no_delivery(peer: &mut MqttPeer) {
    peer.send(write_ping);
    peer.packet(|packet| assert_eq!(packet, Packet::PingResp));
}

#[test]
fn absent_session_over_its_byte_limit_drops_and_counts_its_oldest_messages() {
    let broker = Broker::start(Options::memory().set("POSTHOUSE__MQTT__MAX_SESSION_BYTES", 1_000));
    let dropped = || broker.ctl(&["list_mqtt_sessions", "-s", "--client", "sleeper", "messages_dropped"]);
    leave_subscribed(&broker, "sleeper", Version::V311);
    publish_all(&broker, &[&[1; 300], &[2; 300], &[3; 400]]);
    assert_eq!(dropped(), "0\n", "the limit is reached, not exceeded");
    publish_all(&broker, &[&[4; 500]]);
    assert_eq!(dropped(), "2\n");
    let (mut peer, _) = open_session(&broker, "sleeper", Version::V311, u32::MAX);
    assert_eq!(peer.message().payload, [3; 400]);
    assert_eq!(peer.message().payload, [4; 500]);
}

#[test]
fn configured_virtual_host_applies_unless_the_user_name_has_one() {
    let broker = Broker::start(Options::memory().set("POSTHOUSE__MQTT__VHOST", "factory"));
    broker.ctl(&["add_vhost", "factory"]);
    broker.ctl(&["set_permissions", "-p", "factory", "guest", ".*", ".*", ".*"]);
    let _clients = [("machine", "guest"), ("office", "/:guest")].map(|(id, user)| {
        let login = Login { user: Some(user), password: Some(b"guest") };
        let (mut peer, _) =
            MqttPeer::open(broker.mqtt_address(), &Connect { login, ..connect(id, Version::V5, true) });
        peer.subscribe("t", Qos::AtMostOnce);
        peer
    });
    assert_eq!(broker.ctl(&["list_queues", "-p", "factory", "name"]), "mqtt-subscription-machineqos0\n");
    assert_eq!(broker.ctl(&["list_queues", "-p", "/", "name"]), "mqtt-subscription-officeqos0\n");
}

#[test]
fn session_expiry_above_the_maximum_is_capped_and_reported() {
    let broker = Broker::start(Options::memory().set("POSTHOUSE__MQTT__MAX_SESSION_EXPIRY", "600s"));
    for (wanted_s, expected_s) in [(599, None), (600, None), (601, Some(600)), (u32::MAX, Some(600))] {
        let (_, reported_s) = open_session(&broker, &format!("wants-{wanted_s}"), Version::V5, wanted_s);
        assert_eq!(reported_s, expected_s, "for {wanted_s} s");
    }
}

#[test]
fn absent_session_is_deleted_after_the_maximum_expiry() {
    let broker = Broker::start(Options::memory().set("POSTHOUSE__MQTT__MAX_SESSION_EXPIRY", "1s"));
    for version in VERSIONS {
        leave_subscribed(&broker, &format!("{version:?}"), version);
    }
    eventually(|| (!broker.ctl(&["list_queues", "name"]).contains("mqtt-subscription-")).then_some(()));
    for version in VERSIONS {
        let id = format!("{version:?}");
        let (_, is_present) = MqttPeer::open(broker.mqtt_address(), &connect(&id, version, false));
        assert!(!is_present, "{id}");
    }
}

#[test]
fn deliveries_beyond_the_prefetch_wait_for_an_acknowledgement() {
    let broker = Broker::start(Options::memory().set("POSTHOUSE__MQTT__PREFETCH", 2));
    for version in VERSIONS {
        leave_subscribed(&broker, &format!("{version:?}"), version);
    }
    // All are ready when the client connects, so a broker without the limit would deliver them in one batch.
    publish_all(&broker, &[b"1", b"2", b"3", b"4"]);
    for version in VERSIONS {
        let (mut peer, _) = open_session(&broker, &format!("{version:?}"), version, u32::MAX);
        let (first, second) = (peer.message(), peer.message());
        assert_eq!([first.payload, second.payload], [b"1", b"2"]);
        for (id, next) in [(first.id, b"3"), (second.id, b"4")] {
            expect_no_delivery(&mut peer);
            peer.acknowledge(Kind::PubAck, id);
            assert_eq!(peer.message().payload, next);
        }
    }
}

#[test]
fn retained_message_for_a_topic_beyond_the_limit_is_refused() {
    let broker = Broker::start(Options::memory().set("POSTHOUSE__MQTT__MAX_RETAINED_MESSAGES", 2));
    let mut peer = client(&broker, Version::V5);
    let mut retain = |topic, payload: &[u8]| {
        let head = PublishHead { topic, qos: Qos::AtLeastOnce, id: 1, retain: true, dup: false };
        peer.publish_with(head, payload, |_| {});
        peer.acknowledged(Kind::PubAck, 1)
    };
    assert_eq!(retain("a", b"first"), Reason::SUCCESS);
    assert_eq!(retain("b", b"second"), Reason::SUCCESS);
    assert_eq!(retain("c", b"refused"), Reason::QUOTA_EXCEEDED);
    assert_eq!(retain("a", b"replaced"), Reason::SUCCESS, "a replacement needs no capacity");
    assert_eq!(retain("b", b""), Reason::SUCCESS);
    assert_eq!(retain("d", b"accepted"), Reason::SUCCESS, "a deletion frees capacity");
    let mut reader = client(&broker, Version::V5);
    reader.subscribe("+", Qos::AtMostOnce);
    let mut payloads = [reader.message().payload, reader.message().payload];
    payloads.sort();
    assert_eq!(payloads, [b"accepted", b"replaced"]);
    expect_no_delivery(&mut reader);
}

#[test]
fn subscription_with_qos_0_that_was_defined_elsewhere_gets_messages() {
    let broker = Broker::start(Options::memory());
    let mut amqp = broker.peer();
    for queue in ["mqtt-subscription-lampqos0", "mqtt-subscription-lampqos1"] {
        amqp.declare(1, &Queue::durable(queue));
    }
    amqp.bind(1, "mqtt-subscription-lampqos0", "amq.topic", "light");
    let (mut lamp, is_present) =
        MqttPeer::open(broker.mqtt_address(), &connect("lamp", Version::V311, false));
    assert!(is_present);
    client(&broker, Version::V311).publish("light", b"on", Qos::AtLeastOnce, 1);
    expect(&mut lamp, "light", "on");
}

#[test]
fn expired_retained_message_frees_its_capacity() {
    let broker = Broker::start(Options::memory().set("POSTHOUSE__MQTT__MAX_RETAINED_MESSAGES", 200));
    let mut peer = client(&broker, Version::V5);
    let mut retain = |topic: &str, expiry_s| {
        let head = PublishHead { topic, qos: Qos::AtLeastOnce, id: 1, retain: true, dup: false };
        peer.publish_with(head, b"x", |properties| properties.number(Property::MessageExpiry, expiry_s));
        peer.acknowledged(Kind::PubAck, 1)
    };
    for number in 1..=200 {
        assert_eq!(retain(&number.to_string(), if number == 200 { 1 } else { 3_600 }), Reason::SUCCESS);
    }
    eventually(|| (retain("new", 3_600) == Reason::SUCCESS).then_some(()));
}
