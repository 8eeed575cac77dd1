//! Other nodes forward messages to this node as long as it has clients or sessions with node-local queues.

use posthouse_model::errors::BrokerError;
use posthouse_node::session::waker::Pending;
use tracing::warn;

use crate::mqtt::session::Session;
use crate::mqtt::shared::Mqtt;

impl Mqtt {
    /// Asks the other nodes to forward messages here until this node stops, if it has persistent sessions from before
    /// the cluster. They need them while their clients are offline, too.
    pub(in crate::mqtt) fn listen_for_stored_sessions(&self) {
        for vhost in self.broker.vhosts().list().into_iter().filter(|vhost| vhost.has_own_sessions()) {
            match self.broker.listen(&vhost, &self.settings.exchange) {
                Ok(()) => *self.listeners.lock().entry(vhost.name().clone()).or_default() += 1,
                Err(problem) => {
                    warn!(vhost = %vhost.name(), %problem, "offline sessions get no messages from other nodes");
                }
            }
        }
    }
}

impl Session {
    /// Asks the other nodes to forward messages here, if the session's queues are node-local.
    pub(in crate::mqtt) fn listen(&mut self) -> Result<(), BrokerError> {
        let broker = &self.client.broker;
        if self.listens || self.is_replicated || !broker.is_in_cluster() {
            return Ok(());
        }
        // Held throughout, so that the last client to disconnect cannot stop forwarding for a new client.
        let mqtt = self.mqtt.clone();
        let mut listeners = mqtt.listeners.lock();
        broker.listen(&self.client.vhost, &self.mqtt.settings.exchange)?;
        let count = listeners.entry(self.client.vhost.name().clone()).or_default();
        *count += 1;
        self.listens = true;
        // A round under way may be that of the first client.
        if *count == 1 || mqtt.subscribers.is_busy() {
            self.wait_for_other_nodes();
        }
        Ok(())
    }

    /// Holds further output until the other nodes route by the definitions that this one has now. A commit is not
    /// enough: a node that has yet to apply it acknowledges a message without delivering it to the new subscriber.
    pub(in crate::mqtt) fn wait_for_other_nodes(&mut self) {
        if !self.client.broker.is_in_cluster() {
            return;
        }
        let (pending, positions) = Pending::new(self.client.waker());
        self.gate = self.gate.max(positions);
        if self.mqtt.subscribers.add(pending) {
            let mqtt = self.mqtt.clone();
            tokio::task::spawn_blocking(move || {
                while let Some(_waiting) = mqtt.subscribers.take() {
                    mqtt.broker.spread_definitions();
                }
            });
        }
    }

    /// Unregisters a closing connection. Forwarding stops with the last one of the virtual host.
    pub(in crate::mqtt) fn stop_listening(&mut self) {
        if !std::mem::take(&mut self.listens) {
            return;
        }
        let (mut listeners, vhost) = (self.mqtt.listeners.lock(), &self.client.vhost);
        let Some(count) = listeners.get_mut(vhost.name()) else { return };
        *count -= 1;
        if *count == 0 {
            listeners.remove(vhost.name());
            self.client.broker.stop_listening(vhost);
        }
    }
}
