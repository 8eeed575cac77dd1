//! `trace_mqtt_client`.

use posthouse_mqtt::packet::{Kind, Qos, Version};
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{Broker, MqttPeer, Options};

use crate::management::eventually;

#[test]
fn trace_logs_the_packets_of_one_client_without_payloads() {
    let broker = Broker::start(Options::memory());
    broker.ctl(&["trace_mqtt_client", "suspect"]);
    for id in ["bystander", "suspect"] {
        let (mut peer, _) = MqttPeer::open(broker.mqtt_address(), &connect(id, Version::V5, true));
        peer.publish(&format!("of/{id}"), b"confidential", Qos::AtLeastOnce, 7);
        peer.acknowledged(Kind::PubAck, 7);
    }
    let log = eventually(|| Some(broker.log()).filter(|log| log.contains("sent PUBACK id 7")));
    for line in ["received CONNECT as", "sent CONNACK", "of/suspect", "QoS 1, id 7, 12 bytes"] {
        assert!(log.contains(line), "{line}: {log}");
    }
    assert!(!log.contains("of/bystander") && !log.contains("confidential"), "{log}");
}
