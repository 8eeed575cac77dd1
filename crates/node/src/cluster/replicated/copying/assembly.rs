//! Puts one state of a snapshot together, from blocks that the receiver has and messages that arrive.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::bitmap::SeqBitmap;
use posthouse_storage::checkpoint::{BlockRef, QueueState};

use super::numbers::{self, range_of};
use super::parts::{CopiedBlock, CopiedState};

/// One priority of a queue, or the notes of the group.
pub(super) struct Assembly {
    /// As the leader has it.
    pub(super) state: CopiedState,
    /// The blocks that are here, by their first number. Each holds a reference in the segments.
    pub(super) held: BTreeMap<Seq, Held>,
    /// The blocks whose messages may still arrive; `None` for all of the leader's.
    awaited: Option<VecDeque<CopiedBlock>>,
}

/// A block in this node's segments.
pub(super) struct Held {
    /// With the messages that the segment has.
    pub(super) block: BlockRef,
    /// Whether it is also a block of the replica's queue.
    pub(super) is_borrowed: bool,
}

impl Assembly {
    pub(super) fn new(state: CopiedState) -> Self {
        Self { state, held: BTreeMap::new(), awaited: None }
    }

    /// Whether a block has all messages of the state within its numbers, and at least one, and no other block has them.
    pub(super) fn can_use(&self, block: &BlockRef) -> bool {
        let Range { start, end } = range_of(block);
        let before = self.held.range(..end).next_back();
        if end > self.state.next_seq || before.is_some_and(|(_, held)| range_of(&held.block).end > start) {
            return false;
        }
        let mut wanted = self.present(start..end).peekable();
        let has =
            |run: Range<Seq>| numbers::present(std::slice::from_ref(block), run.clone()).next() == Some(run);
        wanted.peek().is_some() && wanted.all(has)
    }

    pub(super) fn hold(&mut self, block: BlockRef, is_borrowed: bool) {
        self.held.insert(block.first_seq, Held { block, is_borrowed });
    }

    fn present(&self, within: Range<Seq>) -> impl Iterator<Item = Range<Seq>> {
        numbers::present(&self.state.blocks, within.start.max(self.state.floor)..within.end)
    }

    /// The numbers of a block, less its first, that the state does not have.
    fn holes(&self, block: &BlockRef) -> Option<SeqBitmap> {
        numbers::holes(&self.state.blocks, self.state.floor, range_of(block))
    }

    /// The held blocks with messages that the leader has removed above its floor, and all their removed numbers.
    pub(super) fn outdated(&self) -> Vec<(BlockRef, SeqBitmap)> {
        let outdated = |Held { block, .. }: &Held| {
            let removed = self.holes(block)?;
            let own = numbers::holes(std::slice::from_ref(block), self.state.floor, range_of(block));
            (own.as_ref() != Some(&removed)).then(|| (block.clone(), removed))
        };
        self.held.values().filter_map(outdated).collect()
    }

    /// Awaits only the messages between the held blocks from now on. Returns their ranges and their bytes.
    pub(super) fn await_lacking(&mut self) -> (Vec<Range<Seq>>, u64) {
        let gaps =
            numbers::gaps(self.held.values().map(|held| range_of(&held.block)), 0..self.state.next_seq);
        let lacking: Vec<_> = gaps.filter(|gap| self.present(gap.clone()).next().is_some()).collect();
        let pieces = self.state.blocks.iter().flat_map(|block| numbers::cut(block, &lacking));
        let bytes = self.awaited.insert(pieces.collect()).iter().map(|block| u64::from(block.location)).sum();
        (lacking, bytes)
    }

    /// Takes the awaited block that begins at `first_seq`. Those before it have no messages any more. Also returns the
    /// bytes that were expected of all of them.
    pub(super) fn take_awaited(&mut self, first_seq: Seq) -> Option<(CopiedBlock, u64)> {
        let awaited = self.awaited.get_or_insert_with(|| self.state.blocks.clone().into());
        let mut bytes = 0;
        loop {
            let block = awaited.pop_front()?;
            bytes += u64::from(block.location);
            if block.first_seq == first_seq {
                return Some((block, bytes));
            }
        }
    }

    /// Returns the leader's state with this node's blocks, and the blocks that have none of its messages.
    pub(super) fn finish(mut self) -> (QueueState, Vec<BlockRef>) {
        let held = std::mem::take(&mut self.held);
        let blocks = held.into_values().map(|Held { mut block, .. }| {
            let (first, range) = (block.first_seq, range_of(&block));
            for gap in numbers::gaps(self.present(range.clone()), range) {
                let settled = block.settled.get_or_insert_with(|| SeqBitmap::new(block.span));
                settled.set_range((gap.start - first) as u32, (gap.end - first) as u32);
            }
            block
        });
        let (blocks, unused): (Vec<_>, _) = blocks.partition(|block| numbers::count(block) > 0);
        debug_assert!(blocks.is_sorted_by(|one, next| range_of(one).end <= next.first_seq), "blocks overlap");
        (QueueState { blocks, ..self.state.with_places(|_| None) }, unused)
    }
}
