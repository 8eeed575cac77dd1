//! Bridges of a cluster's nodes.

use posthouse_mqtt::packet::{Kind, Packet, Qos, Version};
use posthouse_mqtt::reason::Reason;
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{Broker, MqttPeer, Options, free_address};

use crate::cluster::Cluster;
use crate::mqtt::client;

#[test]
fn bridge_stops_when_another_node_starts_one_of_its_name() {
    let (mut cluster, far) = (Cluster::start(), Broker::start(Options::memory()));
    let directory = tempfile::tempdir().unwrap();
    for node in [0, 1] {
        let path = directory.path().join(format!("{node}.toml"));
        let address = format!("address = \"mqtt://{}\"", far.mqtt_address());
        let rest = format!("client_id = \"node-{node}\"\ntopics = \"t out 1\"\nretry_after = \"100ms\"");
        std::fs::write(&path, format!("[bridge.far]\n{address}\n{rest}\n")).unwrap();
        cluster.nodes[node].stop();
        cluster.nodes[node].start_again_with(cluster.options[node].clone().flag("--config", path.display()));
        cluster.all_print(&[node], &["list_mqtt_bridges"], "running");
    }
    cluster.all_print(&[0], &["list_mqtt_bridges"], "configure each bridge on one node only");
    let mut reader = client(&far, Version::V5);
    reader.subscribe("t", Qos::AtMostOnce);
    let mut device = client(&cluster.nodes[0], Version::V5);
    device.publish("t", b"still forwarded", Qos::AtLeastOnce, 1);
    device.acknowledged(Kind::PubAck, 1);
    assert_eq!(reader.message().payload, b"still forwarded");
}

#[test]
fn every_node_protects_the_buffer_of_a_bridge() {
    let (mut cluster, directory) = (Cluster::start(), tempfile::tempdir().unwrap());
    let path = directory.path().join("bridge.toml");
    let settings = format!("[bridge.far]\naddress = \"mqtt://{}\"\ntopics = \"t out 1\"\n", free_address());
    std::fs::write(&path, settings).unwrap();
    cluster.nodes[0].stop();
    cluster.nodes[0].start_again_with(cluster.options[0].clone().flag("--config", path.display()));
    cluster.all_print(&[1], &["list_queues", "arguments"], "x-mqtt-bridge");
    cluster.all_print(&[1], &["list_mqtt_sessions", "client_id", "connected"], "bridge-far\tfalse");
    let other = &cluster.nodes[1];
    MqttPeer::new(other.mqtt_address(), &connect("bridge-far", Version::V5, true)).packet(|packet| {
        match packet {
            Packet::ConnAck(ack) => assert_eq!(ack.code, Reason::CLIENT_ID_NOT_VALID.code()),
            other => panic!("{other:?}"),
        }
    });
    other.ctl(&["delete_mqtt_sessions", "--client", "bridge"]);
    assert!(other.ctl(&["list_mqtt_sessions", "client_id"]).contains("bridge-far"));
}
