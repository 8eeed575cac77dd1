//! The changes of a replicated queue that are not committed yet, as data.

use std::collections::BTreeMap;

use posthouse_model::ids::{Seq, first_of_backlog};

use crate::backlog::counts::Amount;
use crate::chunks::ranges::SeqRanges;
use crate::chunks::{Chunks, Settled};

/// The changes of a queue that are proposed and not committed yet.
#[derive(Debug, Default)]
pub(crate) struct Proposals {
    /// Batches of messages that are to enter, by the numbers of their first ones.
    entering: BTreeMap<Seq, Entering>,
    /// Messages that are to be removed.
    removed: SeqRanges,
}

/// A batch of messages that is to enter.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Entering {
    count: u32,
    /// The capacity that is kept for them.
    pub(crate) reserved: Amount,
    pub(crate) fate: Fate,
    /// How often their delivery has failed in other queues.
    pub(crate) failures: u32,
}

/// The fate of messages when they have entered.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Fate {
    /// They can be delivered.
    #[default]
    Ready,
    /// The queue was purged after they had been published.
    Purged,
    /// The queue was full.
    Excess,
}

impl Proposals {
    /// Returns the bytes of memory that they take.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.removed.memory_bytes() + self.entering.len() * size_of::<(Seq, Entering)>() * 3 / 2
    }

    /// Returns the messages that are to be removed.
    pub(crate) fn removed(&self) -> &SeqRanges {
        &self.removed
    }

    /// Returns the messages that are to enter and will be ready.
    pub(crate) fn entering(&self) -> u64 {
        let ready = self.entering.values().filter(|batch| batch.fate == Fate::Ready);
        ready.map(|batch| u64::from(batch.count)).sum()
    }

    /// Returns the numbers of the batches that are to enter, ascending.
    pub(crate) fn batches(&self) -> impl Iterator<Item = (Seq, Seq)> {
        self.entering.iter().map(|(&first, batch)| (first, first + Seq::from(batch.count) - 1))
    }

    /// Promises numbers to `count` messages that are to enter a backlog, the next number of which is `next_seq`, and
    /// for which this capacity is reserved. Returns the first one's number.
    pub(crate) fn promise(&mut self, backlog: u8, next_seq: Seq, count: u32, reserved: Amount) -> Seq {
        let first = self.end_of(backlog).unwrap_or(next_seq);
        self.entering.insert(first, Entering { count, reserved, ..Entering::default() });
        first
    }

    /// Notes that a batch is removed as soon as it has entered. Returns the capacity that was reserved for it; none
    /// when there is no such batch.
    pub(crate) fn remove_excess(&mut self, first: Seq) -> Option<Amount> {
        let batch = self.entering.get_mut(&first)?;
        batch.fate = Fate::Excess;
        Some(std::mem::take(&mut batch.reserved))
    }

    /// Returns the batch that is to enter at `first`.
    pub(crate) fn entering_at(&mut self, first: Seq) -> Option<&mut Entering> {
        self.entering.get_mut(&first)
    }

    /// Takes a batch that enters.
    pub(crate) fn take_entering(&mut self, first: Seq) -> Option<Entering> {
        self.entering.remove(&first)
    }

    /// Returns the number after the last one that was promised in a backlog; none when all have entered.
    fn end_of(&self, backlog: u8) -> Option<Seq> {
        let last_of_backlog = first_of_backlog(backlog) | (first_of_backlog(1) - 1);
        let (first, last) = self.entering.range(first_of_backlog(backlog)..=last_of_backlog).next_back()?;
        Some(first + Seq::from(last.count))
    }

    /// Proposes to remove those of `first..=last` that are there.
    pub(crate) fn remove<L: Copy>(&mut self, chunks: &mut Chunks<L>, first: Seq, last: Seq) -> Settled {
        let mut next = first;
        while let Some((from, to)) = (next <= last).then(|| chunks.live_within(next, last).next()).flatten() {
            self.removed.insert(from, to);
            next = to + 1;
        }
        let count = chunks.mark_moving(first, last);
        Settled { count, persistent: count > 0 }
    }

    /// Proposes to remove `first..=last`, which were on their way to other queues.
    pub(crate) fn remove_moving<L: Copy>(&mut self, chunks: &Chunks<L>, first: Seq, last: Seq) -> Settled {
        let before = self.removed.count();
        for (from, to) in chunks.moving().within(first, last) {
            // Those whose removal is proposed already count as moving too.
            self.removed.take_within(from, to);
            self.removed.insert(from, to);
        }
        let count = self.removed.count() - before;
        Settled { count, persistent: count > 0 }
    }

    /// Forgets the proposed removal of `first..=last`, which are lost or permanently removed.
    pub(crate) fn forget_removed(&mut self, first: Seq, last: Seq) {
        self.removed.take_within(first, last);
    }

    /// Proposes to remove all messages that are to enter, and appends them to `ranges`.
    pub(crate) fn purge(&mut self, ranges: &mut Vec<(Seq, Seq)>) -> Settled {
        let mut purged = Settled::default();
        for (&first, batch) in self.entering.iter_mut().filter(|(_, batch)| batch.fate == Fate::Ready) {
            batch.fate = Fate::Purged;
            ranges.push((first, first + Seq::from(batch.count) - 1));
            purged.add(Settled { count: batch.count.into(), persistent: true });
        }
        purged
    }
}
