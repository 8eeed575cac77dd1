//! MQTT as its clients see it.

pub(crate) mod bridges;
mod connections;
mod conversation;
mod operating;
mod protocol;
pub(crate) mod qos;
mod statements;
mod topics;

use posthouse_mqtt::packet::{Qos, Version};
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{Broker, MqttPeer};

use crate::behaviour::{broker, unique};

const VERSIONS: [Version; 3] = [Version::V31, Version::V311, Version::V5];

/// Opens a connection with a clean session.
#[track_caller]
pub(crate) fn client(broker: &Broker, version: Version) -> MqttPeer {
    MqttPeer::open(broker.mqtt_address(), &connect(&unique("client"), version, true)).0
}

/// Returns the name of a durable queue that MQTT declares, which has a suffix where it is replicated.
pub(crate) fn durable_queue(broker: &Broker, name: &str) -> String {
    format!("{name}{}", if broker.is_balanced() { ".cluster" } else { "" })
}

/// Waits for a message and checks its topic and payload.
#[track_caller]
pub(crate) fn expect(peer: &mut MqttPeer, topic: &str, payload: &str) {
    let arrived = peer.message();
    assert_eq!((&*arrived.topic, String::from_utf8_lossy(&arrived.payload)), (topic, payload.into()));
    assert_eq!(arrived.qos, Qos::AtMostOnce);
}
