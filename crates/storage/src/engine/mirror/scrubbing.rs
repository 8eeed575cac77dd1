//! Verifies the blocks of a standby, which nothing else reads before a promotion.

use posthouse_model::ids::{QueueId, Seq};
use posthouse_model::support::sort::ColdSort;
use posthouse_queue::durable::Source;
use tracing::error;

use super::{Mirror, Result, Slot};
use crate::engine::RecoveredQueue;
use crate::segment::{Location, SegmentId, is_damage};

/// The blocks that a pass has yet to read, the next one last.
#[derive(Default)]
pub struct Unverified {
    blocks: Vec<Block>,
    /// The file that is being read.
    file: Option<SegmentId>,
}

type Block = (QueueId, Seq, Location);

impl Unverified {
    /// Returns the size of the next block, if one is left.
    pub fn next_bytes(&self) -> Option<u64> {
        self.blocks.last().map(|(.., location)| location.len.into())
    }
}

fn blocks_of(queue: &RecoveredQueue) -> impl Iterator<Item = Block> {
    queue.state.chunks().filter(|chunk| chunk.live() > 0).filter_map(|chunk| {
        let Source::Block(location) = chunk.source else { return None };
        Some((queue.id, chunk.first_seq, location))
    })
}

impl Mirror {
    /// Writes anew what the checkpoint and the log have, and lists all blocks.
    ///
    /// # Errors
    /// The disk is full or has failed.
    pub fn begin_scrub(&mut self) -> Result<Unverified> {
        self.checkpoint()?;
        let mut blocks: Vec<_> = self.queues.replay.queues().values().flat_map(blocks_of).collect();
        blocks.cold_sort_by_key(|(.., location)| std::cmp::Reverse((location.file, location.offset)));
        Ok(Unverified { blocks, file: None })
    }

    /// Reads the next block. Returns its source if it is damaged, and skips the rest of its queue then.
    ///
    /// # Errors
    /// The system lacks something for the read. The block stays the next one.
    pub fn verify_next(&self, left: &mut Unverified) -> Result<Option<Slot>> {
        let Some(&block) = left.blocks.last() else { return Ok(None) };
        let ((queue, first_seq, location), segments) = (block, &self.store.segments);
        if left.file.replace(location.file) != Some(location.file) {
            segments.drop_cache(location.file);
        }
        let is_live =
            || self.queues.replay.queues().get(&queue).into_iter().flat_map(blocks_of).any(|it| it == block);
        let Some(problem) = segments.verify(&location, queue, first_seq).err().filter(|_| is_live()) else {
            left.blocks.pop();
            return Ok(None);
        };
        if !is_damage(&problem) {
            return Err(problem.into());
        }
        error!(%problem, "damage found in a segment");
        segments.condemn(location.file);
        left.blocks.retain(|(other, ..)| *other != queue);
        Ok(self.queues.ids.iter().find(|(_, id)| **id == queue.without_backlog()).map(|((slot, _), _)| *slot))
    }
}
