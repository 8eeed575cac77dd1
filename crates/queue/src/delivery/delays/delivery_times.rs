//! Messages with a [delivery time](posthouse_model::message::headers::delivery_time): delayed from their arrival on.
//!
//! Such a message keeps its position and is treated like a delayed retry ([delays](crate::delivery::delays)). The
//! cursor skips it. When due, it becomes ready: in place if the cursor has not reached it, otherwise among the requeued
//! messages, which are delivered first.
//!
//! The time is in the header, so the log needs no record of it. Checkpoints have the times of messages in segments.

use posthouse_model::ids::{Seq, backlog_of};
use posthouse_model::message::chunk::Records;
use posthouse_model::message::headers::delivery_time;
use posthouse_model::queue_record::delays::DelayRange;

use crate::backlog::Backlog;
use crate::backlog::common::Common;
use crate::backlog::counts::Amount;
use crate::chunks::Held;
use crate::delivery::delays::timed::Next;
use crate::queue::Queue;

/// Blocks of times whose due messages become ready in one go.
const BLOCKS_AT_ONCE: usize = 16;

impl<L: Copy, W: Clone> Queue<L, W> {
    /// Restores the delays of messages whose delivery time is still ahead, given in ascending order. Must be called
    /// before any message is taken.
    pub fn restore_times(&mut self, times: &[DelayRange], now_ms: u64) {
        for of_one in times.chunk_by(|a, b| backlog_of(a.first) == backlog_of(b.first)) {
            self.in_backlog(backlog_of(of_one[0].first), |backlog, _| {
                let still = of_one.iter().filter(|range| range.due_ms > now_ms);
                still.for_each(|&range| backlog.restore_time(range));
            });
        }
    }
}

impl<L: Copy> Backlog<L> {
    /// Returns the messages that wait for their delivery time, in order.
    pub fn timed(&self) -> impl Iterator<Item = DelayRange> + '_ {
        self.timed.iter().flat_map(|timed| timed.times.ranges(0, Seq::MAX))
    }

    /// Delays the messages in `records` that have a delivery time. They are the newest messages, and were just counted
    /// as ready.
    #[cold]
    pub(crate) fn delay_until_delivery_time(&mut self, records: &[u8], count: u32) {
        let timed = self.timed.get_or_insert_default();
        for (seq, record) in (self.next_seq - Seq::from(count)..).zip(Records::new(records)) {
            let Some(due_ms) = delivery_time::of_record(&record) else { continue };
            timed.times.push(seq, due_ms);
            let bytes = if self.chunks.wants_bodies() { record.body().len() as u64 } else { 0 };
            self.counts.ready -= Amount { messages: 1, bytes };
            self.counts.delayed += Amount { messages: 1, bytes };
        }
        // Message groups must notice when the cursor passes messages that were taken ahead.
        if !self.has_ahead(self.cursor, self.cursor) {
            self.pass_delayed(self.cursor);
        }
        self.forget_no_times();
    }

    /// Moves the cursor past delayed messages if `next`, the first message from the cursor on, is delayed; likewise
    /// past messages that were taken ahead.
    pub(crate) fn pass_delayed(&mut self, next: Seq) -> bool {
        let Some(timed) = self.timed.as_deref_mut() else { return false };
        let ahead = timed.ahead.within(next, Seq::MAX).next();
        if let Some((_, last)) = ahead.filter(|run| run.0 == next) {
            self.move_cursor(last + 1);
            return true;
        }
        let Some(last) = timed.end_of_delayed(next) else { return false };
        timed.note_unseen(next, last);
        self.move_cursor(last + 1);
        true
    }

    /// Does the same for a chunk's first message from the cursor on.
    #[inline]
    pub(crate) fn pass_delayed_in(&mut self, index: usize) -> bool {
        if self.timed.is_none() {
            return false;
        }
        let Some(held) = self.chunks.get(index) else { return false };
        let next = held.next_live(self.cursor.saturating_sub(held.first_seq) as u32);
        let first_seq = held.first_seq;
        next.is_some_and(|(next, _)| self.pass_delayed(first_seq + Seq::from(next)))
    }

    /// Returns whether the ready messages at the start of `first..=last` count as redelivered, and where that run ends.
    /// `is_repeated` is the caller's own evidence of an earlier delivery.
    pub(crate) fn repeated_run(&self, first: Seq, last: Seq, is_repeated: bool) -> (bool, Seq) {
        match self.timed.as_ref().map(|timed| timed.next(first, last)) {
            None => (is_repeated, last),
            Some(Next::Ready(last, is_unseen)) => (is_repeated && !is_unseen, last),
            // Not reached: the caller has passed over delayed messages.
            Some(Next::Delayed) => (is_repeated, first),
        }
    }

    /// Records that `first..=last` were delivered or removed.
    #[inline]
    pub(crate) fn forget_unseen(&mut self, first: Seq, last: Seq) {
        if let Some(timed) = &mut self.timed {
            timed.forget_unseen(first, last);
            self.forget_no_times();
        }
    }

    /// Returns the first run of a chunk's messages at or after `from` that are neither settled, taken ahead nor delayed
    /// until their delivery time: deltas, inclusive. From the cursor on these are the ready ones.
    pub(crate) fn next_untouched(&self, held: &Held<L>, mut from: u32) -> Option<(u32, u32)> {
        loop {
            let (first, last) = held.next_live(from)?;
            let Some(timed) = &self.timed else { return Some((first, last)) };
            let seq = |delta: u32| held.first_seq + Seq::from(delta);
            match timed.first_skipped(seq(first), seq(last)) {
                None => return Some((first, last)),
                Some((delayed, _)) if delayed > seq(first) => {
                    return Some((first, (delayed - held.first_seq) as u32 - 1));
                }
                Some((_, delayed)) => from = (delayed - held.first_seq) as u32 + 1,
            }
        }
    }

    /// Makes a bounded number of messages ready whose delivery time has come. Returns whether there were any.
    pub(crate) fn end_times(&mut self, now_ms: u64, common: &mut Common<L>) -> bool {
        !self.take_due(now_ms, BLOCKS_AT_ONCE, common).is_empty()
    }

    /// Makes all messages ready whose delivery time came while another replica led, which may have delivered them.
    pub(crate) fn end_times_of_leader(&mut self, now_ms: u64, common: &mut Common<L>) {
        for (first, last) in self.take_due(now_ms, usize::MAX, common) {
            self.forget_unseen(first, last);
        }
    }

    /// Makes the due messages of up to `blocks` blocks ready, and returns them.
    fn take_due(&mut self, now_ms: u64, blocks: usize, common: &mut Common<L>) -> Vec<(Seq, Seq)> {
        let mut runs = Vec::new();
        for _ in 0..blocks {
            let Some(timed) = &mut self.timed else { break };
            if !timed.times.take_due(now_ms, &mut runs) {
                break;
            }
        }
        for &(first, last) in &runs {
            self.close_tail_from(last);
            self.note_ready(first, last);
            self.offer_again(first, last, common);
            if first < self.cursor {
                let last = last.min(self.cursor - 1);
                self.returned.insert(first, last);
                if let Some(groups) = &mut common.groups {
                    groups.enter_unread(first, last);
                }
            }
        }
        self.forget_no_times();
        runs
    }

    fn restore_time(&mut self, range: DelayRange) {
        let there: Vec<_> = self.chunks.live_within(range.first, range.last).collect();
        for (first, last) in there {
            self.returned.take_within(first, last);
            self.forget_ahead(first, last);
            let amount = self.amount(first, last);
            self.counts.ready -= amount;
            self.counts.delayed += amount;
            let timed = self.timed.get_or_insert_default();
            (first..=last).for_each(|seq| timed.times.push(seq, range.due_ms));
            // Before its time it cannot have been delivered.
            timed.note_unseen(first, last);
        }
    }

    /// Closes the open tail if that message is in it.
    pub(crate) fn close_tail_from(&mut self, seq: Seq) {
        if self.tail_first().is_some_and(|first| first <= seq) {
            self.close_tail();
        }
    }

    /// Frees the memory when no message has a delivery time any more.
    pub(crate) fn forget_no_times(&mut self) {
        self.timed.take_if(|timed| timed.is_empty());
    }
}
