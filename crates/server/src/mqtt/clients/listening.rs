//! Other nodes forward messages to this node as long as it has clients with node-local queues.

use posthouse_model::errors::BrokerError;

use crate::mqtt::session::Session;

impl Session {
    /// Asks the other nodes to forward messages here, if the session's queues are node-local.
    pub(in crate::mqtt) fn listen(&mut self) -> Result<(), BrokerError> {
        let broker = &self.client.broker;
        if self.listens || self.is_replicated || !broker.is_in_cluster() {
            return Ok(());
        }
        // Held throughout, so that the last client to disconnect cannot stop forwarding for a new client.
        let mut listeners = self.mqtt.listeners.lock();
        broker.listen(&self.client.vhost, &self.mqtt.settings.exchange)?;
        *listeners.entry(self.client.vhost.name().clone()).or_default() += 1;
        self.listens = true;
        Ok(())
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
