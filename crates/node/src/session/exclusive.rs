//! Queues that end with their connection or their last consumer.

use std::sync::Arc;

use posthouse_vhosts::queue::handle::QueueHandle;

use crate::broker::declare::DeleteIf;
use crate::session::client::Client;

/// The exclusive queues of a connection.
#[derive(Debug, Default)]
pub struct ExclusiveQueues(Vec<Arc<QueueHandle>>);

impl ExclusiveQueues {
    /// Adds a queue that the client has declared, if it is exclusive.
    pub fn add(&mut self, queue: &Arc<QueueHandle>) {
        if queue.definition.owner.is_some() && !self.0.iter().any(|own| Arc::ptr_eq(own, queue)) {
            if self.0.len() == self.0.capacity() {
                // Queues deleted in other ways, such as with their last consumer, must not accumulate.
                self.0.retain(|queue| !queue.lock().deleted);
            }
            self.0.push(queue.clone());
        }
    }

    /// Forgets a queue that the client has deleted.
    pub fn forget(&mut self, name: &str) {
        self.0.retain(|queue| &*queue.definition.name != name);
    }

    /// Returns how many queues it keeps in memory, some of which may be deleted.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Deletes all of them.
    pub fn delete(&mut self, client: &Client) {
        for queue in std::mem::take(&mut self.0) {
            // An unconditional delete cannot fail.
            let _ = client.broker.remove_queue(&client.vhost, &queue, DeleteIf::default());
        }
    }
}

/// Spans an action that may delete exclusive or auto-delete queues. The client may declare their names through any node
/// next, so further output waits until all nodes know that they are free.
#[derive(Debug)]
#[must_use]
pub struct FreeingNames(u64);

impl FreeingNames {
    /// Begins before the action.
    #[inline]
    pub fn begin(client: &Client) -> Self {
        Self(client.broker.store().applied())
    }

    /// Returns the position in the metadata store that the output must wait for.
    #[inline]
    pub fn end(self, client: &Client) -> u64 {
        let after = client.broker.store().applied();
        if after != self.0 && client.broker.is_in_majority() { after } else { 0 }
    }
}
