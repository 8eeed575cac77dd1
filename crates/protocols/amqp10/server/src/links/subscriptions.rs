//! Temporary topics, and the end of durable subscriptions.

use posthouse_model::errors::BrokerError;
use posthouse_node::broker::declare::DeleteIf;
use posthouse_node::session::client::Client;
use posthouse_node::session::permissions::Operation;

use crate::connection::Connection;

/// A new address for a temporary topic. Like any topic, it is nothing but a key.
pub(super) fn temporary_topic(client: &Client) -> String {
    format!("topic://{}", client.new_temporary_topic())
}

impl Connection {
    /// Deletes the queue of a subscription, unless it has consumers.
    pub(super) fn unsubscribe(
        &mut self,
        queue: String,
        then: impl FnOnce(&mut Self, Result<u64, BrokerError>) + Send + 'static,
    ) {
        let name = queue.clone();
        let checks = move |client: &mut Client| client.rehearse(Operation::DeleteQueue(&name));
        self.when_rehearsed(checks, move |this| {
            this.delete_queue(&queue, DeleteIf { unused: true, empty: false }, then)
        });
    }
}
