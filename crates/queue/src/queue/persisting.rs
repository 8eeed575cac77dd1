//! Persists transient messages when a queue is converted to a type that persists all messages.
//!
//! The queue's owner writes the transient chunks to durable segments and reports each ([`Queue::mark_persisted`]).
//! Until then a chunk stays transient, so that a checkpoint never refers to unwritten data.

use posthouse_model::ids::{Seq, backlog_of};
use posthouse_model::message::chunk::bitmap::SeqBitmap;

use crate::blocks::Blocks;
use crate::chunks::{PageState, Persistence};
use crate::queue::Queue;

/// A chunk whose messages do not survive a restart yet.
#[derive(Clone, Debug)]
pub struct ToPersist<L> {
    /// Identifies it within its queue.
    pub first_seq: Seq,
    /// Where its bytes were. They may have moved to another segment since.
    pub page_state: PageState<L>,
    /// Which of its messages are settled for good.
    pub settled: Option<SeqBitmap>,
}

impl<L: Copy, W: Clone> Queue<L, W> {
    /// Closes the tails of transient messages, so that [`Blocks::to_persist`] finds those.
    pub fn close_transient_tails(&mut self) {
        self.in_each_backlog(|backlog, _| {
            if backlog.tail.persistence() == Some(Persistence::Transient) {
                backlog.close_tail();
            }
        });
    }

    /// Marks the chunk that begins at `first_seq` as persistent, after it was written to a durable segment.
    pub fn mark_persisted(&mut self, first_seq: Seq) {
        self.in_backlog(backlog_of(first_seq), |backlog, _| {
            if let Some(index) = backlog.chunks.index_of(first_seq) {
                backlog.chunks.set_persistent(index);
            }
        });
    }

    /// Returns whether the messages of the chunk that begins at `first_seq` survive a restart.
    pub fn is_persisted(&self, first_seq: Seq) -> bool {
        self.chunk_at(first_seq).is_some_and(|held| held.persistence == Persistence::Persistent)
    }

    /// Returns whether any of `first..=last`, which are of one priority, survives a restart.
    pub fn persists_any(&self, first: Seq, last: Seq) -> bool {
        self.backlog_with(first).is_some_and(|backlog| {
            let mut of_range = backlog.chunks.covering(first, last);
            let in_tail = backlog.tail_first().is_some_and(|tail| tail <= last);
            of_range.any(|held| held.persistence == Persistence::Persistent)
                || in_tail && backlog.tail.persistence() == Some(Persistence::Persistent)
        })
    }
}

impl<L: Copy> Blocks<L> {
    /// Returns the transient chunks.
    pub fn to_persist(&self) -> impl Iterator<Item = ToPersist<L>> {
        self.backlogs.iter().flat_map(|backlog| {
            let transient = backlog.held.iter().filter(|held| held.persistence == Persistence::Transient);
            transient.map(|held| ToPersist {
                first_seq: held.first_seq,
                page_state: held.page_state.clone(),
                settled: backlog.permanently_settled(held),
            })
        })
    }
}
