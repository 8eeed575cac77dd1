//! Mosquitto's users and rules, after their import.

use posthouse_mqtt::packet::{Connect, Login, Qos, Version};
use posthouse_mqtt::reason::Reason;
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{Broker, MqttPeer, Options};

/// The password `secret`, as `mosquitto_passwd` has hashed it.
const HASH: &str = "$7$101$tOWi8fWdPsKNOPGd$alWfYJeCnnt9bdA5AlxF+Kx46ojRHEW5+0TH\
                    2FzGTzqdGJJbS/X8NxAq4sZJdhuxNP9F+HjTx0WfkEIcMoPGfA==";

#[test]
fn devices_keep_their_passwords_and_their_topics() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let conf = format!("listener 1883\npassword_file {}\nacl_file {}\n", path("passwords"), path("acl"));
    let acl = "pattern readwrite devices/%c/#\nuser ann\ntopic read rooms/+/state\ntopic deny rooms/safe/#\n";
    for (name, text) in [("mosquitto.conf", &*conf), ("passwords", &format!("ann:{HASH}\n")), ("acl", acl)] {
        std::fs::write(path(name), text).unwrap();
    }
    let mut broker =
        Broker::start(Options::log().set("POSTHOUSE__MQTT__DISCONNECT_ON_UNAUTHORIZED", "false"));
    assert!(broker.ctl(&["import_mosquitto", &path("mosquitto.conf")]).contains("allow_anonymous = false"));
    broker.ctl(&["export_definitions", &path("definitions.json")]);
    broker.ctl(&["delete_user", "ann"]);
    broker.ctl(&["import_definitions", &path("definitions.json")]);
    broker.restart();
    broker.ctl_refused(&["authenticate_user", "ann", "wrong"]);
    let login = Login { user: Some("ann"), password: Some(b"secret") };
    let (mut device, _) =
        MqttPeer::open(broker.mqtt_address(), &Connect { login, ..connect("d.1", Version::V5, true) });
    for (filter, is_permitted) in [
        ("devices/d.1/#", true),
        ("devices/d.2/#", false),
        ("rooms/hall/state", true),
        ("rooms/safe/state", false),
        ("rooms/+/state", false),
        ("#", false),
    ] {
        assert_eq!(
            device.subscribe(filter, Qos::AtMostOnce) != Reason::NOT_AUTHORIZED,
            is_permitted,
            "{filter}"
        );
    }
    device.publish("devices/d.1/up", b"hello", Qos::AtMostOnce, 0);
    assert_eq!(device.message().payload, b"hello");
}
