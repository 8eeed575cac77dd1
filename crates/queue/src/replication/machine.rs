//! Replicated queues of any type: quorum queues and streams.

use posthouse_model::ids::{Lsn, QueueId};
use posthouse_model::queue_record::QueueRecord;

use crate::durable::{DurableQueue, Segments};
use crate::machine::Machine;
use crate::replication::TakenCopy;

impl<L: Copy, W: Clone> Machine<L, W> {
    /// Turns on replication: from now on every change is proposed first.
    pub fn replicate(&mut self) {
        match self {
            Self::Queue(queue) => queue.replicate(),
            Self::Stream(stream) => stream.replicate(),
        }
    }

    /// Returns whether changes are proposed before they are made.
    #[inline]
    pub fn is_replicated(&self) -> bool {
        match self {
            Self::Queue(queue) => queue.is_replicated(),
            Self::Stream(stream) => stream.is_replicated(),
        }
    }

    /// Returns whether another replica decides on the changes.
    pub fn is_following(&self) -> bool {
        match self {
            Self::Queue(queue) => queue.is_following(),
            Self::Stream(stream) => stream.is_following(),
        }
    }

    /// Becomes a follower. Forgets consumers and uncommitted proposals.
    pub fn follow(&mut self, now_ms: u64) {
        match self {
            Self::Queue(queue) => queue.follow(now_ms),
            Self::Stream(stream) => stream.follow(),
        }
    }

    /// Becomes the leader. Everything that earlier leaders committed must be applied.
    pub fn lead(&mut self, segments: &mut impl Segments<L>, now_ms: u64) {
        match self {
            Self::Queue(queue) => queue.lead(segments, now_ms),
            Self::Stream(stream) => stream.lead(),
        }
    }

    /// See [`Queue::end_opening`](crate::queue::Queue::end_opening). Streams have no opening phase.
    pub fn end_opening(&mut self) -> bool {
        match self {
            Self::Queue(queue) => queue.end_opening(),
            Self::Stream(_) => false,
        }
    }

    /// Makes a change that is committed; its record is at `lsn` in the log.
    pub fn apply(&mut self, record: QueueRecord<'_>, lsn: Lsn, wakes: &mut Vec<W>) {
        match self {
            Self::Queue(queue) => queue.apply(record, lsn, wakes),
            Self::Stream(stream) => stream.apply(record, lsn, wakes),
        }
    }

    /// Takes a snapshot of the queue `id` for a lagging replica.
    pub fn copy(&mut self, id: QueueId, now_ms: u64) -> TakenCopy<L> {
        match self {
            Self::Queue(queue) => queue.copy(id, now_ms),
            Self::Stream(stream) => {
                TakenCopy { states: vec![stream.copy(id)], blocks: stream.shared_blocks() }
            }
        }
    }

    /// Replaces everything in a queue that follows by the state of another replica.
    pub fn replace(&mut self, mut states: Vec<DurableQueue<L>>, segments: &mut impl Segments<L>) {
        match self {
            Self::Queue(queue) => queue.replace(states),
            Self::Stream(stream) => stream.replace(states.pop().unwrap_or_default(), segments),
        }
    }
}
