//! Takes messages for delivery: of the priority whose turn it is, returned ones first, then on from the cursor.

use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::{Chunk, Place};
use posthouse_model::queue_record::attempts::Attempts;

use crate::backlog::Backlog;
use crate::backlog::common::Common;
use crate::backlog::counts::Amount;
use crate::chunks::{Held, Settled};
use crate::delivery::consumers::{ConsumerId, Standing};
use crate::delivery::groups::starting::has_jms_groups;
use crate::delivery::groups::take_or_pass::Batch;
use crate::delivery::run::{Limits, Run, TakeEnd};
use crate::queue::Queue;

/// How one attempt to extend the taking ended.
pub(crate) enum Step {
    /// Messages were taken; continue.
    Took,
    /// There is no more.
    Empty,
    /// More must be read first.
    NeedsPageIn,
    /// The queue must start to track groups first.
    NeedsGroups,
}

impl<L: Copy, W: Clone> Queue<L, W> {
    /// Takes messages for a consumer, appending to `runs`. With `settle` they are settled at once (a consumer
    /// without acknowledgements), otherwise they are unacknowledged until settled or returned.
    ///
    /// A consumer that shares the queue takes no more than the share that it was dealt, and is then parked;
    /// the consumers to wake are appended to `wakes`.
    pub fn take(
        &mut self,
        consumer: ConsumerId,
        limits: Limits,
        settle: bool,
        runs: &mut Vec<Run>,
        wakes: &mut Vec<W>,
    ) -> (TakeEnd, Settled) {
        if self.is_following() {
            return (TakeEnd::Parked, Settled::default());
        }
        if self.has_selection(consumer) {
            return self.take_selected(consumer, limits, settle, runs, wakes);
        }
        if self.common.groups.is_some() {
            return self.take_of_groups(consumer, limits, settle, runs, wakes);
        }
        let sharers = self.consumers.sharers(consumer);
        let ready = self.ready();
        if sharers == 0 || ready == 0 {
            self.consumers.set_with_credit(
                consumer,
                Standing::Parked,
                if ready == 0 { limits.messages } else { 0 },
            );
            return (TakeEnd::Parked, Settled::default());
        }
        let share = self.consumers.begin_turn(consumer, ready, limits.messages, wakes);
        if share == 0 && limits.messages > 0 {
            self.consumers.set_with_credit(consumer, Standing::Parked, limits.messages);
            return (TakeEnd::Parked, Settled::default());
        }
        let shared = Limits { messages: share, ..limits };
        let from = runs.len();
        let (end, settled) = self.take_by_priority(shared, settle, runs);
        if !settle {
            self.consumers.note_taken(&runs[from..]);
        }
        if end == TakeEnd::Searching {
            self.start_groups();
            return match runs.len() > from {
                true => (TakeEnd::Limit, settled),
                false => self.take_of_groups(consumer, limits, settle, runs, wakes),
            };
        }
        let taken = runs[from..].iter().map(|run| run.count).sum::<u32>();
        let ready = self.ready();
        let is_at_limit = end == TakeEnd::Limit;
        if is_at_limit && self.consumers.end_turn(consumer, taken, limits.messages, ready, wakes) {
            return (end, settled);
        }
        let idle_credit = if is_at_limit || ready == 0 { limits.messages - taken } else { 0 };
        self.consumers.set_with_credit(consumer, Standing::Parked, idle_credit);
        (if is_at_limit { TakeEnd::Parked } else { end }, settled)
    }

    /// Takes messages for no consumer (`basic.get`, drains).
    pub fn take_any(&mut self, limits: Limits, settle: bool, runs: &mut Vec<Run>) -> (TakeEnd, Settled) {
        if self.is_following() {
            return (TakeEnd::Parked, Settled::default());
        }
        self.begin_taking_without_consumer(settle);
        let from = runs.len();
        let (end, settled) = self.take_by_priority(limits, settle, runs);
        if end != TakeEnd::Searching {
            return (end, settled);
        }
        self.start_groups();
        if runs.len() > from { (TakeEnd::Limit, settled) } else { self.take_any(limits, settle, runs) }
    }
}

impl<L: Copy> Backlog<L> {
    /// Takes messages until nothing is `left` to be taken. The runs from `from` on count as taken before. Ends with
    /// [`TakeEnd::Searching`] before the first groups of a queue that does not track any.
    pub(crate) fn take(
        &mut self,
        left: &mut Limits,
        from: usize,
        settle: bool,
        runs: &mut Vec<Run>,
        common: &mut Common<L>,
    ) -> (TakeEnd, Settled) {
        let here = runs.len();
        let end = loop {
            if left.messages == 0 || (left.bytes == 0 && runs.len() > from) {
                break TakeEnd::Limit;
            }
            let step = if let Some(groups) = &mut common.groups {
                self.take_or_pass(groups, &mut Batch { left, runs, from, here })
            } else if self.returned.first().is_none_or(|(first, _)| first > self.cursor) {
                self.take_at_cursor(left, runs)
            } else {
                self.take_returned(left, runs)
            };
            match step {
                Step::Took => {}
                Step::Empty => break TakeEnd::Parked,
                Step::NeedsPageIn => break TakeEnd::NeedsPageIn,
                Step::NeedsGroups => break TakeEnd::Searching,
            }
        };
        (end, self.account(&runs[here..], settle, common))
    }

    /// Counts messages that were ready as delivered, or with `settle` removes them.
    pub(crate) fn account(&mut self, runs: &[Run], settle: bool, common: &mut Common<L>) -> Settled {
        let mut settled = Settled::default();
        for run in runs {
            let messages = u64::from(run.count);
            let bytes = self.chunks.body_bytes(run.first_seq, run.last_seq());
            self.counts.ready -= Amount { messages, bytes };
            if settle {
                settled.add(self.remove(run.first_seq, run.last_seq(), common));
            } else {
                self.counts.unacked += messages;
            }
        }
        settled
    }

    fn take_returned(&mut self, left: &mut Limits, runs: &mut Vec<Run>) -> Step {
        let Some((first, last)) = self.returned.first() else { return Step::Empty };
        let index = self.chunks.index_at_or_after(first);
        let Some(held) = self.chunks.get(index) else { return Step::Empty };
        let Some(chunk) = held.page_state.chunk() else { return Step::NeedsPageIn };
        if has_jms_groups(chunk) {
            return Step::NeedsGroups;
        }
        let Some(place) = chunk.find((first - held.first_seq) as u32) else { return Step::Empty };
        let (attempts, last) = self.attempts.run_at(first, last.min(held.end_seq() - 1));
        let (redelivered, last) = self.repeated_run(first, last, true);
        let most = (last - first + 1) as u32;
        let (count, _) = walk(chunk, held, place, most.min(left.messages), &mut left.bytes);
        left.messages -= count;
        let chunk = chunk.clone();
        runs.push(Run { chunk, first_seq: first, offset: place.offset, count, redelivered, attempts });
        self.returned.drop_first(u64::from(count));
        self.forget_unseen(first, first + Seq::from(count) - 1);
        Step::Took
    }

    pub(crate) fn skip_to(&mut self, seq: Seq) -> Step {
        self.move_cursor(seq);
        Step::Took
    }

    /// Returns the chunk that the cursor is in, or the next one; the tail is closed for it.
    #[inline]
    pub(crate) fn index_at_cursor(&mut self) -> Option<usize> {
        let index = self.chunks.index_at_or_after(self.cursor);
        if index < self.chunks.len() {
            return Some(index);
        }
        if self.tail.is_empty() {
            return None;
        }
        self.close_tail();
        Some(self.chunks.len() - 1)
    }

    /// Returns whether a chunk is known to have nothing left to take from the cursor on. Such a chunk is never paged
    /// in, so a consumer must not wait for it.
    pub(crate) fn is_done_with(&self, held: &Held<L>) -> bool {
        let from = self.cursor.saturating_sub(held.first_seq) as u32;
        held.live == 0 || held.page_state.chunk().is_none() && held.next_live(from).is_none()
    }

    #[inline]
    pub(crate) fn take_at_cursor(&mut self, left: &mut Limits, runs: &mut Vec<Run>) -> Step {
        let Some(index) = self.index_at_cursor() else { return Step::Empty };
        let Some(held) = self.chunks.get(index) else { return Step::Empty };
        if self.is_done_with(held) {
            return self.skip_to(held.end_seq());
        }
        if self.pass_delayed_in(index) {
            return Step::Took;
        }
        let Some(held) = self.chunks.get(index) else { return Step::Empty };
        let Some(chunk) = held.page_state.chunk() else { return Step::NeedsPageIn };
        if has_jms_groups(chunk) {
            return Step::NeedsGroups;
        }
        let Some(place) = self.cursor_place(held, chunk) else { return self.skip_to(held.end_seq()) };
        let first_seq = held.first_seq + Seq::from(place.delta);
        let mut redelivered = first_seq < self.redelivered_below;
        let rest = held.span - place.delta;
        let rest_bytes = chunk.bytes().len() - place.offset as usize;
        let whole = !held.has_holes()
            && chunk.count() == held.span
            && rest <= left.messages
            && rest_bytes <= left.bytes
            && self.attempts.is_empty()
            && self.timed.is_none()
            && (!redelivered || held.end_seq() <= self.redelivered_below);
        let mut attempts = Attempts::default();
        let (count, next) = if whole {
            left.bytes -= rest_bytes;
            (rest, None)
        } else {
            let mut most = rest.min(left.messages);
            if !self.attempts.is_empty() {
                let (same, last) = self.attempts.run_at(first_seq, held.end_seq() - 1);
                attempts = same;
                most = most.min((last - first_seq + 1) as u32);
            }
            if redelivered {
                most = most.min((self.redelivered_below - first_seq).min(Seq::from(u32::MAX)) as u32);
            }
            if let Some(timed) = &self.timed {
                let last = first_seq + Seq::from(most) - 1;
                let last = timed.ahead.within(first_seq, last).next().map_or(last, |(ahead, _)| ahead - 1);
                let (repeated, last) = self.repeated_run(first_seq, last, redelivered);
                (redelivered, most) = (repeated, (last - first_seq + 1) as u32);
            }
            walk(chunk, held, place, most, &mut left.bytes)
        };
        left.messages -= count;
        self.cursor = first_seq + Seq::from(count);
        self.cursor_place = next.map(|place| (held.first_seq, place));
        let chunk = chunk.clone();
        runs.push(Run { chunk, first_seq, offset: place.offset, count, redelivered, attempts });
        self.forget_unseen(first_seq, self.cursor - 1);
        Step::Took
    }

    /// Returns the place of the first message at or after the cursor that is not settled; `None` when the chunk has no
    /// more.
    pub(crate) fn cursor_place(&self, held: &Held<L>, chunk: &Chunk) -> Option<Place> {
        let mut place = match self.cursor_place {
            Some((first_seq, place)) if first_seq == held.first_seq => place,
            _ => {
                let delta = self.cursor.saturating_sub(held.first_seq) as u32;
                chunk.find(delta.max(held.prefix))?
            }
        };
        while held.is_settled(place.delta) {
            let offset = place.offset + chunk.record_at(place.offset)?.len() as u32;
            place = Place { delta: chunk.record_at(offset)?.delta(), offset };
        }
        Some(place)
    }
}

/// Counts consecutive live records from `place` on, at most `most` and about `bytes`; and where the next record
/// is, if the chunk goes on. Counts at least one.
fn walk<L: Copy>(
    chunk: &Chunk,
    held: &Held<L>,
    place: Place,
    most: u32,
    bytes: &mut usize,
) -> (u32, Option<Place>) {
    let holes = held.has_holes();
    let (mut count, mut at) = (0, place);
    loop {
        let Some(record) = chunk.record_at(at.offset) else { return (count, None) };
        let next_in_line = record.delta() == place.delta + count;
        if count > 0 && (count >= most || *bytes < record.len() || !next_in_line) {
            at.delta = record.delta();
            if *bytes < record.len() {
                *bytes = 0;
            }
            return (count, Some(at));
        }
        if count > 0 && holes && held.is_settled(record.delta()) {
            at.delta = record.delta();
            return (count, Some(at));
        }
        count += 1;
        *bytes = bytes.saturating_sub(record.len());
        at.offset += record.len() as u32;
    }
}
