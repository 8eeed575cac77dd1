//! Full sessions, changed limits, the broker's Receive Maximum, and alarms. Each test starts a broker.

use posthouse_mqtt::packet::{Connect, Kind, Packet, Qos, Version};
use posthouse_mqtt::property::Property;
use posthouse_mqtt::reason::Reason;
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{Broker, Method, MqttPeer, Options, Publish, expect_method, repeat_if_slow};

use crate::management::eventually;
use crate::mqtt::client;
use crate::mqtt::conversation::Talk;

/// Options for sessions that refuse all but one message.
fn refusing(options: Options) -> Options {
    options
        .set("POSTHOUSE__MQTT__MAX_SESSION_MESSAGES", 1)
        .set("POSTHOUSE__MQTT__SESSION_OVERFLOW", "reject-publish")
}

fn persistent(broker: &Broker, id: &str) -> MqttPeer {
    MqttPeer::open(broker.mqtt_address(), &connect(id, Version::V311, false)).0
}

/// Leaves a persistent session with a subscription to `t`.
fn leave_subscribed(broker: &Broker, id: &str) {
    let mut peer = persistent(broker, id);
    peer.subscribe("t", Qos::ExactlyOnce);
    peer.disconnect();
}

fn publish(peer: &mut MqttPeer, payload: &str) -> Reason {
    peer.publish("t", payload.as_bytes(), Qos::AtLeastOnce, 1);
    peer.acknowledged(Kind::PubAck, 1)
}

#[test]
fn qos_2_message_that_one_of_its_queues_refuses_enters_none_until_it_is_sent_again() {
    let broker = Broker::start(refusing(Options::memory()));
    leave_subscribed(&broker, "full");
    let mut writer = client(&broker, Version::V5);
    publish(&mut writer, "fills");
    let mut live = client(&broker, Version::V5);
    live.subscribe("t", Qos::AtMostOnce);
    writer.publish("t", b"refused", Qos::ExactlyOnce, 7);
    assert_eq!(writer.acknowledged(Kind::PubRec, 7), Reason::QUOTA_EXCEEDED);
    let dropped = broker.ctl(&["list_mqtt_sessions", "-s", "--client", "full", "messages_dropped"]);
    assert_eq!(dropped, "1\n");
    let mut reader = persistent(&broker, "full");
    assert_eq!(reader.message().payload, b"fills");
    writer.publish("t", b"again", Qos::ExactlyOnce, 7);
    assert_eq!(writer.acknowledged(Kind::PubRec, 7), Reason::SUCCESS);
    assert_eq!(reader.message().payload, b"again");
    assert_eq!(live.message().payload, b"again");
}

#[test]
fn resumed_session_gets_changed_limits() {
    let mut broker = Broker::start(Options::log());
    leave_subscribed(&broker, "sleeper");
    broker.stop();
    broker.start_again_with(refusing(Options::log()));
    persistent(&broker, "sleeper").disconnect();
    let mut writer = client(&broker, Version::V5);
    assert_eq!(publish(&mut writer, "fills"), Reason::SUCCESS);
    assert_eq!(publish(&mut writer, "excess"), Reason::QUOTA_EXCEEDED);
}

#[test]
fn client_beyond_the_receive_maximum_is_served_and_logged_once() {
    let broker = Broker::start(Options::memory().set("POSTHOUSE__MQTT__RECEIVE_MAXIMUM", 2));
    for (id, in_flight) in [("modest", 2), ("eager", 5), ("last", 3)] {
        let mut peer = MqttPeer::new(broker.mqtt_address(), &connect(id, Version::V5, true));
        peer.packet(|packet| match packet {
            Packet::ConnAck(ack) => assert_eq!(ack.properties.number(Property::ReceiveMaximum), Some(2)),
            other => panic!("{other:?}"),
        });
        for id in 1..=in_flight {
            peer.publish("t", b"", Qos::ExactlyOnce, id);
            assert_eq!(peer.acknowledged(Kind::PubRec, id), Reason::SUCCESS);
        }
    }
    let log = eventually(|| Some(broker.log()).filter(|log| count(log, "exceeds", "last") > 0));
    assert_eq!(["modest", "eager"].map(|id| count(&log, "exceeds", id)), [0, 1], "{log}");
}

#[test]
fn clients_that_take_one_identifier_in_turn_are_logged() {
    let broker = Broker::start(Options::memory());
    let _peers = ["moved", "moved", "twin", "twin", "twin", "twin"].map(|id| persistent(&broker, id));
    let warnings = |log: &str, id| count(log, "duplicate client ID", id);
    let log = eventually(|| Some(broker.log()).filter(|log| warnings(log, "twin") > 0));
    assert_eq!(warnings(&log, "moved"), 0, "{log}");
}

#[test]
fn refused_filters_are_logged_once_per_connection() {
    let broker = Broker::start(Options::memory());
    broker.ctl(&["set_log_level", "info"]);
    for id in ["eager", "last"] {
        let (mut peer, _) = MqttPeer::open(broker.mqtt_address(), &connect(id, Version::V5, true));
        for _ in 0..3 {
            assert_eq!(peer.subscribe("a/#/b", Qos::AtMostOnce), Reason::TOPIC_FILTER_INVALID);
        }
    }
    let event = "topic filter refused";
    let log = eventually(|| Some(broker.log()).filter(|log| count(log, event, "last") > 0));
    assert_eq!(count(&log, event, "eager"), 1, "{log}");
}

/// Counts the log lines with this event of a client.
fn count(log: &str, event: &str, client_id: &str) -> usize {
    log.lines().filter(|line| line.contains(event) && line.contains(client_id)).count()
}

#[test]
fn publisher_blocked_by_an_alarm_stays_connected_and_loses_nothing() {
    repeat_if_slow(1_000, |limit| {
        let broker = Broker::start(
            Options::memory()
                .standalone("a node of a cluster has a log, and pages messages out instead")
                .set("POSTHOUSE__MEMORY__WATERMARK", "16MiB"),
        );
        leave_subscribed(&broker, "sleeper");
        let (mut filler, mut admin) = (broker.peer(), broker.peer());
        let ballast = admin.server_named(1);
        filler.publish_with(1, &Publish { body: &vec![1; 16 << 20], ..Publish::to("", &ballast) });
        expect_method!(filler, 0, Method::ConnectionBlocked { reason: "low on memory" });
        let hasty =
            Connect { keep_alive_s: (limit.ms / 1_000) as u16, ..connect("writer", Version::V311, true) };
        limit.start();
        let (mut writer, _) = MqttPeer::open(broker.mqtt_address(), &hasty);
        publish(&mut writer, "blocks");
        limit.stop();
        writer.publish("t", b"not read", Qos::AtLeastOnce, 2);
        writer.send(|out| out.extend_from_slice(&[0xc0, 0]));
        writer.packet(|packet| assert!(matches!(packet, Packet::PingResp), "{packet:?}"));
        admin.call(1, &Method::QueuePurge { queue: &ballast, nowait: false });
        while !writer.packet(|packet| matches!(packet, Packet::Ack(ack) if ack.id == 2)) {}
        let mut reader = persistent(&broker, "sleeper");
        assert_eq!([reader.message().payload, reader.message().payload], [&b"blocks"[..], b"not read"]);
    });
}

#[test]
fn message_with_a_delivery_time_to_come_is_not_retained() {
    let broker = Broker::start(Options::memory());
    let mut talk = Talk::open(&broker, Version::V5);
    talk.go("> 33['t' 0001 {} =old] < 40[0001]");
    talk.go("> 33['t' 0002 [26 'x-opt-delivery-time' '99999999999999'] =new] < 40[0002 83]");
    talk.go("> 82[0001 {} 't' 00] < 90[0001 {} 00] 31['t' {} =old]");
}
