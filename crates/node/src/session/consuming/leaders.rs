//! Lets a reply wait until other nodes have handled what the session did before. A client that has `cancel-ok` or
//! `close-ok` may go on at any node, and must find its consumers gone and its messages requeued there.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use posthouse_vhosts::connection::reply::Reply;
use posthouse_vhosts::queue::handle::QueueHandle;
use tokio::time::timeout;

use super::Consuming;
use crate::cluster::remote::Shard;
use crate::cluster::remote::deliver::remote;
use crate::session::client::Client;

/// How long a reply waits. A leader that takes longer still gets everything.
const HANDLING_TIME: Duration = Duration::from_secs(3);

impl<W> Consuming<W> {
    pub(super) fn note_shard(&mut self, client: &Client, queue: &QueueHandle) {
        if let Some(shard) = remote(&client.broker.shards, queue)
            && !self.shards.iter().any(|known| known.as_ptr() == Arc::as_ptr(&shard))
        {
            self.shards.push(Arc::downgrade(&shard));
        }
    }

    /// Waits until the leaders within reach have handled what the session has published, settled and cancelled.
    pub fn until_handled(&self, client: &Client) -> Reply<()> {
        let Some(requests) = client.broker.requests.get() else { return Reply::ready(()) };
        let mut shards: Vec<_> = self.shards.iter().filter_map(Weak::upgrade).collect();
        Shard::add_destinations(&mut shards, client.waker());
        shards.retain(|shard| shard.reaches_leader());
        let session = client.waker().clone();
        let handled = async move {
            join_all(shards.iter().map(|shard| shard.until_handled())).await;
            if session.has_open_batches() && !session.is_stalled() {
                // Otherwise one message for a database that is down would delay every reply.
                session.handed().until_answered(|batch| batch.begun.elapsed() < HANDLING_TIME).await;
            }
        };
        requests.begin(async move { _ = timeout(HANDLING_TIME, handled).await })
    }
}
