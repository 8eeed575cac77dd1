//! Bridges that form a cycle: each broker gets a message once.

use posthouse_mqtt::packet::{Connect, Kind, Qos, Version};
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{Broker, MqttPeer};
use tempfile::TempDir;

use super::forwarding::{await_column, edge};
use super::relay::Relay;
use crate::management::eventually;
use crate::mqtt::client;

/// A broker whose bridge leads to the next broker of a ring.
struct Member {
    broker: Broker,
    relay: Relay,
    _config: TempDir,
}

/// Starts a ring in which each broker has a bridge with this topic line.
fn ring(size: usize, line: &str) -> Vec<Member> {
    let start = |_| {
        let relay = Relay::start();
        let (broker, _config) = edge(&format!("mqtt://{}", relay.address), &format!("topics = \"{line}\""));
        Member { broker, relay, _config }
    };
    let members: Vec<Member> = (0..size).map(start).collect();
    for (index, member) in members.iter().enumerate() {
        member.relay.lead_to(Some(members[(index + 1) % size].broker.mqtt_address()));
    }
    members.iter().for_each(|member| await_column(&member.broker, "state", "running"));
    members
}

fn publish(broker: &Broker, payload: &str) {
    let mut device = client(broker, Version::V5);
    device.publish("t", payload.as_bytes(), Qos::ExactlyOnce, 1);
    device.acknowledged(Kind::PubRec, 1);
}

/// Publishes at each broker in turn, twice. A message that returned to its broker would arrive there before a later
/// one, which takes the same link.
fn check_each_arrives_once(members: &mut [Member]) {
    let subscribe = |member: &Member| {
        let mut reader = client(&member.broker, Version::V5);
        reader.subscribe("t", Qos::AtMostOnce);
        reader
    };
    let mut readers: Vec<MqttPeer> = members.iter().map(subscribe).collect();
    for marker in 0..2 * members.len() {
        let payload = marker.to_string();
        publish(&members[marker % members.len()].broker, &payload);
        for reader in &mut readers {
            let arrived = reader.message();
            assert_eq!(String::from_utf8(arrived.payload).unwrap(), payload);
            assert_eq!(arrived.properties, "{}", "subscribers do not see the path");
        }
    }
    for member in members {
        eventually(|| (member.broker.process().stderr().matches("bridge loop").count() == 1).then_some(()));
        // Dropped messages are acknowledged.
        await_column(&member.broker, "messages", "0");
    }
}

#[test]
fn opposed_bridges_forward_each_message_once() {
    check_each_arrives_once(&mut ring(2, "t out 2"));
}

#[test]
fn opposed_inbound_bridges_forward_each_message_once() {
    let mut members = ring(2, "t in 2");
    for member in &members {
        let bindings = || member.broker.ctl(&["list_bindings", "source_name", "destination_name"]);
        eventually(|| bindings().contains("amq.topic\tmqtt-subscription-far.").then_some(()));
    }
    check_each_arrives_once(&mut members);
}

#[test]
fn ring_of_three_forwards_each_message_once() {
    check_each_arrives_once(&mut ring(3, "t out 1"));
}

#[test]
fn buffered_message_does_not_return_to_a_restarted_broker() {
    let mut members = ring(2, "t out 2");
    let open = |broker: &Broker| {
        let connect = Connect { clean: false, ..connect("reader", Version::V311, false) };
        MqttPeer::open(broker.mqtt_address(), &connect).0
    };
    let mut reader = open(&members[0].broker);
    reader.subscribe("t", Qos::AtLeastOnce);
    reader.disconnect();
    members[1].relay.lead_to(None);
    publish(&members[0].broker, "first");
    await_column(&members[1].broker, "messages", "1");
    members[0].broker.kill();
    members[0].broker.start_again();
    publish(&members[1].broker, "marker");
    members[1].relay.lead_to(Some(members[0].broker.mqtt_address()));
    let mut reader = open(&members[0].broker);
    assert_eq!([reader.message().payload, reader.message().payload], [&b"first"[..], b"marker"]);
}
