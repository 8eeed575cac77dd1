//! Timeouts and expiry. All checks share one wait: until a silent client is disconnected.

use posthouse_mqtt::packet::{Packet, Version};
use posthouse_mqtt::property::Property;
use posthouse_testkit::MqttPeer;
use posthouse_testkit::mqtt::connect;

use crate::mqtt::conversation::Talk;
use crate::mqtt::{broker, unique};

#[test]
fn silent_client_is_gone_and_messages_expire() {
    let (broker, t, gone) = (broker(), unique("t"), unique("gone"));
    let [sleeper, writer, silent] = ["sleeper", "writer", "silent"].map(unique);
    let stay = |id: &str, present| {
        let script = format!("> 10[{{version}} 00 0000 {{session}} '{id}'] < 20[{present} 00 {{server}}]");
        Talk::open_as(&broker, Version::V5, &script)
    };
    stay(&sleeper, "00").go(&format!("> 82[0001 {{}} '{t}' 02] < 90[0001 {{}} 02] > e0[] ~"));
    let mut watcher = Talk::open(&broker, Version::V311);
    watcher.go(&format!("> 82[0001 '{gone}' 00] < 90[0001 00]"));
    // It does not know whether its message has arrived.
    stay(&writer, "00").go(&format!("> 34['{t}' 0001 [02 00000001] =once] < 50[0001]"));
    let mut publisher = Talk::open(&broker, Version::V5);
    publisher.go(&format!("> 32['{t}' 0001 [02 00000001] =short] < 40[0001]"));
    publisher.go(&format!("> 32['{t}' 0001 [02 00000064] =long] < 40[0001]"));
    // v3:3.1.2-24 v5:3.1.2-22,3.2.2-22
    let connect_silent = format!("> 10[{{version}} 06 0001 '{silent}' '{gone}' 'x'] < 20[0000]");
    let silent = Talk::open_as(&broker, Version::V311, &connect_silent);
    watcher.go(&format!("< 30['{gone}' =x]"));
    drop(silent);
    // The identifier is in use until PUBREL, though the message has expired: v5:4.3.3-13
    stay(&writer, "01")
        .go(&format!("> 3c['{t}' 0001 [02 00000001] =once] < 50[0001] > 62[0001] < 70[0001] > e0[] ~"));
    // v5:3.3.2-5,3.3.2-6
    let (mut sleeper, _) = MqttPeer::open(broker.mqtt_address(), &connect(&sleeper, Version::V5, false));
    sleeper.packet(|packet| match packet {
        Packet::Publish(publish) => {
            assert_eq!(publish.payload, b"long");
            let left_s = publish.properties.number(Property::MessageExpiry).unwrap();
            assert!((30..100).contains(&left_s), "{left_s}");
        }
        other => panic!("{other:?}"),
    });
}
