//! Replicated queues: a change is proposed first, and made when the queue's replication group has committed it.
//!
//! The leader decides on a change as in any queue, and proposes the record that a log would have got. Until it is
//! committed,
//!
//! * messages that enter have their numbers and take capacity, but are not there: they may still vanish with the
//!   leader;
//! * removed messages are neither ready nor unacknowledged, but are there for a checkpoint: if the leader fails,
//!   another delivers them again.
//!
//! [`Queue::apply`] (`committed`) completes both, in the order of the records, so a checkpoint has the messages that
//! the committed records leave. Attempts, delays and notes count at once.
//!
//! Followers apply committed changes only: `following`. A follower that is too far behind the log gets a snapshot:
//! `copying`. Streams do the same in [a simpler way](crate::stream::replication).
//! A damaged block is replaced from other replicas: `repair`.

mod committed;
pub(crate) mod copying;
pub(crate) mod following;
mod machine;
pub mod moving;
pub(crate) mod proposals;
pub(crate) mod repair;
pub mod salvage;
#[cfg(test)]
mod simulated_moves;

use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::Records;
use posthouse_model::queue_settings::Overflow;

use crate::backlog::Backlog;
use crate::backlog::counts::Amount;
use crate::queue::Queue;
pub use copying::TakenCopy;

impl<L: Copy, W: Clone> Queue<L, W> {
    /// Turns on replication: from now on every change is proposed first.
    pub fn replicate(&mut self) {
        self.common.proposals.get_or_insert_default();
    }

    /// Returns whether changes are proposed first.
    pub fn is_replicated(&self) -> bool {
        self.common.proposals.is_some()
    }

    /// Returns the messages that have been promised numbers and are to enter.
    pub fn entering(&self) -> u64 {
        self.common.proposals.as_ref().map_or(0, |proposals| proposals.entering())
    }

    /// Returns the messages that can be delivered, or will be when they have entered. Those that the length limit is
    /// going to drop then are left out.
    pub fn ready_or_entering(&self) -> u64 {
        let (ready, entering) = (self.ready(), self.entering());
        let settings = self.settings();
        match settings.max_length.filter(|_| settings.overflow == Overflow::DropHead) {
            Some(most) if entering > 0 && !self.consumers.any_active() => (ready + entering).min(most),
            _ => ready + entering,
        }
    }

    /// Promises numbers in a backlog to `count` messages that are about to be proposed, and keeps capacity for them.
    /// Returns the first one's number.
    pub fn promise(&mut self, backlog: u8, records: &[u8], count: u32) -> Seq {
        self.make_backlog(backlog);
        let settings = self.settings();
        let bytes = match settings.refuses() && settings.max_length_bytes.is_some() {
            true => Records::new(records).map(|record| record.body().len() as u64).sum(),
            false => 0,
        };
        let reserved = Amount { messages: count.into(), bytes };
        self.reserve(reserved);
        let next_seq = self.backlog(backlog).map_or(0, Backlog::next_seq);
        self.common.proposals.get_or_insert_default().promise(backlog, next_seq, count, reserved)
    }

    /// Marks a proposed batch for removal as soon as it enters, because it exceeds the capacity. Returns whether the
    /// batch exists.
    pub(crate) fn remove_excess_entering(&mut self, first: Seq) -> bool {
        let proposals = self.common.proposals.as_mut();
        let reserved = proposals.and_then(|proposals| proposals.remove_excess(first));
        reserved.inspect(|&reserved| self.end_reservation(reserved)).is_some()
    }
}
