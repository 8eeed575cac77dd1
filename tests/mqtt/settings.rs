//! MQTT settings.

use posthouse_mqtt::packet::{Connect, Kind, Login, Packet, PublishHead, Qos, Version};
use posthouse_mqtt::reason::Reason;
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{Broker, Exchange, MqttPeer, Options};

use crate::mqtt::client;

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
