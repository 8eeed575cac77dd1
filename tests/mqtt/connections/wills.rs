//! Wills.

use posthouse_mqtt::packet::{Connect, Kind, Qos, Version, Will, write_disconnect};
use posthouse_mqtt::property::{Properties, Property, PropertyWriter};
use posthouse_mqtt::reason::Reason;
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{Broker, MqttPeer, Options};

use crate::mqtt::conversation::Talk;
use crate::mqtt::{broker, client, expect, unique};
use crate::shell::dry_runs::{ctl, losses};

fn will(topic: &str) -> Option<Will<'_>> {
    let (payload, properties) = (&b"gone"[..], Properties::default());
    Some(Will { topic, payload, qos: Qos::AtMostOnce, retain: false, properties })
}

#[test]
fn will_is_published_when_its_client_vanishes_and_not_when_it_disconnects() {
    let (broker, topic) = (broker(), unique("will"));
    let mut watcher = client(&broker, Version::V5);
    watcher.subscribe(&topic, Qos::AtMostOnce);
    let id = unique("mortal");
    let mortal = Connect { will: will(&topic), ..connect(&id, Version::V5, true) };
    let (peer, _) = MqttPeer::open(broker.mqtt_address(), &mortal);
    drop(peer);
    expect(&mut watcher, &topic, "gone");
    let (peer, _) = MqttPeer::open(broker.mqtt_address(), &mortal);
    peer.disconnect();
    let (mut peer, _) = MqttPeer::open(broker.mqtt_address(), &mortal);
    watcher.publish(&topic, b"between", Qos::AtMostOnce, 0);
    expect(&mut watcher, &topic, "between");
    peer.send(|out| write_disconnect(out, Reason::DISCONNECT_WITH_WILL, ""));
    expect(&mut watcher, &topic, "gone");
}

#[test]
fn will_that_could_not_be_published_is_refused_with_its_connection() {
    let (broker, mut large) = (broker(), Vec::new());
    let text = "x".repeat(50_000);
    let mut writer = PropertyWriter::new(&mut large);
    ["a", "b", "c"].into_iter().for_each(|name| writer.user(name, &text));
    let properties = Properties::parse(&large, Kind::Will).unwrap();
    let will = will("gone").map(|will| Will { properties, ..will });
    let id = unique("mortal");
    let mortal = Connect { will, ..connect(&id, Version::V5, true) };
    let answer = MqttPeer::new(broker.mqtt_address(), &mortal).rest();
    assert_eq!((answer[0], answer.contains(&0x95)), (0x20, true), "a CONNACK with Packet too large");
}

#[test]
fn new_user_of_the_same_name_does_not_publish_the_will_of_a_deleted_one() {
    let broker = Broker::start(Options::log());
    let (mut session, mut delay) = (Vec::new(), Vec::new());
    PropertyWriter::new(&mut session).number(Property::SessionExpiry, 100);
    PropertyWriter::new(&mut delay).number(Property::WillDelay, 100);
    let properties = Properties::parse(&delay, Kind::Will).unwrap();
    let will = will("gone").map(|will| Will { properties, ..will });
    let properties = Properties::parse(&session, Kind::Connect).unwrap();
    let device = Connect { will, properties, ..connect("device", Version::V5, false) };
    let (mut peer, _) = MqttPeer::open(broker.mqtt_address(), &device);
    peer.subscribe("orders", Qos::AtLeastOnce);
    let left = losses(&broker, "delete_user guest");
    ctl(&broker, "delete_user guest; add_user guest guest; set_permissions guest .* .* .*");
    let mut watcher = client(&broker, Version::V5);
    watcher.subscribe("gone", Qos::AtMostOnce);
    // A clean start ends the delay.
    let (mut peer, _) = MqttPeer::open(broker.mqtt_address(), &Connect { clean: true, will: None, ..device });
    peer.publish("gone", b"back", Qos::AtMostOnce, 0);
    expect(&mut watcher, "gone", "back");
    assert!(left.ends_with("1 owners of MQTT sessions that keep collecting"), "{left}");
}

#[test]
fn client_that_returns_takes_its_delayed_will_back() {
    let (broker, topic, id) = (broker(), unique("delayed"), unique("commuter"));
    let mut watcher = client(&broker, Version::V5);
    watcher.subscribe(&topic, Qos::AtMostOnce);
    let (mut session, mut delay) = (Vec::new(), Vec::new());
    PropertyWriter::new(&mut session).number(Property::SessionExpiry, 100);
    PropertyWriter::new(&mut delay).number(Property::WillDelay, 100);
    let properties = Properties::parse(&delay, Kind::Will).unwrap();
    let will = will(&topic).map(|will| Will { properties, ..will });
    let properties = Properties::parse(&session, Kind::Connect).unwrap();
    let commuter = Connect { will, properties, ..connect(&id, Version::V5, false) };
    for _ in 0..2 {
        drop(MqttPeer::open(broker.mqtt_address(), &commuter));
    }
    // A later connection is accepted when the earlier one has ended, and its will waits: v5:3.1.3-9
    let (peer, is_present) = MqttPeer::open(broker.mqtt_address(), &commuter);
    assert!(is_present);
    watcher.publish(&topic, b"before", Qos::AtMostOnce, 0);
    expect(&mut watcher, &topic, "before");
    drop(peer);
    // A clean start ends the session, and with it the delay (MQTT-3.1.3-9).
    let (peer, _) = MqttPeer::open(broker.mqtt_address(), &Connect { clean: true, will: None, ..commuter });
    expect(&mut watcher, &topic, "gone");
    peer.disconnect();
}

#[test]
fn will_is_retained_only_if_it_is_to_be() {
    let broker = broker();
    for version in [Version::V311, Version::V5] {
        let (t, id) = (unique("will"), unique("mortal"));
        let mut watcher = Talk::open(&broker, version);
        watcher.go(&format!("> 82[0001 {{}} '{t}' 00] < 90[0001 {{}} 00]"));
        let new_watcher = |found: &str| {
            let script = format!("> 82[0001 {{}} '{t}' 00] < 90[0001 {{}} 00] {found} > c0[] < d0[]");
            Talk::open(&broker, version).go(&script);
        };
        let vanish = |flags: &str, will: &str| {
            let script = format!("> 10[{{version}} {flags} 0000 {{}} '{id}' {will}] < 20[0000 {{server}}]");
            drop(Talk::open_as(&broker, version, &script));
        };
        // One without a will leaves nothing: v3:3.1.2-12
        vanish("02", "");
        // v3:3.1.2-8,3.1.2-16 v5:3.1.2-7,3.1.2-8,3.1.2-14
        vanish("06", &format!("{{}} '{t}' 'late'"));
        watcher.go(&format!("< 30['{t}' {{}} =late]"));
        new_watcher("");
        // v3:3.1.2-17 v5:3.1.2-15
        vanish("26", &format!("{{}} '{t}' 'kept'"));
        watcher.go(&format!("< 30['{t}' {{}} =kept]"));
        new_watcher(&format!("31['{t}' {{}} =kept]"));
        watcher.go(&format!("> 31['{t}' {{}}] < 30['{t}' {{}}]"));
    }
}

#[test]
fn will_of_5_0_has_its_properties_and_comes_with_each_reason_but_one() {
    let (broker, t, id) = (broker(), unique("will"), unique("mortal"));
    let mut watcher = Talk::open(&broker, Version::V5);
    watcher.go(&format!("> 82[0001 {{}} '{t}' 00] < 90[0001 {{}} 00]"));
    // v5:3.1.3-10
    let properties = "[26 'b' '1' 26 'a' '2' 26 'b' '3']";
    let connect =
        format!("> 10[{{version}} 06 0000 {{}} '{id}' {properties} '{t}' 'gone'] < 20[0000 {{server}}]");
    for reason in ["04", "80", "93"] {
        Talk::open_as(&broker, Version::V5, &connect).go(&format!("> e0[{reason}] ~"));
        watcher.go(&format!("< 30['{t}' {properties} =gone]"));
    }
    // v3:3.1.2-10,3.14.4-3 v5:3.1.2-10,3.14.4-3
    for normal in ["e0[]", "e0[00]", "e0[00 {}]"] {
        Talk::open_as(&broker, Version::V5, &connect).go(&format!("> {normal} ~"));
    }
    let old = format!("> 10[{{version}} 06 0000 '{id}' '{t}' 'gone'] < 20[0000] > e0[] ~");
    Talk::open_as(&broker, Version::V311, &old);
    watcher.go("> c0[] < d0[]");
}

#[test]
fn will_for_a_delayed_topic_is_scheduled() {
    let (broker, topic, id) = (broker(), unique("will"), unique("mortal"));
    let mut watcher = client(&broker, Version::V5);
    watcher.subscribe(&topic, Qos::AtMostOnce);
    let delayed = format!("$delayed/1/{topic}");
    drop(MqttPeer::open(
        broker.mqtt_address(),
        &Connect { will: will(&delayed), ..connect(&id, Version::V5, true) },
    ));
    expect(&mut watcher, &topic, "gone");
}
