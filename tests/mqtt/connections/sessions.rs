//! Sessions that outlive their connections, and clients that take one over.

use posthouse_mqtt::packet::{Connect, Kind, Packet, Qos, Version, write_disconnect};
use posthouse_mqtt::reason::Reason;
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{Broker, MqttPeer, Options};

use crate::management::eventually;
use crate::mqtt::conversation::Talk;
use crate::mqtt::{broker, client, unique};

#[test]
fn session_goes_on_with_what_was_missed_and_what_was_in_flight() {
    let (broker, id, topic) = (broker(), unique("sleeper"), unique("t"));
    let durable = connect(&id, Version::V311, false);
    let (mut peer, is_present) = MqttPeer::open(broker.mqtt_address(), &durable);
    assert!(!is_present);
    peer.subscribe(&topic, Qos::AtLeastOnce);
    let mut publisher = client(&broker, Version::V5);
    let mut publish = |payload: &[u8], id| {
        publisher.publish(&topic, payload, Qos::AtLeastOnce, id);
        publisher.acknowledged(Kind::PubAck, id);
    };
    publish(b"in flight", 1);
    let first = peer.message();
    assert!(!first.dup);
    peer.disconnect();
    publish(b"missed", 2);
    let (mut peer, is_present) = MqttPeer::open(broker.mqtt_address(), &durable);
    assert!(is_present);
    let again = peer.message();
    assert_eq!((again.payload, again.id, again.dup), (first.payload, first.id, true), "MQTT-4.4.0-1");
    peer.acknowledge(Kind::PubAck, again.id);
    let missed = peer.message();
    assert_eq!((&missed.payload[..], missed.dup), (&b"missed"[..], false));
    peer.acknowledge(Kind::PubAck, missed.id);
    peer.disconnect();
    let (peer, is_present) = MqttPeer::open(broker.mqtt_address(), &Connect { clean: true, ..durable });
    assert!(!is_present, "it was discarded");
    peer.disconnect();
    assert_eq!(broker.ctl(&["list_queues", "name"]).matches(&id).count(), 0);
}

#[test]
fn later_client_takes_the_session_over() {
    let (broker, id) = (broker(), unique("twin"));
    let (mut first, _) = MqttPeer::open(broker.mqtt_address(), &connect(&id, Version::V5, true));
    first.subscribe("t", Qos::AtMostOnce);
    let (mut second, _) = MqttPeer::open(broker.mqtt_address(), &connect(&id, Version::V5, true));
    first.packet(|packet| match packet {
        Packet::Disconnect(disconnect) => assert_eq!(disconnect.reason, Reason::SESSION_TAKEN_OVER),
        other => panic!("{other:?}"),
    });
    assert_eq!(first.rest(), b"");
    second.subscribe("t", Qos::AtMostOnce);
    second.send(|out| write_disconnect(out, Reason::SUCCESS, ""));
    // v3:3.1.4-2 v5:3.1.4-3
    for version in [Version::V311, Version::V5] {
        let id = unique("twin");
        let mut first = return_as(&broker, version, &id, true, false);
        let second = return_as(&broker, version, &id, true, false);
        first.go("~8e");
        drop(second);
    }
}

/// Connects with a persistent session, unless `clean` is set.
#[track_caller]
fn return_as(broker: &Broker, version: Version, id: &str, is_clean: bool, is_present: bool) -> Talk {
    let (clean, present) = (u8::from(is_clean) * 2, u8::from(is_present));
    let script = format!("> 10[{{version}} 0{clean} 0000 {{session}} '{id}'] < 20[0{present} 00 {{server}}]");
    Talk::open_as(broker, version, &script)
}

#[test]
fn sessions_stay_until_they_are_not_wanted() {
    let broker = broker();
    for version in [Version::V311, Version::V5] {
        let (id, topic) = (unique("stays"), unique("t"));
        let mut other = Talk::open(&broker, version);
        // v3:3.1.2-4,3.2.2-3 v5:3.1.2-6,3.2.2-3
        return_as(&broker, version, &id, false, false)
            .go(&format!("> 82[0001 {{}} '{topic}' 01] < 90[0001 {{}} 01] > e0[] ~"));
        other.go(&format!("> 32['{topic}' 0001 {{}} =missed] < 40[0001]"));
        // v3:3.1.2-5,3.1.3-2,3.2.2-2,4.1.0-1,4.1.0-2,4.5.0-1 v5:3.1.2-5,3.1.2-23,3.1.3-2,4.1.0-1,4.5.0-1
        return_as(&broker, version, &id, false, true)
            .go(&format!("< 32['{topic}' #1 {{}} =missed] > 40[#1] e0[] ~"));
        // v3:3.1.2-6,3.1.4-3 v5:3.1.2-4,3.1.4-4
        return_as(&broker, version, &id, true, false)
            .go(&format!("> 32['{topic}' 0001 {{}} =x] < 40[0001] > c0[] < d0[]"));
    }
    // In 5.0 a session ends with its connection unless CONNECT or DISCONNECT says more: v5:4.1.0-2
    let id = unique("brief");
    for end in ["e0[]", "e0[]", "e0[00 [11 00000000]]"] {
        let connect = format!("> 10[{{version}} 00 0000 {{}} '{id}'] < 20[0000 {{server}}] > {end} ~");
        Talk::open_as(&broker, Version::V5, &connect);
    }
    return_as(&broker, Version::V5, &id, false, false).go("> e0[00 [11 00000000]] ~");
    return_as(&broker, Version::V5, &id, false, false).go("> e0[] ~");
}

#[test]
fn what_was_in_flight_is_sent_again_in_order() {
    let broker = broker();
    for version in [Version::V311, Version::V5] {
        let (id, t) = (unique("orderly"), unique("t"));
        return_as(&broker, version, &id, false, false)
            .go(&format!("> 82[0001 {{}} '{t}' 02] < 90[0001 {{}} 02] > e0[] ~"));
        let mut other = Talk::open(&broker, version);
        other.go(&format!("> 32['{t}' 0001 {{}} =1] < 40[0001] > 32['{t}' 0001 {{}} =2] < 40[0001]"));
        other.go(&format!("> 34['{t}' 0001 {{}} =3] < 50[0001] > 62[0001] < 70[0001]"));
        // v3:2.3.1-4,4.3.2-1,4.6.0-5,4.6.0-6 v5:4.3.2-3,4.6.0-5,4.6.0-6
        let first = format!("< 32['{t}' #1 {{}} =1] 32['{t}' #2 {{}} =2] 34['{t}' #3 {{}} =3]");
        return_as(&broker, version, &id, false, true).go(&first);
        // v3:2.3.1-3,3.3.1-1,4.4.0-1,4.6.0-1 v5:3.3.1-1,4.3.3-3,4.4.0-1,4.6.0-1
        let again = format!("< 3a['{t}' #1 {{}} =1] 3a['{t}' #2 {{}} =2] 3c['{t}' #3 {{}} =3]");
        return_as(&broker, version, &id, false, true).go(&format!("{again} > 40[#1] 40[#2] 50[#3] < 62[#3]"));
        // PUBREL takes the place of the message: v5:4.3.3-5,4.3.3-6
        return_as(&broker, version, &id, false, true).go("< 62[#3] > 70[#3] c0[] < d0[]");
        return_as(&broker, version, &id, false, true).go("> c0[] < d0[] > e0[] ~");
        return_as(&broker, version, &id, true, false);
    }
}

#[test]
fn refused_message_is_not_sent_again() {
    let (broker, id, t) = (broker(), unique("picky"), unique("t"));
    let mut talk = return_as(&broker, Version::V5, &id, false, false);
    talk.go(&format!("> 82[0001 {{}} '{t}' 02] < 90[0001 {{}} 02]"));
    // v5:4.4.0-2
    talk.go(&format!("> 32['{t}' 0001 {{}} =1] < 40[0001] 32['{t}' #1 {{}} =1] > 40[#1 83]"));
    talk.go(&format!("> 34['{t}' 0001 {{}} =2] < 50[0001] 34['{t}' #2 {{}} =2] > 50[#2 83] e0[] ~"));
    return_as(&broker, Version::V5, &id, false, true).go("> c0[] < d0[]");
    return_as(&broker, Version::V5, &id, true, false);
}

#[test]
fn client_without_identifier_gets_one() {
    // v5:3.1.3-6,3.1.3-7,3.2.2-16
    let broker = broker();
    let mut peer = MqttPeer::new(broker.mqtt_address(), &connect("", Version::V5, true));
    peer.packet(|packet| match packet {
        Packet::ConnAck(ack) => {
            let id = ack.properties.text(posthouse_mqtt::property::Property::AssignedClientId);
            assert!(id.is_some_and(|id| id.starts_with("auto-")), "{ack:?}");
        }
        other => panic!("{other:?}"),
    });
    let mut refused = MqttPeer::new(broker.mqtt_address(), &connect("", Version::V311, false));
    refused.packet(|packet| match packet {
        Packet::ConnAck(ack) => assert_eq!(ack.code, 2, "MQTT-3.1.3-8"),
        other => panic!("{other:?}"),
    });
}

#[test]
fn absent_session_keeps_its_age_over_a_restart() {
    let mut broker = Broker::start(Options::log());
    return_as(&broker, Version::V5, "sleeper", false, false).go("> e0[] ~");
    let absent_s = |broker: &Broker| -> u64 {
        broker.ctl(&["list_mqtt_sessions", "-s", "absent_seconds"]).trim().parse().unwrap()
    };
    let before_s = eventually(|| Some(absent_s(&broker)).filter(|&seconds| seconds >= 2));
    broker.restart();
    assert!(absent_s(&broker) >= before_s);
    let arguments = broker.ctl(&["list_queues", "arguments"]);
    assert!(!arguments.contains("absent"), "after a crash the time would be stale: {arguments}");
    return_as(&broker, Version::V5, "sleeper", false, true);
}
