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
use crate::delivery::consumers::{ConsumerId, Consumers, Standing};
use crate::delivery::groups::starting::has_jms_groups;
use crate::delivery::groups::{Groups, Label, Taker};
use crate::delivery::run::{Limits, Run, TakeEnd};
use crate::delivery::take::Step;
use crate::queue::Queue;

/// Stands for every `basic.get` among the groups of JMS, so that a tool can hold all messages of an ordinary queue.
pub(super) const GETTER: ConsumerId = ConsumerId::MAX;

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
        let taker = Taker { consumer: Some(consumer), team: None, sharers, own_only, settles: settle };
        self.begin_taking(taker, |consumers| consumers.peers(consumer));
        let from = runs.len();
        let (mut end, settled) = self.take_by_priority(shared, settle, runs);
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
            end = if end == TakeEnd::Limit { TakeEnd::Parked } else { end };
        }
        // Taking can end a pin, or make room for a search.
        if (self.common.searches.is_some() || !self.settings().message_groups) && self.take_freed() {
            self.wake(wakes);
        }
        (end, settled)
    }

    /// Prepares to take messages for a consumer. `peers` returns those of its team that have credit.
    pub(crate) fn begin_taking(
        &mut self,
        taker: Taker,
        peers: impl FnOnce(&Consumers<W>) -> Vec<ConsumerId>,
    ) {
        self.unpin_inactive();
        if let Some(groups) = &mut self.common.groups {
            groups.begin(taker, || peers(&self.consumers));
        }
    }

    /// Ends the pins of consumers that have lost the queue to a single active one.
    #[inline]
    pub(crate) fn unpin_inactive(&mut self) {
        if let Some(groups) = self.common.groups.as_mut().filter(|_| self.consumers.single.is_some()) {
            groups.unpin_where(|keeper| !self.consumers.may_take(keeper));
        }
    }

    /// Prepares to take messages without a consumer.
    #[inline]
    pub(crate) fn begin_taking_without_consumer(&mut self, settle: bool) {
        if let Some(groups) = &mut self.common.groups {
            let consumer = groups.are_of_jms().then_some(GETTER);
            groups.begin(Taker { consumer, settles: settle, ..Taker::default() }, Vec::new);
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
        // A message that a selector has taken ahead, and returned, must not overtake those from the cursor on.
        let last = self.cursor.checked_sub(1).filter(|&last| last >= first);
        let unread = last.and_then(|last| groups.next_unread(first, last));
        if let Some(seq) = unread.filter(|_| !groups.is_window_full()) {
            // Its group must be read first, because it may precede other messages of that group.
            self.take_or_pass_unread(groups, seq, batch)
        } else if let Some(seq) = last.and_then(|last| groups.next_waiting(first, last)) {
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
        let label = groups.are_of_jms().then(|| found.label(groups)).flatten();
        let claim = groups.entries.get(&seq).map(|entry| entry.group).map(|group| groups.assign(group));
        if claim.is_some_and(|claim| !groups.allows_taker(claim)) || !batch.add(&found) {
            return Step::Took;
        }
        self.returned.take_within(seq, seq);
        let is_new = groups.take_waiting(seq);
        label.into_iter().for_each(|label| groups.note_use(label));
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
        let before = self.cursor;
        if self.pass_delayed_in(index) {
            groups.note_reached(before, self.cursor);
            return Step::Took;
        }
        let Some(held) = self.chunks.get(index) else { return Step::Empty };
        let Some(chunk) = held.page_state.chunk() else {
            groups.want(self.cursor.max(chunk_first));
            return Step::NeedsPageIn;
        };
        if groups.are_of_jms() && !has_jms_groups(chunk) {
            return self.take_at_cursor(batch.left, batch.runs);
        }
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
        match found.label(groups) {
            Some(Label { group, .. }) if !groups.may_take(group, found.seq) => {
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
            label => {
                if let Some(label) = label {
                    groups.take_new(found.seq, label.group);
                    groups.note_use(label);
                }
                // It may have been requeued before the queue met its first group.
                let was_handed_out = label.is_none() && groups.are_of_jms() && found.seq < self.cursor;
                self.deliver(found, was_handed_out, batch);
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
    fn label(&self, groups: &Groups) -> Option<Label> {
        groups.label_of(&self.chunk.record_at(self.offset)?)
    }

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
