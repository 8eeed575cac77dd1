//! Requeues messages that were delivered and not settled: they are ready again, now or later, or removed.
//!
//! A queue with a delivery limit counts, for each requeued message, how often it was delivered and how many of these
//! deliveries failed. With a limit of n a message is delivered n + 1 times and removed when the last one fails. Other
//! queues count only the failures, for the `delivery-count` of AMQP 1.0.
//!
//! Consumers also see the failures from the queues that a dead letter comes from. These do not count against the limit:
//! a message that has reached the limit of one queue would be lost by the first failure in the next.

use posthouse_model::ids::{Seq, backlog_of};
use posthouse_model::message::headers::amendment::Amendment;
use posthouse_model::queue_record::attempts::{AttemptRange, Attempts, Return};
use posthouse_model::queue_record::delays::DelayRange;

use crate::backlog::Backlog;
use crate::backlog::common::Common;
use crate::delivery::retries::{Requeue, due_ms};
use crate::queue::Queue;
use crate::removal::removed::Reason;

impl<L: Copy, W: Clone> Queue<L, W> {
    /// Requeues `first..=last`, which were delivered and not settled and are of one priority; they keep their places.
    /// Those that were in a chunk that is lost stay lost. Where it counts against the delivery limit, some may be
    /// removed; where retries are delayed, they are ready later.
    pub fn requeue(&mut self, first: Seq, last: Seq, requeue: Requeue, wakes: &mut Vec<W>) {
        if self.is_following() {
            return;
        }
        if requeue.why == Return::Unseen {
            return self.put_back(first, last, false, wakes);
        }
        self.in_backlog(backlog_of(first), |backlog, common| {
            backlog.requeue(first, last, Some(requeue), common)
        });
        self.consumers.note_back(first, last);
        self.wake(wakes);
        self.enforce_limits();
    }

    /// Undoes the delivery of `first..=last`, which no client has seen: it is no attempt, and they are `redelivered`
    /// only if they were so before.
    pub fn put_back(&mut self, first: Seq, last: Seq, redelivered: bool, wakes: &mut Vec<W>) {
        if self.is_following() {
            return;
        }
        self.in_backlog(backlog_of(first), |backlog, common| {
            backlog.requeue(first, last, None, common);
            for (first, last) in backlog.returned.within(first, last).filter(|_| !redelivered) {
                backlog.timed.get_or_insert_default().note_unseen(first, last);
            }
        });
        self.consumers.note_back(first, last);
        self.wake(wakes);
        self.enforce_limits();
    }

    /// Appends to `attempts` the delivery attempts of `first..=last`, which are of one priority.
    pub fn note_attempts(&self, first: Seq, last: Seq, attempts: &mut Vec<AttemptRange>) {
        if let Some(backlog) = self.backlog_with(first) {
            attempts.extend(backlog.attempts.within(first, last));
        }
    }

    /// Takes the attempts that messages had when they were delivered, and appends to `uncounted` the messages for which
    /// no attempt was counted since. Counts that were lost with an earlier leader are restored.
    pub fn find_uncounted(&mut self, delivered: AttemptRange, uncounted: &mut Vec<(Seq, Seq)>) {
        if self.is_following() || self.backlog_with(delivered.first).is_none() {
            return;
        }
        self.in_backlog(backlog_of(delivered.first), |backlog, _| {
            if delivered.attempts.are_reported() {
                backlog.restore_attempts(delivered);
            }
            for (mut first, end) in backlog.present(delivered.first, delivered.last) {
                while first <= end {
                    let (now, last) = backlog.attempts.run_at(first, end);
                    if now.failed <= delivered.attempts.failed && now.acquired <= delivered.attempts.acquired
                    {
                        uncounted.push((first, last));
                    }
                    first = last + 1;
                }
            }
        });
    }

    /// Restores delivery attempts after a restart. Skips removed messages.
    pub fn restore_attempts(&mut self, attempts: impl IntoIterator<Item = AttemptRange>) {
        for range in attempts {
            self.in_backlog(backlog_of(range.first), |backlog, _| backlog.restore_attempts(range));
        }
    }

    /// Returns the numbers of the batches that are proposed and have not entered yet, ascending.
    pub fn proposed_batches(&self) -> Vec<(Seq, Seq)> {
        self.common.proposals.iter().flat_map(|proposals| proposals.batches()).collect()
    }

    /// Records the failures that `first..=last`, a batch that has just entered or is proposed, had in other queues.
    pub fn inherit_failures(&mut self, first: Seq, last: Seq, failures: u32) {
        let attempts = Attempts { failed: failures, acquired: 0 };
        match self.common.proposals.as_mut().and_then(|proposals| proposals.entering_at(first)) {
            Some(batch) => batch.failures = failures,
            None => self.restore_attempts([AttemptRange { first, last, attempts }]),
        }
    }
}

/// Returns whether a message has failed in this queue more often than its delivery limit allows.
fn exceeds(attempts: Attempts, limit: u64) -> bool {
    // The lower one is how often it failed in this queue: see `AttemptMap::add`.
    u64::from(attempts.failed.min(attempts.acquired)) > limit
}

impl<L: Copy> Backlog<L> {
    /// Dead-letters the ready messages that are beyond the delivery limit. A new leader finds such messages if the
    /// former one has counted their last failure, but has not moved them any more.
    pub(crate) fn dead_letter_spent(&mut self, common: &mut Common<L>) {
        let settings = &common.settings;
        let applies = settings.dead_letter_exchange.is_some() && !settings.leaves_limit_to_clients;
        let Some(limit) = settings.delivery_limit().filter(|_| applies) else { return };
        let spent: Vec<_> = self.attempts.iter().filter(|range| exceeds(range.attempts, limit)).collect();
        let mut claimed = Vec::new();
        for range in spent {
            self.mark_delivered(range.first, range.last, &mut claimed, common);
        }
        for (first, last) in claimed {
            self.counts.unacked -= self.discard(first, last, Reason::DeliveryLimit, common);
        }
    }

    /// As [`Queue::requeue`]; without `requeue` no attempt is counted.
    fn requeue(&mut self, first: Seq, last: Seq, requeue: Option<Requeue>, common: &mut Common<L>) {
        let mut spent = Vec::new();
        let mut index = self.chunks.index_at_or_after(first);
        while let Some(held) = self.chunks.get(index).filter(|held| held.first_seq <= last) {
            let (from, to) = (first.max(held.first_seq), last.min(held.end_seq() - 1));
            self.counts.unacked -= to - from + 1;
            self.counts.ready += self.amount(from, to);
            match common.settings.delivery_limit().zip(requeue) {
                None => {
                    if requeue.is_some_and(|it| matches!(it.why, Return::Failed | Return::Retried)) {
                        self.attempts.add(from, to, true);
                    }
                    self.make_ready(from, to, common);
                }
                Some((limit, requeue)) => self.count_attempt((from, to), requeue, limit, &mut spent, common),
            }
            self.note_returned(index, from, to, common.settings.message_ttl_ms);
            index += 1;
        }
        for (first, last) in spent {
            self.counts.ready -= self.amount(first, last);
            self.discard(first, last, Reason::DeliveryLimit, common);
        }
    }

    /// Counts a return of `first..=last`, which are counted as ready. Those over the limit are appended to `spent`; the
    /// others are ready, at once or after a delay.
    fn count_attempt(
        &mut self,
        (first, last): (Seq, Seq),
        requeue: Requeue,
        limit: u64,
        spent: &mut Vec<(Seq, Seq)>,
        common: &mut Common<L>,
    ) {
        let failed = common.settings.counts_as_failure(requeue.why);
        let is_spared = requeue.why == Return::Retried && common.settings.leaves_limit_to_clients;
        self.attempts.add(first, last, failed);
        let mut next = first;
        while next <= last {
            let (amendment, end) = common.amendment_at(next, last);
            let asked_ms =
                amendment.and_then(Amendment::delivery_time).filter(|at_ms| *at_ms > requeue.now_ms);
            let (attempts, end) = self.attempts.run_at(next, end);
            // The delay grows with each `basic.nack`, also where that is no failure.
            let has_uncounted =
                requeue.why != Return::Released && !common.settings.counts_as_failure(Return::Nacked);
            let tries = if has_uncounted { attempts.acquired } else { 0 };
            let for_delay = Attempts { failed: attempts.failed.max(tries), ..attempts };
            if failed && !is_spared && exceeds(attempts, limit) {
                spent.push((next, end));
            } else if let Some(due_ms) = asked_ms {
                self.delay(DelayRange { first: next, last: end, due_ms }, common);
            } else if let Some(delay_ms) = common.settings.delayed_retry.delay_ms(requeue.why, for_delay) {
                let due_ms = due_ms(requeue.now_ms, delay_ms);
                self.delay(DelayRange { first: next, last: end, due_ms }, common);
            } else {
                self.make_ready(next, end, common);
            }
            next = end + 1;
        }
    }

    /// Makes `first..=last` available for redelivery; they are already counted as ready.
    fn make_ready(&mut self, first: Seq, last: Seq, common: &mut Common<L>) {
        self.returned.insert(first, last);
        self.offer_again(first, last, common);
        if let Some(groups) = &mut common.groups {
            groups.requeue(first, last);
        }
    }

    /// Raises the attempts of the messages in a range, skipping those that were removed since.
    fn restore_attempts(&mut self, range: AttemptRange) {
        for (first, last) in self.present(range.first, range.last) {
            self.attempts.raise(AttemptRange { first, last, ..range });
        }
    }
}
