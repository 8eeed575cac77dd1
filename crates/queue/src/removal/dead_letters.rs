//! Moves messages to other queues: dead letters, and messages claimed by operators and by the scheduler.

use posthouse_model::ids::{Lsn, QueueId, Seq, backlog_of};
use posthouse_model::queue_settings::Overflow;

use crate::backlog::Backlog;
use crate::backlog::common::Common;
use crate::backlog::counts::Amount;
use crate::chunks::Settled;
use crate::queue::Queue;
use crate::removal::moves::stalled::{KEPT_BYTES_MIN, KEPT_MIN, Line, StallReason};
use crate::removal::moves::{DeadLetterTarget, MoveBatch, Moved, Run};
use crate::removal::removed::Reason;

/// Publishers are throttled when this many dropped messages wait for their first dead-lettering attempt.
const DROPS_MAX: u64 = 10_000;

impl<L> Common<L> {
    /// As [`Queue::dead_letter_target`].
    fn dead_letter_target(&self) -> Option<DeadLetterTarget> {
        match self.settings.dead_letter_exchange.clone() {
            Some(exchange) => {
                let routing_key = self.settings.dead_letter_routing_key.clone();
                Some(DeadLetterTarget { exchange, routing_key })
            }
            None => self.moves.as_ref()?.target().cloned(),
        }
    }
}

impl<L: Copy> Backlog<L> {
    /// Marks the unsettled messages among `first..=last` as moving to the dead-letter exchange, and returns how many
    /// there are. Their delivery attempts are not forgotten, because the next queue inherits them.
    pub(crate) fn dead_letter(
        &mut self,
        first: Seq,
        last: Seq,
        reason: Reason,
        common: &mut Common<L>,
    ) -> u64 {
        let Some(target) = common.dead_letter_target() else { return 0 };
        common.forget_values(first, last);
        self.forget_ahead(first, last);
        let count = self.chunks.mark_moving(first, last);
        if count == 0 {
            return 0;
        }
        common.moves.get_or_insert_default().add(Run { first, last, reason }, target);
        count
    }

    /// As [`Queue::claim`].
    fn claim(&mut self, first: Seq, last: Seq, claimed: &mut Vec<(Seq, Seq)>, common: &mut Common<L>) {
        self.close_tail();
        let at = claimed.len();
        claimed.extend(self.returned.within(first, last));
        claimed.extend(self.delayed_within(first, last));
        let mut next = first.max(self.cursor);
        while next <= last {
            let Some(held) = self.chunks.get(self.chunks.index_at_or_after(next)) else { break };
            let from = next.saturating_sub(held.first_seq) as u32;
            match self.next_untouched(held, from) {
                Some((run, end)) if held.first_seq + Seq::from(run) <= last => {
                    let end = last.min(held.first_seq + Seq::from(end));
                    claimed.push((held.first_seq + Seq::from(run), end));
                    next = end + 1;
                }
                _ => next = held.end_seq(),
            }
        }
        // Requeued and delayed messages are interleaved.
        claimed[at..].sort_unstable();
        for &(first, last) in &claimed[at..] {
            common.forget_groups(first, last);
            common.forget_values(first, last);
            self.uncount(first, last);
            self.attempts.forget(first, last);
            self.forget_ahead(first, last);
            self.chunks.mark_moving(first, last);
        }
    }

    /// Adds a run to the parcels until nothing is `left`, and returns where the run continues, if it does. Skips the
    /// messages of lost chunks.
    fn take_run(
        &self,
        run: Run,
        left: &mut usize,
        bytes_of: &impl Fn(L) -> usize,
        common: &Common<L>,
        parcels: &mut Vec<MoveBatch<L>>,
    ) -> Option<Seq> {
        for (first, last) in self.chunks.moving().within(run.first, run.last) {
            for held in self.chunks.covering(first, last) {
                let from = first.max(held.first_seq);
                if *left == 0 {
                    return Some(from);
                }
                let to = last.min(held.end_seq() - 1);
                let all = held.page_state.record_bytes(bytes_of) as u64;
                let share = all * (to - from + 1) / u64::from(held.span);
                *left = left.saturating_sub(share as usize + 1);
                let mut next = from;
                while next <= to {
                    let (amendment, end) = common.amendment_at(next, to);
                    let (amendment, (attempts, end)) = (amendment.cloned(), self.attempts.run_at(next, end));
                    let run = Run { first: next, last: end, ..run };
                    let (failures, page_state) = (attempts.failed, held.page_state.clone());
                    parcels.push(MoveBatch {
                        run,
                        failures,
                        amendment,
                        first_seq: held.first_seq,
                        page_state,
                    });
                    next = end + 1;
                }
            }
        }
        None
    }

    /// Settles `first..=last`, which were moving.
    pub(crate) fn settle_moving(&mut self, first: Seq, last: Seq, common: &mut Common<L>) -> Settled {
        self.attempts.forget(first, last);
        common.forget_amendments(first, last);
        match &mut common.proposals {
            Some(proposals) => proposals.remove_moving(&self.chunks, first, last),
            None => self.chunks.settle_moving(first, last, &mut common.released),
        }
    }
}

impl<L: Copy, W: Clone> Queue<L, W> {
    /// Returns the target of dead letters. After the setting was removed, it is still that of earlier dead letters.
    pub fn dead_letter_target(&self) -> Option<DeadLetterTarget> {
        self.common.dead_letter_target()
    }

    /// Claims the ready and delayed messages in `first..=last`, which are of one priority, for a move, and appends them
    /// to `claimed` in ascending order. The caller must report each outcome: [`Self::moved`] or
    /// [`Self::settle_moving`].
    pub fn claim(&mut self, first: Seq, last: Seq, claimed: &mut Vec<(Seq, Seq)>) {
        if self.is_following() {
            return;
        }
        self.in_backlog(backlog_of(first), |backlog, common| backlog.claim(first, last, claimed, common));
    }

    /// Notes that a move which a stop has interrupted may have reached its target. After the next start the messages up
    /// to `last` count as [delivered before](Self::delivered_before_start).
    pub fn maybe_moved(&mut self, last: Seq) {
        self.in_backlog(backlog_of(last), |backlog, _| {
            backlog.redelivered_below = backlog.redelivered_below.max(last + 1);
        });
    }

    /// Returns whether messages wait to be moved that were not tried yet.
    pub fn has_untried_dead_letters(&self) -> bool {
        self.has_in_line(Line::New)
    }

    /// Returns whether messages are dropped by the length limit faster than they are dead-lettered, so that publishers
    /// should be throttled. This is temporary, since every untried message will be tried.
    pub fn has_too_many_drops(&self) -> bool {
        self.common.moves.as_ref().is_some_and(|moves| {
            moves.messages_in(Line::New) > DROPS_MAX && moves.newest_reason() == Some(Reason::MaxLength)
        })
    }

    /// Returns the messages on their way to other queues: neither ready, delayed nor unacknowledged, and not settled
    /// yet.
    pub fn moving(&self) -> u64 {
        let moving: u64 = self.backlogs().map(|backlog| backlog.chunks.moving().count()).sum();
        let removed = self.common.proposals.as_ref().map_or(0, |proposals| proposals.removed().count());
        moving - removed
    }

    /// Returns the bytes of their bodies, as far as they are known.
    pub(crate) fn moving_bytes(&self) -> u64 {
        let moving: u64 = self.backlogs().map(|backlog| backlog.chunks.moving_bytes()).sum();
        let removed = self.common.proposals.iter().flat_map(|proposals| proposals.removed().iter());
        let bytes = |(first, last)| {
            self.backlog_with(first).map_or(0, |backlog| backlog.chunks.body_bytes(first, last))
        };
        moving - removed.map(bytes).sum::<u64>()
    }

    /// Takes messages from the head of a line until their chunks' records exceed `most` bytes, but at least one run if
    /// there is any; `bytes_of` returns a block's size. The caller must report each outcome: [`Self::moved`],
    /// [`Self::stall`] or [`Self::settle_moving`].
    pub fn take_dead_letters(
        &mut self,
        from: Line,
        most: usize,
        bytes_of: impl Fn(L) -> usize,
    ) -> Vec<MoveBatch<L>> {
        let Some(mut moves) = self.common.moves.take() else { return Vec::new() };
        let stalled = moves.stalled.amount();
        let (mut parcels, mut left) = (Vec::new(), most);
        while let Some(run) = moves.pop(from) {
            let backlog = self.backlog_with(run.first);
            let next = backlog
                .and_then(|backlog| backlog.take_run(run, &mut left, &bytes_of, &self.common, &mut parcels));
            if let Some(first) = next {
                let rest = Run { first, ..run };
                moves.push_front(from, rest, self.bytes_of_run(rest));
                break;
            }
        }
        moves.stalled.begin_try(stalled);
        self.common.moves = Some(moves);
        parcels
    }

    /// Notes that `first..=last`, which were taken, are in another queue. [`Self::finish_moves`] settles them when the
    /// log is durable up to `until`; in a replicated queue, [`Self::apply`] does.
    pub fn moved(&mut self, first: Seq, last: Seq, until: Lsn) {
        if self.is_following() {
            return;
        }
        if self.is_replicated() {
            self.settle_moving(first, last);
            return;
        }
        self.common.moves.get_or_insert_default().note_moved(first, last, until, false);
    }

    /// The same, if the record of the move does not remove them from this queue: when they are settled,
    /// [`Self::take_removed`] returns them, to be logged.
    pub fn moved_apart(&mut self, first: Seq, last: Seq, until: Lsn) {
        if self.is_following() {
            return;
        }
        self.common.moves.get_or_insert_default().note_moved(first, last, until, true);
    }

    /// Settles the messages whose move is on disk: the log is durable up to `durable`.
    pub fn finish_moves(&mut self, durable: Lsn) {
        let next = |queue: &mut Self| queue.common.moves.as_mut()?.pop_moved(durable);
        while let Some(Moved { first, last, is_removal_unlogged, .. }) = next(self) {
            let settled = self.settle_moving(first, last);
            if is_removal_unlogged {
                self.common.removed.add(first, last, settled.persistent);
            }
        }
    }

    /// Settles `first..=last`, which were moved or dropped.
    pub fn settle_moving(&mut self, first: Seq, last: Seq) -> Settled {
        if self.is_following() {
            return Settled::default();
        }
        self.in_backlog(backlog_of(first), |backlog, common| backlog.settle_moving(first, last, common))
    }

    /// Returns whether a line has messages.
    pub fn has_in_line(&self, line: Line) -> bool {
        self.common.moves.as_ref().is_some_and(|moves| moves.has(line))
    }

    /// Returns the target queues with stalled messages, in order. Later messages for them must join the line, or they
    /// would overtake.
    pub fn blocking_queues(&self) -> impl Iterator<Item = QueueId> + '_ {
        self.common.moves.iter().flat_map(|moves| moves.stalled.queues())
    }

    /// Returns the number of messages in a line.
    pub fn messages_in_line(&self, line: Line) -> u64 {
        self.common.moves.as_ref().map_or(0, |moves| moves.messages_in(line))
    }

    /// Returns the count and size of the stalled messages.
    pub(crate) fn stalled(&self) -> Amount {
        self.common.moves.as_ref().map_or(Amount::default(), |moves| moves.stalled.amount())
    }

    /// Does the same, including the messages that are being retried.
    pub(crate) fn stalled_or_tried(&self) -> Amount {
        self.common.moves.as_ref().map_or(Amount::default(), |moves| moves.stalled.amount_with_tried())
    }

    /// Stalls `runs`, given in the order in which they were taken from a line; the other messages taken with them were
    /// moved. Runs blocked by the same queue as before return to the head of its line. Runs that exceed the capacity
    /// are appended to `excess`, and the caller must [settle](Self::settle_moving) them.
    pub fn stall(&mut self, from: Line, runs: &[(Run, StallReason)], excess: &mut Vec<(Seq, Seq)>) {
        if self.is_following() {
            return;
        }
        if let Some(moves) = &mut self.common.moves {
            moves.stalled.end_try();
        }
        let is_back = |obstacle: StallReason| from != Line::Apart && obstacle.line() == from;
        for &(run, obstacle) in runs.iter().filter(|&&(_, obstacle)| !is_back(obstacle)) {
            let kept = match obstacle {
                StallReason::NoLeader | StallReason::Unreadable => run.count(),
                StallReason::Full(_) | StallReason::NoPlace => self.capacity_for(run).min(run.count()),
            };
            if kept < run.count() {
                excess.push((run.first + kept, run.last));
            }
            if kept > 0 {
                let run = Run { last: run.first + kept - 1, ..run };
                let bytes = self.bytes_of_run(run);
                self.common.moves.get_or_insert_default().stalled.push_back(obstacle.line(), run, bytes);
            }
        }
        for &(run, _) in runs.iter().rev().filter(|&&(_, obstacle)| is_back(obstacle)) {
            let bytes = self.bytes_of_run(run);
            self.common.moves.get_or_insert_default().push_front(from, run, bytes);
        }
    }

    /// Returns how many messages of a run may be stalled.
    fn capacity_for(&self, run: Run) -> u64 {
        let settings = &self.common.settings;
        let bounded = match settings.overflow {
            Overflow::DropHead => true,
            // Stalled messages count against the limit, so few can follow.
            Overflow::RejectPublish => false,
            // The same, except for refused messages, whose publishers know of the refusal.
            Overflow::RejectPublishDlx => run.reason == Reason::MaxLength,
        };
        if !bounded {
            return u64::MAX;
        }
        let Amount { messages, bytes } = self.stalled();
        let has_bytes = settings.max_length_bytes.is_none_or(|most| bytes < most.max(KEPT_BYTES_MIN));
        let most = settings.max_length.map_or(u64::MAX, |most| most.max(KEPT_MIN));
        if has_bytes { most.saturating_sub(messages) } else { 0 }
    }

    /// Returns the bytes of the bodies of a run's messages, as far as they are known.
    pub(crate) fn bytes_of_run(&self, run: Run) -> u64 {
        self.backlog_with(run.first).map_or(0, |backlog| backlog.chunks.body_bytes(run.first, run.last))
    }
}
