//! The state that storage gives to the owner of the queues at start.

use std::collections::HashSet;

use posthouse_model::ids::QueueId;
use posthouse_queue::durable::{DurableQueue, Source};

use crate::error::StorageError;
use crate::segment::{Location, SegmentStore};

/// Everything that was recovered.
#[derive(Debug, Default)]
pub struct Recovered {
    /// Queues that have a state, in ascending order of id; of a queue with priorities each backlog has one. A durable
    /// queue that is not here never had a message. One that the metadata does not know is to be dropped: see
    /// `MessageStore::discard`.
    pub queues: Vec<RecoveredQueue>,
    /// Above the id, without its backlog, of every queue named by the checkpoint or the log, including deleted ones. A
    /// new queue that reused such an id could gain or lose messages when the log is replayed again.
    pub next_queue_id: u64,
    /// The queues that the log records as deleted, whatever records follow. The metadata may still have one, if its
    /// deletion was not persisted before a crash or the metadata is an older copy. That queue must get a new id, or its
    /// new messages would be discarded as those of a deleted queue.
    pub deleted: HashSet<QueueId>,
    /// Nothing was ever stored here.
    pub new: bool,
    /// The last stop was orderly: nothing happened after the checkpoint.
    pub clean: bool,
    /// Files and places that are damaged; what is not named here is whole, as far as opening looks.
    pub damages: Vec<StorageError>,
    /// Records read from the log.
    pub replayed_records: u64,
}

/// A queue, or one priority of it, as it was found.
#[derive(Debug, PartialEq)]
pub struct RecoveredQueue {
    /// The queue.
    pub id: QueueId,
    /// Messages that were in damaged or missing files, as far as is known. The state has them only if
    /// [`GroupRecovery::keeps_missing_blocks`](super::GroupRecovery::keeps_missing_blocks).
    pub lost: u64,
    /// Its state; every chunk has at least one message. Chunks in memory are also in the log: the owner passes them to
    /// `QueueOwner::collect` at the next checkpoint, whatever position that asks for.
    pub state: DurableQueue<Location>,
}

impl RecoveredQueue {
    /// Releases the queue's blocks in segments.
    pub(super) fn release(&self, segments: &SegmentStore) {
        for chunk in self.state.chunks() {
            if let Source::Block(location) = &chunk.source {
                segments.release(location);
            }
        }
    }
}
