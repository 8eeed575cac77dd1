//! Delivers messages of [groups](crate::delivery::groups): message by message, each to the owner of its group.
//!
//! A consumer first gets its passed-over and requeued messages, then continues from the cursor and passes over those of
//! other owners. Free groups are assigned in turn, so that each consumer has about as many. A consumer that is
//! outranked by higher priorities still gets the messages of its own groups, since no other consumer may.

use std::sync::Arc;

use posthouse_model::ids::{Seq, first_of_backlog};
use posthouse_model::message::chunk::{Chunk, Place};
use posthouse_model::queue_record::attempts::Attempts;

use crate::backlog::Backlog;
use crate::chunks::Settled;
use crate::delivery::consumers::{ConsumerId, Standing};
use crate::delivery::groups::{Groups, Taker, group_of};
use crate::delivery::run::{Limits, Run, TakeEnd};
use crate::delivery::take::Step;
use crate::queue::Queue;

/// A message that is about to be delivered.
struct Found {
    chunk: Arc<Chunk>,
    seq: Seq,
    offset: u32,
    bytes: usize,
}

impl<L: Copy, W: Clone> Queue<L, W> {
    /// As [`Self::take`], where messages may be of groups.
    pub(crate) fn take_of_groups(
        &mut self,
        consumer: ConsumerId,
        limits: Limits,
        settle: bool,
        runs: &mut Vec<Run>,
        wakes: &mut Vec<W>,
    ) -> (TakeEnd, Settled) {
        self.consumers.set(consumer, Standing::Running);
        let sharers = self.consumers.sharers(consumer);
        let own_only = sharers == 0;
        let may = self.consumers.may_take(consumer) && (!own_only || self.waits_for(consumer));
        if !may || self.ready() == 0 {
            self.consumers.set(consumer, Standing::Parked);
            return (TakeEnd::Parked, Settled::default());
        }
        let share = if sharers <= 1 { u32::MAX } else { self.round.next_share(self.open().max(1), sharers) };
        let shared = Limits { messages: limits.messages.min(share), ..limits };
        if let Some(groups) = &mut self.common.groups {
            groups.begin(Taker { consumer: Some(consumer), sharers, own_only, settles: settle });
        }
        let from = runs.len();
        let (end, settled) = self.take_by_priority(shared, settle, runs);
        if !settle {
            self.consumers.note_taken(&runs[from..]);
        }
        let share_is_over = end == TakeEnd::Limit && share < limits.messages;
        if share_is_over || (own_only && runs.len() > from) {
            self.wake(wakes);
        }
        self.wake_others_of_groups(sharers, wakes);
        // No other consumer would wake this one for messages of its own groups.
        if end != TakeEnd::Limit || (share_is_over && !self.waits_for(consumer)) {
            self.consumers.set(consumer, Standing::Parked);
            return (if end == TakeEnd::Limit { TakeEnd::Parked } else { end }, settled);
        }
        (end, settled)
    }

    /// Prepares to take messages without a consumer.
    #[inline]
    pub(crate) fn begin_taking_without_consumer(&mut self, settle: bool) {
        if let Some(groups) = &mut self.common.groups {
            groups.begin(Taker { settles: settle, ..Taker::default() });
        }
    }

    fn waits_for(&self, consumer: ConsumerId) -> bool {
        self.common.groups.as_ref().is_some_and(|groups| groups.waits_for(consumer))
    }
}

impl<L: Copy> Backlog<L> {
    /// Takes or passes over one message.
    pub(crate) fn take_or_pass(&mut self, groups: &mut Groups, batch: &mut Batch<'_>) -> Step {
        let first = first_of_backlog(self.number());
        let last = first + (first_of_backlog(1) - 1);
        let unread = groups.next_unread(first, last);
        if let Some(seq) = unread.filter(|_| !groups.is_window_full()) {
            // Its group must be read first, because it may precede other messages of that group.
            self.take_or_pass_unread(groups, seq, batch)
        } else if let Some(seq) = groups.next_waiting(first, last) {
            self.take_waiting(groups, seq, batch)
        } else if groups.takes_own_only() || unread.is_some() {
            Step::Empty
        } else {
            self.take_or_pass_at_cursor(groups, batch)
        }
    }

    /// Finds a message before the cursor, or returns the step to continue with.
    fn find_passed(&self, groups: &mut Groups, seq: Seq) -> Result<Found, Step> {
        let held = self.chunks.get(self.chunks.index_at_or_after(seq)).ok_or(Step::Empty)?;
        let Some(chunk) = held.page_state.chunk() else {
            groups.want(seq);
            return Err(Step::NeedsPageIn);
        };
        let place = chunk.find((seq - held.first_seq) as u32).ok_or(Step::Empty)?;
        Found::at(chunk, seq, place.offset).ok_or(Step::Empty)
    }

    fn take_waiting(&mut self, groups: &mut Groups, seq: Seq, batch: &mut Batch<'_>) -> Step {
        let found = match self.find_passed(groups, seq) {
            Ok(found) => found,
            Err(step) => return step,
        };
        if !batch.add(&found) {
            return Step::Took;
        }
        self.returned.take_within(seq, seq);
        let is_new = groups.take_waiting(seq);
        self.deliver(found, !is_new, batch);
        Step::Took
    }

    fn take_or_pass_at_cursor(&mut self, groups: &mut Groups, batch: &mut Batch<'_>) -> Step {
        let Some(index) = self.index_at_cursor() else { return Step::Empty };
        let Some(held) = self.chunks.get(index) else { return Step::Empty };
        let end = held.end_seq();
        let chunk_first = held.first_seq;
        if self.is_done_with(held) {
            return self.skip_to(end);
        }
        if self.pass_delayed_in(index) {
            return Step::Took;
        }
        let Some(held) = self.chunks.get(index) else { return Step::Empty };
        let Some(chunk) = held.page_state.chunk() else {
            groups.want(self.cursor.max(chunk_first));
            return Step::NeedsPageIn;
        };
        let Some(place) = self.cursor_place(held, chunk) else { return self.skip_to(end) };
        let seq = chunk_first + Seq::from(place.delta);
        let Some(found) = Found::at(chunk, seq, place.offset) else { return Step::Empty };
        let next = place.offset + found.bytes as u32;
        let next = chunk.record_at(next).map(|record| Place { delta: record.delta(), offset: next });
        match self.take_or_pass_new(groups, found, batch) {
            New::Taken => {}
            New::Passed => self.returned.insert(seq, seq),
            New::Left(step) => return step,
        }
        self.cursor = seq + 1;
        self.cursor_place = next.map(|place| (chunk_first, place));
        Step::Took
    }

    /// Takes or passes over a message that the cursor skipped before its delivery time.
    fn take_or_pass_unread(&mut self, groups: &mut Groups, seq: Seq, batch: &mut Batch<'_>) -> Step {
        let found = match self.find_passed(groups, seq) {
            Ok(found) => found,
            Err(step) => return step,
        };
        match self.take_or_pass_new(groups, found, batch) {
            New::Taken => {
                self.returned.take_within(seq, seq);
            }
            New::Passed => {}
            New::Left(step) => return step,
        }
        groups.was_read(seq);
        Step::Took
    }

    /// Gives an unexamined message to the taker, or leaves it for the owner of its group.
    fn take_or_pass_new(&mut self, groups: &mut Groups, found: Found, batch: &mut Batch<'_>) -> New {
        let record = found.chunk.record_at(found.offset);
        match record.and_then(|record| group_of(&record)) {
            Some(group) if !groups.may_take(group, found.seq) => {
                match groups.pass(found.seq, group, found.bytes) {
                    true => New::Passed,
                    false => New::Left(Step::Empty),
                }
            }
            None if groups.takes_own_only() => {
                groups.set_aside(found.seq);
                New::Passed
            }
            _ if !batch.add(&found) => New::Left(Step::Took),
            group => {
                if let Some(group) = group {
                    groups.take_new(found.seq, group);
                }
                self.deliver(found, false, batch);
                New::Taken
            }
        }
    }

    /// Adds a message to the runs.
    fn deliver(&mut self, found: Found, was_handed_out: bool, batch: &mut Batch<'_>) {
        let Found { chunk, seq, offset, .. } = found;
        let is_repeated = was_handed_out || seq < self.redelivered_below;
        let redelivered = self.repeated_run(seq, seq, is_repeated).0;
        self.forget_unseen(seq, seq);
        let attempts =
            if self.attempts.is_empty() { Attempts::default() } else { self.attempts.run_at(seq, seq).0 };
        match batch.runs[batch.here..].last_mut() {
            Some(run)
                if run.last_seq() + 1 == seq
                    && run.redelivered == redelivered
                    && run.attempts == attempts
                    && Arc::ptr_eq(&run.chunk, &chunk) =>
            {
                run.count += 1;
            }
            _ => batch.runs.push(Run { chunk, first_seq: seq, offset, count: 1, redelivered, attempts }),
        }
    }
}

/// The result for a message that was never examined before.
enum New {
    Taken,
    Passed,
    /// The message stays in place; the step to continue with.
    Left(Step),
}

impl Found {
    fn at(chunk: &Arc<Chunk>, seq: Seq, offset: u32) -> Option<Self> {
        let bytes = chunk.record_at(offset)?.len();
        Some(Self { chunk: chunk.clone(), seq, offset, bytes })
    }
}

/// The messages that are being taken.
pub(crate) struct Batch<'a> {
    /// The remaining limits.
    pub left: &'a mut Limits,
    pub runs: &'a mut Vec<Run>,
    /// Where the runs begin that count as taken before.
    pub from: usize,
    /// Where the runs begin that are taken now.
    pub here: usize,
}

impl Batch<'_> {
    /// Counts a message as taken; false, and nothing is left, when it does not fit. The first one always does.
    fn add(&mut self, found: &Found) -> bool {
        if self.runs.len() > self.from && self.left.bytes < found.bytes {
            self.left.bytes = 0;
            return false;
        }
        self.left.messages -= 1;
        self.left.bytes = self.left.bytes.saturating_sub(found.bytes);
        true
    }
}
