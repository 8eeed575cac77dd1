//! Replaces a damaged block by one with the same messages from elsewhere. Replicas cut their blocks in different
//! places, so everything here goes by the numbers of messages.

use std::ops::Range;

use posthouse_model::ids::{Seq, backlog_of};
use posthouse_model::message::chunk::Chunk;
use posthouse_model::message::chunk::bitmap::SeqBitmap;
use posthouse_model::queue_record::QueueRecord;

use crate::backlog::Backlog;
use crate::chunks::PageState;
use crate::chunks::ranges::SeqRanges;
use crate::machine::Machine;
use crate::queue::Queue;

impl<L: Copy + PartialEq, W: Clone> Machine<L, W> {
    /// Returns the messages that a block must have; none if it is no longer at `location`.
    pub fn needed_in(&self, first_seq: Seq, location: L) -> Option<SeqRanges> {
        match self {
            _ if !self.lies_at(first_seq, location) => None,
            Self::Queue(queue) => {
                let held = queue.chunk_at(first_seq)?;
                let settled = queue.backlog_with(first_seq)?.permanently_settled(held);
                Some(unsettled(first_seq, held.span, settled.as_ref()))
            }
            Self::Stream(stream) => stream.needed_in(first_seq),
        }
    }

    /// Returns the numbers and the place of the first chunk that ends after `seq`, among those of its priority.
    pub fn chunk_from(&mut self, seq: Seq) -> Option<(Range<Seq>, PageState<L>)> {
        match self {
            Self::Queue(queue) => queue.in_backlog(backlog_of(seq), |backlog, _| {
                backlog.close_tail();
                let held = backlog.chunks.get(backlog.chunks.index_at_or_after(seq))?;
                Some((held.first_seq..held.end_seq(), held.page_state.clone()))
            }),
            Self::Stream(stream) => stream.chunk_from(seq),
        }
    }

    /// Returns the number after the last message that has entered with the priority of `seq`.
    pub fn end_after(&self, seq: Seq) -> Seq {
        match self {
            Self::Queue(queue) => queue.backlog_with(seq).map_or(0, Backlog::next_seq),
            Self::Stream(stream) => stream.next_seq(),
        }
    }

    /// Puts a new block in the place of the one at `former`. Messages that it lacks are removed, from this replica
    /// alone. Returns how many those are, or `None` if nothing has changed: the caller then still owns the new block.
    pub fn replace_block(
        &mut self,
        (first_seq, former): (Seq, L),
        new: Option<(&Chunk, L)>,
        wakes: &mut Vec<W>,
    ) -> Option<u64> {
        let mut lacking = self.needed_in(first_seq, former)?;
        for run in new.iter().flat_map(|(chunk, _)| chunk.runs()) {
            lacking.take_within(first_seq + Seq::from(run.start), first_seq + Seq::from(run.end - 1));
        }
        match self {
            Self::Queue(queue) => {
                let lost = if lacking.is_empty() { 0 } else { queue.give_up(first_seq, &lacking, wakes)? };
                new.into_iter().for_each(|(_, location)| queue.written(first_seq, location, false));
                queue.wake_all_waited_for(wakes);
                Some(lost)
            }
            Self::Stream(stream) => stream.replace_block(first_seq, new, wakes).then(|| lacking.count()),
        }
    }
}

impl<L: Copy, W: Clone> Queue<L, W> {
    /// Removes some messages of a chunk, and returns how many. Waits for those that a client may still acknowledge.
    fn give_up(&mut self, first_seq: Seq, numbers: &SeqRanges, wakes: &mut Vec<W>) -> Option<u64> {
        if self.is_following() {
            self.apply(QueueRecord::Removed(numbers.iter().collect()), 0, wakes);
            return Some(numbers.count());
        }
        let (backlog, proposals) = (self.backlog_with(first_seq)?, self.common.proposals.as_ref());
        let unacked = backlog.unacked_in(self.chunk_at(first_seq)?, None);
        if unacked.iter().any(|run| numbers.touches(run.first, run.last))
            || numbers
                .iter()
                .any(|(first, last)| proposals.is_some_and(|it| it.removed().touches(first, last)))
        {
            return None;
        }
        self.in_backlog(backlog_of(first_seq), |backlog, common| {
            for (first, last) in numbers.iter() {
                common.forget_groups(first, last);
                backlog.remove_present(first, last, common);
                // The lines of dead letters skip what is no longer moving.
                backlog.settle_moving(first, last, common);
                backlog.complete_removal(first, last, common);
            }
        });
        Some(numbers.count())
    }
}

/// Returns the numbers of a block that are not settled.
pub(crate) fn unsettled(first_seq: Seq, span: u32, settled: Option<&SeqBitmap>) -> SeqRanges {
    let (mut numbers, mut next) = (SeqRanges::default(), 0);
    while let Some(first) = settled.map_or(Some(next), |it| it.next_unset(next)).filter(|at| *at < span) {
        next = settled.and_then(|it| it.next_set(first)).unwrap_or(span);
        numbers.insert(first_seq + Seq::from(first), first_seq + Seq::from(next - 1));
    }
    numbers
}
