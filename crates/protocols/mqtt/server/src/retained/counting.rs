//! The limits on retained messages in a cluster, where a node's index lags behind. Far from the limits a node admits
//! messages on its own. Near them it first brings its index up to date, at last for every message.

use std::sync::Arc;

use posthouse_model::sync::Mutex;
use posthouse_node::session::client::Client;
use posthouse_queue::admission::limits::Capacity;
use posthouse_vhosts::connection::reply::Reply;

use crate::own_queue;
use crate::retained::{Limits, READING, Retained, Topics, size};

/// A node uses one part in so many of the free capacity on its own. The other nodes may be doing the same.
const SHARES: u64 = 16;

impl Topics {
    /// Counts a message and returns true if it needs no [`Retained::recount`].
    pub(crate) fn admit_unchecked(&mut self, name: &str, payload_bytes: usize, limits: Limits) -> bool {
        let former = self.kept.get(name).map(|kept| size(name, kept.payload_bytes as usize));
        let growth = size(name, payload_bytes).saturating_sub(former.unwrap_or(0));
        if growth == 0 || payload_bytes == 0 {
            return true;
        }
        let messages = self.unchecked.messages + u64::from(former.is_none());
        let bytes = self.unchecked.bytes + growth;
        let free_topics = (limits.topics as u64).saturating_sub(self.kept.len() as u64 + self.unindexed());
        let fits =
            messages <= free_topics / SHARES && bytes <= limits.bytes.saturating_sub(self.bytes) / SHARES;
        if fits {
            self.unchecked = Capacity { messages, bytes };
        }
        fits
    }

    /// How many messages of this node's replica the index lacks, at most.
    pub(super) fn unindexed(&self) -> u64 {
        let Some(queue) = &self.queue else { return 0 };
        let end = own_queue::last_number(queue).map_or(0, |last| last + 1);
        end.saturating_sub(self.next.unwrap_or(0)).min(queue.lock().machine.ready())
    }
}

impl Retained {
    /// Indexes all messages that any node has retained so far.
    pub(crate) fn recount(client: &Client, topics: Arc<Mutex<Topics>>) -> Reply<()> {
        let (broker, vhost) = (client.broker.clone(), client.vhost.clone());
        let recount = move || {
            Self::catch_up(&broker, &vhost, &topics);
            Self::lock(&topics).unchecked = Capacity::default();
        };
        let task = tokio::spawn(async move {
            // The semaphore is never closed.
            let _turn = READING.acquire().await;
            tokio::task::spawn_blocking(recount).await
        });
        Reply::new(task).map(drop)
    }
}
