//! Lists and verifies the blocks that queues have in durable segments.

use std::collections::BTreeSet;
use std::sync::Arc;

use posthouse_model::ids::Seq;
use posthouse_model::support::sort::ColdSort;
use posthouse_queue::chunks::ranges::SeqRanges;
use posthouse_storage::StorageError;
use posthouse_storage::segment::{Location, SegmentId, SegmentStore};
use posthouse_vhosts::queue::handle::QueueHandle;

/// Files whose blocks are listed at once. Each listing visits all blocks, and takes memory for those in these files.
pub(super) const FILES_PER_LISTING: usize = 64;

/// A queue's block, where it was when it was listed.
#[derive(Clone)]
pub(super) struct Block {
    pub(super) queue: Arc<QueueHandle>,
    pub(super) first_seq: Seq,
    pub(super) location: Location,
}

impl Block {
    /// Lists the blocks of these queues in some files, in the order on the disk.
    pub(super) fn list(
        queues: impl Iterator<Item = Arc<QueueHandle>>,
        files: &BTreeSet<SegmentId>,
    ) -> Vec<Self> {
        let mut blocks = Vec::new();
        for queue in queues {
            let all = queue.lock().machine.blocks();
            for (first_seq, location) in all.stored() {
                if files.contains(&location.file) {
                    blocks.push(Self { queue: queue.clone(), first_seq, location });
                }
            }
        }
        blocks.cold_sort_by_key(Self::place);
        blocks
    }

    /// Its file and its offset.
    pub(super) fn place(&self) -> (SegmentId, u32) {
        (self.location.file, self.location.offset)
    }

    /// The messages that it must have; none if it was moved or removed.
    pub(super) fn needed(&self) -> Option<SeqRanges> {
        let state = self.queue.lock();
        state.machine.needed_in(self.first_seq, self.location).filter(|_| !state.deleted)
    }

    /// Reads it from its file, which damage makes a suspect. One that was moved or removed counts as sound.
    pub(super) fn verify(&self, segments: &SegmentStore) -> Result<(), StorageError> {
        match segments.verify(&self.location, self.queue.id, self.first_seq) {
            Err(problem) if self.needed().is_some() => Err(problem),
            _ => Ok(()),
        }
    }
}
