//! The publishing side of a commit: it collects the messages, and enqueues them here or starts the task that
//! [commits](crate::commit) them wherever their queues are.

use posthouse_vhosts::connection::sender::{Origin, Sender};
use tokio::runtime::Handle;

use crate::commit::coordinating::Pending;
use crate::publish::held::HeldBatch;
use crate::publish::publishing::Publishing;
use crate::publish::{Collected, Publisher};
use crate::session::client::Client;

impl Publishing {
    /// Whether a commit is not decided yet. Later messages of the session could overtake its messages.
    #[inline]
    pub fn is_committing(&self, client: &Client) -> bool {
        crate::cluster::IS_BUILT && self.last_commit > 0 && client.waker().answered() < self.last_commit
    }

    /// Like [`Self::is_committing`], for the next commit of one channel.
    pub(crate) fn is_committing_on(&self, client: &Client, channel: u16) -> bool {
        self.is_committing(client) && client.waker().handed().precedes_commit(channel, self.last_commit)
    }

    /// The publisher, which collects the messages of a commit.
    pub(crate) fn publisher(&mut self) -> &mut Publisher {
        &mut self.publisher
    }

    /// Whether each duplicate of a commit has an original that is in a queue, or is among its own messages.
    pub(crate) fn has_originals(&self, client: &Client, messages: &Collected, origin: Origin) -> bool {
        self.duplicates.have_originals(&client.vhost, origin.0, messages.entries()) == Some(true)
    }

    /// Drops the messages of a commit, also those that are held.
    pub(crate) fn discard(&mut self, messages: Collected, origin: Origin) {
        self.publisher.discard(messages);
        self.duplicates.forget(Sender::of(origin));
        if let Some(mut batch) = self.held.as_mut().and_then(|held| held.open.take()) {
            batch.ticket.unconfirmed.clear();
        }
        self.flush();
    }

    /// Carries out a commit when its channel's earlier messages are answered. It counts as a batch in flight, whose
    /// `origin` is refused if it is rolled back.
    pub(crate) fn commit_later(&mut self, client: &Client, commit: Pending, origin: Origin) {
        if let Some(batch) = self.held.as_mut().and_then(|held| held.open.as_mut()) {
            (self.last_commit, batch.commit) = (batch.ticket.number, Some(commit));
            return self.flush();
        }
        let Some(requests) = client.broker.requests.get() else { return };
        let HeldBatch { client, mut ticket, .. } = HeldBatch::new(client, self.publisher.received_ms);
        self.last_commit = ticket.number;
        ticket.add(origin);
        let task = async move {
            ticket.until_first_of_channel(&client.broker).await;
            if commit.carry_out(&client, true).await {
                ticket.unconfirmed.clear();
            }
            drop(ticket);
        };
        // Encoding many messages would delay the heartbeats of the other runtime.
        match Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn(task)),
            Err(_) => requests.spawn(task),
        }
    }
}
