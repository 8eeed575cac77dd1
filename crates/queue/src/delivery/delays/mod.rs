//! Delayed messages: delayed retries, and messages with a delivery time.
//!
//! Such a message keeps its position, and is neither ready nor delivered. It counts towards the queue's length, and
//! expires, is purged and is dropped like a ready message.
//!
//! There is no timer per message: as for expiry, the queue is checked when its first message is due.

pub(crate) mod delivery_times;
pub(crate) mod due_times;
pub(crate) mod timed;

use posthouse_model::ids::{Seq, backlog_of};
use posthouse_model::queue_record::delays::DelayRange;

use crate::backlog::Backlog;
use crate::backlog::common::Common;
use crate::backlog::counts::Amount;
use crate::chunks::times::NEVER_MS;
use crate::delivery::retries::due_ms;
use crate::queue::Queue;

/// Entries that become ready in one go.
const ENTRIES_AT_ONCE: usize = 4096;

impl<L: Copy, W: Clone> Queue<L, W> {
    /// Returns the messages that wait for a time.
    pub fn delayed(&self) -> u64 {
        self.counts().delayed.messages
    }

    /// Returns whether delayed messages have become ready for which no consumer was woken:
    /// [`Self::wake_after_settling`] does.
    pub fn has_freed(&self) -> bool {
        self.common.freed
    }

    /// Returns whether requeued messages may be delayed.
    #[inline]
    pub fn delays_retries(&self) -> bool {
        self.settings().delayed_retry.is_on() || self.has_amendments()
    }

    /// Appends to `delays` the delayed messages among `first..=last`, which were requeued and are of one priority.
    pub fn note_delays(&self, first: Seq, last: Seq, delays: &mut Vec<DelayRange>) {
        if let Some(delayed) = self.backlog_with(first).and_then(|backlog| backlog.delays.as_ref()) {
            delays.extend(delayed.within(first, last));
        }
    }

    /// Restores delayed retries, given in ascending order, as far as the current settings allow. Must be called before
    /// any message is taken.
    ///
    /// With message groups, all become ready: the group of a requeued message is unknown, and this preserves the order.
    pub fn restore_delays(&mut self, delays: &[DelayRange], now_ms: u64) {
        let longest_ms = self.settings().delayed_retry.longest_ms().filter(|_| self.common.groups.is_none());
        let Some(times) = longest_ms.map(|longest_ms| (now_ms, due_ms(now_ms, longest_ms))) else { return };
        for of_one in delays.chunk_by(|a, b| backlog_of(a.first) == backlog_of(b.first)) {
            let backlog = backlog_of(of_one[0].first);
            self.in_backlog(backlog, |backlog, common| backlog.restore_delays(of_one, times, common));
        }
    }
}

impl<L: Copy> Backlog<L> {
    /// Returns whether a message is delayed.
    pub(crate) fn has_delays(&self) -> bool {
        self.delays.is_some() || self.timed.as_ref().is_some_and(|timed| !timed.times.is_empty())
    }

    /// Returns the time when a delayed message is ready again.
    #[inline]
    pub(crate) fn delays_due_ms(&self) -> u64 {
        let retries_ms = self.delays.as_ref().and_then(|delays| delays.next_due_ms());
        let timed_ms = self.timed.as_ref().map_or(NEVER_MS, |timed| timed.times.next_ms());
        retries_ms.unwrap_or(NEVER_MS).min(timed_ms)
    }

    /// Returns the bytes of memory taken by the state of delayed messages.
    pub(crate) fn delays_bytes(&self) -> usize {
        let timed = self.timed.as_ref().map_or(0, |timed| timed.memory_bytes());
        timed + self.delays.as_ref().map_or(0, |delays| delays.memory_bytes())
    }

    pub(crate) fn restore_delays(
        &mut self,
        delays: &[DelayRange],
        (now_ms, latest_ms): (u64, u64),
        common: &mut Common<L>,
    ) {
        delays.iter().for_each(|range| self.pass_through(range.first, range.last));
        // Those that are due may have been delivered again.
        for range in delays.iter().filter(|range| range.due_ms > now_ms) {
            // The clock may have been set back, or the settings have changed.
            let due_ms = range.due_ms.min(latest_ms);
            let there: Vec<_> = self.returned.within(range.first, range.last).collect();
            for (first, last) in there {
                self.returned.take_within(first, last);
                self.delay(DelayRange { first, last, due_ms }, common);
            }
        }
    }

    /// Moves the cursor on to `end`, as if all before it had been delivered and returned, but for messages that wait
    /// for their delivery time. The last ones may not be in the open tail.
    pub(crate) fn pass_to(&mut self, end: Seq) {
        let Some(last) = end.checked_sub(1) else { return };
        for (first, last) in self.chunks.live_within(self.cursor, last) {
            self.not_ahead(first, last)
                .into_iter()
                .for_each(|(first, last)| self.returned.insert(first, last));
        }
        if let Some(timed) = &mut self.timed {
            let waiting: Vec<_> = timed.times.runs(self.cursor, last).collect();
            for (first, last) in waiting {
                self.returned.take_within(first, last);
                timed.note_unseen(first, last);
            }
        }
        self.move_cursor(self.cursor.max(end.min(self.next_seq)));
    }

    /// Returns the delayed messages among `first..=last`: those that came back in order, then those with a delivery
    /// time.
    pub(crate) fn delayed_within(&self, first: Seq, last: Seq) -> impl Iterator<Item = (Seq, Seq)> + '_ {
        let returned = self.delays.iter().flat_map(move |delays| delays.within(first, last));
        let timed = self.timed.iter().flat_map(move |timed| timed.times.runs(first, last));
        returned.map(|range| (range.first, range.last)).chain(timed)
    }

    /// Delays messages that were counted as ready.
    pub(crate) fn delay(&mut self, range: DelayRange, common: &mut Common<L>) {
        let amount = self.amount(range.first, range.last);
        self.counts.ready -= amount;
        self.counts.delayed += amount;
        if let Some(groups) = &mut common.groups {
            groups.delay(range.first, range.last);
        }
        self.delays.get_or_insert_default().insert(range);
    }

    /// Cancels the delays in `first..=last` without making the messages ready. Returns their count and size.
    pub(crate) fn take_delayed(&mut self, first: Seq, last: Seq) -> Amount {
        let mut cancelled = Amount::default();
        if self.delays.is_none() && self.timed.is_none() {
            return cancelled;
        }
        self.forget_unseen(first, last);
        let returned = self.delays.iter_mut().flat_map(|delays| delays.take_within(first, last));
        let mut taken: Vec<(Seq, Seq)> = returned.map(|range| (range.first, range.last)).collect();
        if let Some(timed) = &mut self.timed {
            timed.times.take_within(first, last, &mut taken);
        }
        for (first, last) in taken {
            cancelled += self.amount(first, last);
        }
        self.counts.delayed -= cancelled;
        self.forget_no_delays();
        self.forget_no_times();
        cancelled
    }

    /// Makes a bounded number of due retries ready. Returns whether there were any.
    pub(crate) fn end_delays(&mut self, now_ms: u64, common: &mut Common<L>) -> bool {
        let mut any = false;
        for _ in 0..ENTRIES_AT_ONCE {
            let due = self.delays.as_mut().and_then(|delays| delays.pop_due(now_ms));
            let Some(DelayRange { first, last, .. }) = due else { break };
            self.end_delay(first, last, common);
            any = true;
        }
        self.forget_no_delays();
        any
    }

    /// Makes retries ready that were taken out of the delayed ones.
    pub(crate) fn end_delay(&mut self, first: Seq, last: Seq, common: &mut Common<L>) {
        self.note_ready(first, last);
        self.returned.insert(first, last);
        self.offer_again(first, last, common);
        if let Some(groups) = &mut common.groups {
            groups.end_delay(first, last);
        }
    }

    /// Counts messages as ready that were delayed.
    pub(crate) fn note_ready(&mut self, first: Seq, last: Seq) {
        let amount = self.amount(first, last);
        self.counts.delayed -= amount;
        self.counts.ready += amount;
    }

    /// Ends all delays of returned messages where the settings have none, unless consumers have asked for some.
    pub(crate) fn review_delays(&mut self, common: &mut Common<L>) {
        if common.settings.delayed_retry.is_on()
            || common.amendments.iter().any(|all| all.delays().next().is_some())
        {
            return;
        }
        while self.end_delays(NEVER_MS, common) {
            common.freed = true;
        }
    }

    /// Frees the memory when no message is delayed.
    pub(crate) fn forget_no_delays(&mut self) {
        self.delays.take_if(|delays| delays.is_empty());
    }
}
