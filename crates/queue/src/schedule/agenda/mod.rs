//! The next step for scheduled messages, and when it is due.
//!
//! The agenda tracks when each slot must be read, and each message of the slots that were read. It returns one step at
//! a time to the owner of the messages: hand some over, read a slot, or wait.
//!
//! Nothing is handed over while an earlier slot is still unread. So messages move in the order of their due times, and
//! for equal times in the order of the ids they got on arrival.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use posthouse_model::ids::{QueueId, Seq, backlog_of, first_of_backlog};

use super::stalled::Lines;
use super::wheel::{Place, lead_ms, on_wheel_of, place, width_ms};
use crate::chunks::times::NEVER_MS;
use crate::queue::lookup::Extent;
use crate::removal::moves::stalled::StallReason;

/// Maximum messages of a slot that are tracked individually; a larger slot is split.
const NOTED_MAX: u64 = 128 << 10;

/// The same limit in bytes of records.
const NOTED_BYTES_MAX: usize = 32 << 20;

/// A message that waits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Waiting {
    /// When it is due, in milliseconds since the Unix epoch.
    pub due_ms: u64,
    /// Its identity, however often it moves; a message that came later has a greater one.
    pub id: u64,
    /// Its number in the queue.
    pub seq: Seq,
}

/// The next step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Hand these over, in this order.
    HandOver(Vec<Waiting>),
    /// Retry the messages blocked by this queue, as far as it has capacity: [`Agenda::take_line`].
    GoOn(QueueId),
    /// Read a part of a slot: [`Agenda::begin`].
    Read(u8),
    /// Nothing, until then (milliseconds since the Unix epoch; [`NEVER_MS`] when nothing waits).
    Wait(u64),
}

/// A slot being read, from one [`Agenda::begin`] to the [`Agenda::end`] after it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Pass {
    slot: u8,
    start_ms: u64,
    /// The number of the first message to look at.
    pub from: Seq,
    takes_apart: bool,
}

/// The fate of a message that was read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fate {
    /// It is tracked, and handed over when it is due.
    Noted,
    /// It is to be moved there.
    Moves(Place),
}

/// The next step for scheduled messages, and when it is due.
#[derive(Debug)]
pub struct Agenda {
    /// When each slot begins, if it has messages that were not read; [`NEVER_MS`] otherwise.
    starts: Box<[u64; 256]>,
    /// The messages of each slot below these numbers were read.
    read_below: Box<[Seq; 256]>,
    noted: BinaryHeap<Reverse<Waiting>>,
    lines: Lines,
    /// Whether the last step retried a line, so that other steps are next.
    line_was_last: bool,
    bounds: Extent,
}

impl Default for Agenda {
    fn default() -> Self {
        Self::with(Extent { messages: NOTED_MAX, bytes: NOTED_BYTES_MAX })
    }
}

impl Agenda {
    pub(super) fn with(bounds: Extent) -> Self {
        Self {
            starts: Box::new([NEVER_MS; 256]),
            read_below: Box::new(std::array::from_fn(|slot| first_of_backlog(slot as u8))),
            noted: BinaryHeap::new(),
            lines: Lines::default(),
            line_was_last: false,
            bounds,
        }
    }

    /// Records that a slot has received messages.
    pub fn arrived(&mut self, place: Place) {
        let start = &mut self.starts[usize::from(place.slot)];
        *start = place.start_ms.min(*start);
    }

    /// Records that recovery found messages in a slot, none of which is due before `first_ms`.
    pub fn found(&mut self, slot: u8, first_ms: u64) {
        self.arrived(on_wheel_of(slot, first_ms));
    }

    /// Returns the latest time for the next step, in milliseconds since the Unix epoch.
    pub fn next_ms(&self) -> u64 {
        let read_ms = self.first_to_read().0;
        self.noted.peek().map_or(read_ms, |Reverse(first)| read_ms.min(first.due_ms))
    }

    /// Returns the number of individually tracked messages, including stalled ones.
    pub fn noted(&self) -> usize {
        self.noted.len() + self.lines.messages()
    }

    /// Returns the next step, which hands over at most `most` messages. Retries of stalled messages alternate with due
    /// messages.
    pub fn step(&mut self, now_ms: u64, most: usize) -> Step {
        if !std::mem::replace(&mut self.line_was_last, false)
            && let Some(queue) = self.lines.next_with_capacity()
        {
            self.line_was_last = true;
            return Step::GoOn(queue);
        }
        match (self.step_of_time(now_ms, most), self.lines.next_with_capacity()) {
            (Step::Wait(_), Some(queue)) => Step::GoOn(queue),
            (step, Some(queue)) => {
                self.lines.has_capacity(queue);
                step
            }
            (step, None) => step,
        }
    }

    fn step_of_time(&mut self, now_ms: u64, most: usize) -> Step {
        let (barrier_ms, slot) = self.first_unread();
        // If one millisecond has more messages than can be tracked at once, they are handed over as they are read.
        let is_full = width_ms(slot) == 1 && self.noted.len() as u64 >= self.bounds.messages;
        let mut due = Vec::new();
        while due.len() < most
            && let Some(&Reverse(first)) = self.noted.peek()
            && first.due_ms <= now_ms
            && (first.due_ms < barrier_ms || (first.due_ms == barrier_ms && is_full))
        {
            self.noted.pop();
            due.push(first);
        }
        if !due.is_empty() {
            return Step::HandOver(due);
        }
        if self.read_at_ms(slot) <= now_ms {
            return Step::Read(slot);
        }
        match self.first_to_read() {
            (read_ms, slot) if read_ms <= now_ms => Step::Read(slot),
            _ => Step::Wait(self.next_ms()),
        }
    }

    /// Reschedules a message that could not be handed over, for its new due time.
    pub fn again(&mut self, waiting: Waiting) {
        self.noted.push(Reverse(waiting));
    }

    /// Stalls a due message, which was routed with the routes of `epoch`.
    pub fn stand(&mut self, waiting: Waiting, obstacle: StallReason, epoch: u64, now_ms: u64) {
        self.lines.stand(waiting, obstacle, epoch, now_ms);
    }

    /// Returns the target queues with stalled messages, in order. Later messages for them must join the line, or they
    /// would overtake.
    pub fn blocking_queues(&self) -> impl Iterator<Item = QueueId> + '_ {
        self.lines.queues()
    }

    /// Records that a queue has capacity or was deleted. Returns whether that enables a retry.
    pub fn has_capacity(&mut self, queue: QueueId) -> bool {
        self.lines.has_capacity(queue)
    }

    /// Takes the first messages of a line, at most so many.
    pub fn take_line(&mut self, queue: QueueId, most: usize) -> Vec<Waiting> {
        self.lines.take(queue, most)
    }

    /// Puts messages that were taken from the line back at its head, in this order.
    pub fn stand_first(&mut self, queue: QueueId, messages: &[Waiting]) {
        self.lines.stand_first(queue, messages);
    }

    /// Reschedules all stalled messages in due order, if routes have changed and the minimum interval has passed.
    pub fn review_lines(&mut self, epoch: u64, now_ms: u64) {
        self.noted.extend(self.lines.take_for_review(epoch, now_ms).into_iter().map(Reverse));
    }

    /// Returns the limits up to which a slot's messages are tracked individually.
    pub fn bounds(&self) -> Extent {
        self.bounds
    }

    /// Begins to read a slot. `unread` is its unread part, which need not be counted beyond [`Self::bounds`].
    pub fn begin(&mut self, slot: u8, unread: Extent) -> Pass {
        let start_ms = std::mem::replace(&mut self.starts[usize::from(slot)], NEVER_MS);
        let takes_apart = width_ms(slot) > 1 && !unread.is_within(self.bounds);
        Pass { slot, start_ms, from: self.read_below(slot), takes_apart }
    }

    /// Returns the number below which a slot's messages were read.
    pub fn read_below(&self, slot: u8) -> Seq {
        self.read_below[usize::from(slot)]
    }

    /// Takes note of a message that was read.
    pub fn read(&mut self, pass: &Pass, waiting: Waiting) -> Fate {
        debug_assert_eq!(pass.slot, backlog_of(waiting.seq));
        let due_ms = waiting.due_ms;
        // It belongs to a later revolution of the wheel if the clock was changed, or the broker was paused. Its place
        // as seen from now could be this slot again, whose pass would then never end.
        let is_later = due_ms >= pass.start_ms.saturating_add(width_ms(pass.slot));
        if is_later || pass.takes_apart && due_ms >= pass.start_ms {
            Fate::Moves(place(pass.start_ms, due_ms))
        } else {
            self.noted.push(Reverse(waiting));
            Fate::Noted
        }
    }

    /// Ends a part of a pass, in which messages below `next` were read; `more` when there are others in the slot that
    /// were there at its beginning.
    pub fn end(&mut self, pass: &Pass, next: Seq, more: bool) {
        let below = &mut self.read_below[usize::from(pass.slot)];
        *below = next.max(*below);
        if more {
            self.arrived(Place { slot: pass.slot, start_ms: pass.start_ms });
        }
    }

    /// Returns the time when a slot is to be read.
    fn read_at_ms(&self, slot: u8) -> u64 {
        match self.starts[usize::from(slot)] {
            NEVER_MS => NEVER_MS,
            start_ms => start_ms.saturating_sub(lead_ms(slot)),
        }
    }

    /// Returns the slot to be read first, and when.
    fn first_to_read(&self) -> (u64, u8) {
        let all = (0..=u8::MAX).map(|slot| (self.read_at_ms(slot), slot));
        all.min().unwrap_or((NEVER_MS, 0))
    }

    /// Returns the start time and the number of the first unread slot. Among those that begin together
    /// the widest is read first: it may be taken apart into the others.
    fn first_unread(&self) -> (u64, u8) {
        let all = (0..=u8::MAX).rev().map(|slot| (self.starts[usize::from(slot)], slot));
        all.min_by_key(|&(start_ms, _)| start_ms).unwrap_or((NEVER_MS, 0))
    }
}

#[cfg(test)]
mod tests;
