//! Removes messages: acknowledged ones, and others that are discarded or dead-lettered.

use posthouse_model::ids::{Seq, backlog_of};

use crate::backlog::Backlog;
use crate::backlog::common::Common;
use crate::backlog::counts::Amount;
use crate::chunks::Settled;
use crate::queue::Queue;
use crate::removal::removed::{Reason, Removed, RemovedCounts};

impl<L: Copy, W: Clone> Queue<L, W> {
    /// Settles `first..=last`, which were delivered and are of one priority.
    pub fn settle(&mut self, first: Seq, last: Seq) -> Settled {
        if self.is_following() {
            return Settled::default();
        }
        let settled =
            self.in_backlog(backlog_of(first), |backlog, common| backlog.settle(first, last, common));
        self.consumers.note_back(first, last);
        settled
    }

    /// Removes `first..=last`, which a consumer rejected; they were delivered and are of one priority. If the queue has
    /// a dead-letter exchange, dead-lettering starts here: they stay in the queue as
    /// [moving](crate::removal::moves), neither ready nor unacknowledged, until the move is on disk.
    pub fn reject(&mut self, first: Seq, last: Seq, reason: Reason) {
        if self.is_following() {
            return;
        }
        self.in_backlog(backlog_of(first), |backlog, common| {
            backlog.counts.unacked -= backlog.discard(first, last, reason, common);
        });
        self.consumers.note_back(first, last);
    }

    /// Removes every message that is ready or delayed and appends the settled ranges to `ranges`. A message on its way
    /// to another queue stays so.
    pub fn purge(&mut self, ranges: &mut Vec<(Seq, Seq)>) -> Settled {
        if self.is_following() {
            return Settled::default();
        }
        let mut outcome = Settled::default();
        self.in_each_backlog(|backlog, common| outcome.add(backlog.purge(ranges, common)));
        if let Some(proposals) = &mut self.common.proposals {
            outcome.add(proposals.purge(ranges));
        }
        outcome
    }

    /// Returns whether messages were permanently removed since [`Self::take_removed`].
    pub fn has_removed(&self) -> bool {
        !self.common.removed.ranges.is_empty()
    }

    /// Returns the messages that were removed for good since the last call.
    pub fn take_removed(&mut self) -> Removed {
        std::mem::take(&mut self.common.removed)
    }

    /// Takes over another queue's counts of removed messages.
    pub(crate) fn take_removed_counts(&mut self, other: &mut Self) {
        self.common.removed_counts = std::mem::take(&mut other.common.removed_counts);
    }

    /// Returns the counts of removed messages since the queue was created in memory.
    pub fn removed_counts(&self) -> RemovedCounts {
        *self.common.removed_counts
    }

    /// Counts messages that did not enter because the queue is full. Dead-lettered ones are counted as removed.
    pub fn count_refused(&mut self, count: u64) {
        if !self.settings().dead_letters_refused() {
            self.common.removed_counts.refused += count;
        }
    }
}

impl<L: Copy> Backlog<L> {
    /// Settles `first..=last`, which were delivered.
    fn settle(&mut self, first: Seq, last: Seq, common: &mut Common<L>) -> Settled {
        common.forget_groups(first, last);
        let settled = self.remove(first, last, common);
        self.counts.unacked -= settled.count;
        settled
    }

    /// Removes `first..=last`, which are already subtracted from the counts.
    #[inline]
    pub(crate) fn remove(&mut self, first: Seq, last: Seq, common: &mut Common<L>) -> Settled {
        common.forget_values(first, last);
        self.attempts.forget(first, last);
        common.forget_amendments(first, last);
        self.forget_ahead(first, last);
        match &mut common.proposals {
            Some(proposals) => proposals.remove(&mut self.chunks, first, last),
            None => self.chunks.settle(first, last, &mut common.released),
        }
    }

    /// Dead-letters `first..=last` if there is a dead-letter exchange, and otherwise removes them. They are already
    /// subtracted from the counts. Returns their number.
    pub(crate) fn discard(&mut self, first: Seq, last: Seq, reason: Reason, common: &mut Common<L>) -> u64 {
        common.forget_groups(first, last);
        let count = match &common.settings.dead_letter_exchange {
            Some(_) => self.dead_letter(first, last, reason, common),
            None => self.drop_permanently(first, last, common),
        };
        common.removed_counts.add(reason, count);
        count
    }

    /// Does the same, but never dead-letters.
    pub(crate) fn drop_permanently(&mut self, first: Seq, last: Seq, common: &mut Common<L>) -> u64 {
        let settled = self.remove(first, last, common);
        common.removed.add(first, last, settled.persistent);
        settled.count
    }

    /// Removes every message that is ready or delayed, and appends the ranges that are settled by it to `ranges`.
    fn purge(&mut self, ranges: &mut Vec<(Seq, Seq)>, common: &mut Common<L>) -> Settled {
        self.close_tail();
        let from = ranges.len();
        ranges.extend(self.returned.iter());
        if let Some(before_cursor) = self.cursor.checked_sub(1) {
            ranges.extend(self.delayed_within(0, before_cursor));
        }
        let retries = self.delays.iter().flat_map(|delays| delays.within(self.cursor, Seq::MAX));
        ranges.extend(retries.map(|range| (range.first, range.last)));
        self.take_delayed(0, Seq::MAX);
        let mut next = self.cursor;
        for (first, last) in self.chunks.moving().within(self.cursor, self.next_seq) {
            if next < first {
                ranges.extend(self.not_ahead(next, first - 1));
            }
            next = last + 1;
        }
        if next < self.next_seq {
            ranges.extend(self.not_ahead(next, self.next_seq - 1));
        }
        let mut outcome = Settled::default();
        for &(first, last) in &ranges[from..] {
            outcome.add(self.remove(first, last, common));
            common.forget_groups(first, last);
        }
        self.returned.clear();
        self.move_cursor(self.next_seq);
        self.counts.ready = Amount::default();
        outcome
    }
}
