//! `connection.update-secret`: renews a token, and re-evaluates the user's permissions.

use posthouse_amqp::method::Method;
use posthouse_node::session::permissions::Operation;
use posthouse_vhosts::vhost::REPLY_QUEUE_PREFIX;
use tracing::warn;

use crate::session::{Failure, Session};

impl Session {
    /// Handles a new secret. Consumers of queues that the user may no longer read are cancelled.
    ///
    /// # Errors
    /// When the user has no access to the virtual host any more, or the new token is refused.
    pub(crate) fn update_secret(&mut self, secret: &[u8]) -> Result<(), Failure> {
        self.client.update_secret(secret).map_err(|error| Failure::general(error.into()))?;
        self.publishing.forget_routes();
        for slot in self.consuming.slots() {
            let Some(queue) = self.consuming.consumer(slot).map(|consumer| consumer.queue.clone()) else {
                continue;
            };
            let name = &queue.definition.name;
            // A client needs no permission for the replies to its own requests.
            if name.starts_with(REPLY_QUEUE_PREFIX) {
                continue;
            }
            let Err(refusal) = self.client.check(Operation::Consume(name)) else {
                continue;
            };
            if !self.peer.consumer_cancel_notify {
                // Closing the channel is the only way to notify such a client that its consumer has ended.
                if let Some(channel) = self.consuming.consumer(slot).map(|consumer| consumer.channel) {
                    self.fail(channel, Failure::general(refusal.into()))?;
                }
                continue;
            }
            let Some(consumer) = self.cancel_consumer(slot) else { continue };
            let (connection, channel, tag) = (&self.client.info.name, consumer.channel, &*consumer.tag);
            warn!(
                connection, channel, consumer = tag, queue = %name,
                "consumer cancelled: its user may not read the queue any more"
            );
        }
        self.send(0, &Method::ConnectionUpdateSecretOk {});
        Ok(())
    }
}
