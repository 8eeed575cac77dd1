//! Puts one state of a snapshot together, from blocks that the receiver has and messages that arrive.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::bitmap::SeqBitmap;
use posthouse_model::support::sort::ColdSort;
use posthouse_storage::checkpoint::{BlockRef, QueueState};

use super::numbers::{self, range_of};
use super::parts::{CopiedBlock, CopiedState};

/// One priority of a queue, or the notes of the group. Each of its blocks holds a reference in the segments.
pub(super) struct Assembly {
    /// As the leader has it.
    pub(super) state: CopiedState,
    /// Blocks of the replica's queue, in order. This is the one long list, which becomes that of the new state.
    pub(super) borrowed: Vec<BlockRef>,
    /// The blocks that snapshots have written, by their first number.
    pub(super) written: BTreeMap<Seq, BlockRef>,
    /// The blocks whose messages may still arrive; `None` for all of the leader's.
    awaited: Option<VecDeque<CopiedBlock>>,
}

impl Assembly {
    pub(super) fn new(state: CopiedState) -> Self {
        Self { state, borrowed: Vec::new(), written: BTreeMap::new(), awaited: None }
    }

    /// Whether a block has all messages of the state within its numbers, and at least one, and no written one has them.
    pub(super) fn can_use(&self, block: &BlockRef) -> bool {
        let Range { start, end } = range_of(block);
        let before = self.written.range(..end).next_back();
        if end > self.state.next_seq || before.is_some_and(|(_, written)| range_of(written).end > start) {
            return false;
        }
        let mut wanted = self.present(start..end).peekable();
        let has =
            |run: Range<Seq>| numbers::present(std::slice::from_ref(block), run.clone()).next() == Some(run);
        wanted.peek().is_some() && wanted.all(has)
    }

    fn present(&self, within: Range<Seq>) -> impl Iterator<Item = Range<Seq>> {
        numbers::present(&self.state.blocks, within.start.max(self.state.floor)..within.end)
    }

    /// The blocks with messages that the leader has removed above its floor, and all their removed numbers.
    pub(super) fn outdated(&self) -> Vec<(BlockRef, SeqBitmap)> {
        let blocks = self.borrowed.iter().chain(self.written.values());
        blocks
            .filter_map(|block| removed_since(&self.state, block).map(|removed| (block.clone(), removed)))
            .collect()
    }

    /// Removes and returns those blocks.
    pub(super) fn take_outdated(&mut self) -> Vec<BlockRef> {
        let is_outdated = |block: &BlockRef| removed_since(&self.state, block).is_some();
        let written = self.written.extract_if(.., |_, block| is_outdated(block)).map(|(_, block)| block);
        self.borrowed.extract_if(.., |block| is_outdated(block)).chain(written).collect()
    }

    /// Awaits only the messages between the blocks that are here from now on. Returns their ranges and their bytes.
    pub(super) fn await_lacking(&mut self) -> (Vec<Range<Seq>>, u64) {
        let unwritten = |gap: Range<Seq>| {
            numbers::gaps(self.written.range(gap.clone()).map(|(_, block)| range_of(block)), gap)
        };
        let gaps =
            numbers::gaps(self.borrowed.iter().map(range_of), 0..self.state.next_seq).flat_map(unwritten);
        let lacking: Vec<_> = gaps.filter(|gap| self.present(gap.clone()).next().is_some()).collect();
        let pieces = self.state.blocks.iter().flat_map(|block| numbers::cut(block, &lacking));
        let bytes = self.awaited.insert(pieces.collect()).iter().map(|block| u64::from(block.location)).sum();
        (lacking, bytes)
    }

    /// Stops awaiting messages that have arrived, and earlier ones, which are removed. Returns the span of their block,
    /// and the bytes that were expected of all of them.
    pub(super) fn take_awaited(&mut self, arrived: Range<Seq>) -> Option<(u32, u64)> {
        let awaited = self.awaited.get_or_insert_with(|| self.state.blocks.clone().into());
        let mut bytes = 0;
        while let Some(skipped) = awaited.pop_front_if(|block| range_of(block).end <= arrived.start) {
            bytes += u64::from(skipped.location);
        }
        let block = awaited.pop_front()?;
        let Range { start, end } = range_of(&block);
        bytes += u64::from(block.location);
        if arrived.start < start || arrived.end > end {
            return None;
        }
        if block.settled.is_some() {
            return Some(((end - arrived.start) as u32, bytes));
        }
        if let Some(rest) = numbers::cut(&block, std::slice::from_ref(&(arrived.end..end))).next() {
            bytes -= u64::from(rest.location);
            awaited.push_front(rest);
        }
        Some(((arrived.end - arrived.start) as u32, bytes))
    }

    /// Returns the leader's state with this node's blocks, and the blocks that have none of its messages.
    pub(super) fn finish(mut self) -> (QueueState, Vec<BlockRef>) {
        let mut blocks = std::mem::take(&mut self.borrowed);
        blocks.reserve_exact(self.written.len());
        blocks.extend(std::mem::take(&mut self.written).into_values());
        blocks.cold_sort_by_key(|block| block.first_seq);
        for block in &mut blocks {
            let (first, range) = (block.first_seq, range_of(block));
            for gap in numbers::gaps(self.present(range.clone()), range) {
                let settled = block.settled.get_or_insert_with(|| SeqBitmap::new(block.span));
                settled.set_range((gap.start - first) as u32, (gap.end - first) as u32);
            }
        }
        let unused = blocks.extract_if(.., |block| numbers::count(block) == 0).collect();
        debug_assert!(blocks.is_sorted_by(|one, next| range_of(one).end <= next.first_seq), "blocks overlap");
        (QueueState { blocks, ..self.state.with_places(|_| None) }, unused)
    }
}

/// The numbers of a block, less its first, that a state does not have, if the block has any of them above the floor.
fn removed_since(state: &CopiedState, block: &BlockRef) -> Option<SeqBitmap> {
    let removed = numbers::holes(&state.blocks, state.floor, range_of(block))?;
    let own = numbers::holes(std::slice::from_ref(block), state.floor, range_of(block));
    (own.as_ref() != Some(&removed)).then_some(removed)
}
