//! An MQTT client ID is in use on only one node of a cluster: connecting to another node closes the earlier connection.

use std::fmt::Debug;
use std::sync::{Arc, Weak};

use crate::broker::Broker;
use crate::cluster::nodes::{About, ClientName};

/// Tracks the MQTT clients connected to this node.
pub trait MqttClients: Debug + Send + Sync {
    /// Ends the connections of clients that have connected to the node `to`. Returns when they have ended, or after a
    /// second.
    fn give_up(&self, clients: &[ClientName], to: &str);
}

impl Broker {
    /// Registers the MQTT clients, so that other nodes can disconnect them. Does nothing on a standalone broker.
    pub fn know_mqtt_clients(&self, clients: Weak<dyn MqttClients>) {
        if let Some(shards) = self.shards.get() {
            // There is only one MQTT service.
            let _ = shards.mqtt_clients.set(clients);
        }
    }

    /// Asks the other nodes to disconnect clients that have now connected to this one, and blocks until they have.
    /// Unreachable nodes are assumed to have lost their clients.
    pub fn take_mqtt_clients(&self, clients: Vec<ClientName>) {
        let order = About::TakeMqttClients { clients, to: self.settings().node_name.clone() };
        for (_, node) in self.nodes().others() {
            // An older node does not respond, and keeps its connections.
            let _ = self.ask_node(node, &order);
        }
    }

    /// Disconnects clients at another node's request.
    pub(crate) fn give_up_mqtt_clients(&self, clients: &[ClientName], to: &str) {
        let known: Option<Arc<dyn MqttClients>> =
            self.shards.get().and_then(|shards| shards.mqtt_clients.get()?.upgrade());
        if let Some(known) = known {
            known.give_up(clients, to);
        }
    }
}
