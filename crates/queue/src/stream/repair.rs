//! A stream's part in the [repair](crate::replication) of blocks.

use std::ops::Range;

use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::Chunk;

use super::Stream;
use super::directory::Block;
use crate::chunks::PageState;
use crate::chunks::ranges::SeqRanges;
use crate::replication::repair::unsettled;

impl<L: Copy, W: Clone> Stream<L, W> {
    /// Returns the numbers within a range that compaction has removed.
    pub fn compacted_within(&self, Range { start, end }: Range<Seq>) -> SeqRanges {
        let (start, end) = (start.max(self.local_floor()), end.min(self.covered()));
        let mut removed = SeqRanges::default();
        if start < end && self.may_be_compacted() {
            removed.insert(start, end - 1);
            for block in self.blocks.from(start).take_while(|block| block.first_seq < end) {
                let present = unsettled(block.first_seq, block.span, block.settled.as_deref());
                present.iter().for_each(|(first, last)| _ = removed.take_within(first, last));
            }
        }
        removed
    }

    pub(crate) fn needed_in(&self, first_seq: Seq) -> Option<SeqRanges> {
        let block = self.blocks.find(first_seq)?;
        let mut needed = unsettled(first_seq, block.stored?.1, block.settled.as_deref());
        if self.local_floor() > first_seq {
            needed.take_within(first_seq, self.local_floor() - 1);
        }
        Some(needed)
    }

    pub(crate) fn chunk_from(&mut self, seq: Seq) -> Option<(Range<Seq>, PageState<L>)> {
        self.window.close_tail();
        let is_older = |block: &&Block<L>| seq.max(block.first_seq) < self.window.first_seq();
        let block = self.blocks.at_or_after(seq).filter(is_older).filter(|block| block.stored_end() > seq);
        if let Some((block, (location, _))) = block.and_then(|block| Some((block, block.stored?))) {
            return Some((block.first_seq..block.stored_end(), PageState::Stored(location)));
        }
        let recent = self.window.at_or_after(seq)?;
        Some((recent.first_seq..recent.end_seq(), PageState::Memory(recent.chunk.clone())))
    }

    /// Returns false if the block would get holes while it is being extended.
    pub(crate) fn replace_block(
        &mut self,
        first_seq: Seq,
        new: Option<(&Chunk, L)>,
        wakes: &mut Vec<W>,
    ) -> bool {
        let Some(block) = self.blocks.find(first_seq).cloned() else { return false };
        let numbers = (first_seq, block.end_seq());
        if let Some((chunk, location)) = new
            && first_seq + Seq::from(chunk.messages()) == block.stored_end()
        {
            self.written(first_seq, chunk.count(), location);
            return true;
        }
        if numbers.1 > self.blocks.evictable_below() {
            return false;
        }
        // Only a block that is in the window is extended.
        self.window.evict(numbers.1, 0);
        self.cache.forget(|cached| cached == first_seq);
        self.cache.unpacked.forget(first_seq..numbers.1);
        match new {
            Some((chunk, location)) => {
                let (bytes, shares) = (chunk.bytes().len() as u32, chunk.shares().clone());
                let (settled, stored) = (chunk.holes(block.span).map(Box::new), Some((location, block.span)));
                self.blocks.replace(numbers, vec![Block { bytes, shares, settled, stored, ..block }]);
                self.resume_claimants(first_seq, wakes);
            }
            None => _ = self.lost(first_seq, wakes),
        }
        self.recount(numbers);
        // Readers may have waited for the cache.
        self.has_work |= !self.waiting.is_empty();
        true
    }
}
