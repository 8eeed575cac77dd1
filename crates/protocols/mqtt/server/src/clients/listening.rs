//! Other nodes forward messages to this node as long as it has clients or sessions with node-local queues.

use posthouse_model::errors::BrokerError;
use posthouse_vhosts::vhost::VirtualHost;
use tracing::warn;

use crate::session::Session;
use crate::shared::Mqtt;

impl Mqtt {
    /// Asks the other nodes to forward messages here until this node stops, if it has persistent sessions that are
    /// imported, or from before the cluster. They need them while their clients are offline, too.
    pub(crate) fn listen_for_stored_sessions(&self) {
        let vhosts = self.broker.vhosts().list();
        let epochs = vhosts.iter().map(|vhost| (vhost.name().clone(), vhost.epoch())).collect();
        let before = std::mem::replace(&mut self.listeners.lock().searched_at, epochs);
        let changed = vhosts.iter().filter(|vhost| before.get(vhost.name()) != Some(&vhost.epoch()));
        changed.for_each(|vhost| self.listen_for_sessions_in(vhost));
    }

    /// Like [`Self::listen_for_stored_sessions`], for one virtual host.
    pub(super) fn listen_for_sessions_in(&self, vhost: &VirtualHost) {
        if !vhost.has_own_sessions() {
            return;
        }
        // Held throughout, so that the last client to disconnect cannot stop the forwarding meanwhile.
        let mut listeners = self.listeners.lock();
        match self.broker.listen(vhost, &self.settings.exchange) {
            Ok(()) => _ = listeners.add(vhost.name(), self.broker.store().applied()),
            Err(problem) => {
                warn!(vhost = %vhost.name(), %problem, "offline sessions get no messages from other nodes");
            }
        }
    }
}

impl Session {
    /// Asks the other nodes to forward messages here, if the session's queues are node-local.
    pub(crate) fn listen(&mut self) -> Result<(), BrokerError> {
        let broker = &self.client.broker;
        if self.listens || self.is_replicated || !broker.is_in_cluster() {
            return Ok(());
        }
        // Held throughout, so that the last client to disconnect cannot stop forwarding for a new client.
        let mut listeners = self.mqtt.listeners.lock();
        broker.listen(&self.client.vhost, &self.mqtt.settings.exchange)?;
        let forwarded_from = listeners.add(self.client.vhost.name(), broker.store().applied());
        self.gate.meta = self.gate.meta.max(forwarded_from);
        self.listens = true;
        Ok(())
    }

    /// Unregisters a closing connection. Forwarding stops with the last one of the virtual host.
    pub(crate) fn stop_listening(&mut self) {
        if !std::mem::take(&mut self.listens) {
            return;
        }
        let (mut listeners, vhost) = (self.mqtt.listeners.lock(), &self.client.vhost);
        if listeners.remove(vhost.name()) {
            self.client.broker.stop_listening(vhost);
        }
    }
}
