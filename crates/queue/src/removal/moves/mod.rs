//! Moving messages: dead letters, and messages that an operator or the scheduler moves to another queue.
//!
//! They are neither ready nor unacknowledged, and not settled yet. The thread that moves them takes dead letters
//! oldest first ([`take_dead_letters`](crate::queue::Queue::take_dead_letters)) and reports the outcome of each: moved,
//! dropped or stalled. A moved message is settled when the log has the move on disk, so that no crash loses it. After a
//! restart, messages that were not moved are ready again.
//!
//! Messages that cannot be moved are [stalled], and do not hold up the others.

pub mod stalled;

use std::collections::VecDeque;

use posthouse_model::ids::{Lsn, Seq};
use posthouse_model::message::headers::amendment::Amendment;
use posthouse_model::name::Name;

use crate::chunks::PageState;
use crate::removal::removed::Reason;
use stalled::{Line, Stalled};

/// Where dead letters go.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DeadLetterTarget {
    /// The exchange.
    pub exchange: Name,
    /// The routing key with which they are published there, if not their own.
    pub routing_key: Option<Name>,
}

/// Consecutive messages that are dead-lettered for one reason.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Run {
    /// The first one's number.
    pub first: Seq,
    /// The last one's number.
    pub last: Seq,
    /// The reason.
    pub reason: Reason,
}

impl Run {
    /// Returns how many numbers it covers.
    pub fn count(self) -> u64 {
        self.last - self.first + 1
    }

    /// Returns whether another one is its continuation.
    pub fn is_before(self, next: Self) -> bool {
        self.last + 1 == next.first && self.reason == next.reason
    }
}

/// Messages to be moved, all of one chunk. Valid for as long as the queue's lock is held; later the chunk may have
/// moved to another segment.
#[derive(Clone, Debug)]
pub struct MoveBatch<L> {
    /// The messages.
    pub run: Run,
    /// How often the delivery of each has failed.
    pub failures: u32,
    /// The headers that consumers have set, if the run is one message that has such.
    pub amendment: Option<Amendment>,
    /// Identifies the chunk within its queue.
    pub first_seq: Seq,
    /// Where its bytes are.
    pub page_state: PageState<L>,
}

/// A queue's moves that are not finished.
#[derive(Clone, Default, Debug)]
pub(crate) struct PendingMoves {
    /// The target of the messages in [`Self::waiting`].
    target: Option<DeadLetterTarget>,
    /// Messages whose move was not tried yet, oldest first.
    waiting: VecDeque<Run>,
    /// How many messages are in [`Self::waiting`].
    waiting_messages: u64,
    /// Messages that could not be moved when it was tried.
    pub(crate) stalled: Stalled,
    /// Messages that are in another queue.
    moved: VecDeque<Moved>,
}

/// Messages that are in another queue, and settled in this one when the move is on disk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moved {
    /// The position up to which the log must be durable before.
    until: Lsn,
    pub(crate) first: Seq,
    pub(crate) last: Seq,
    /// The record of the move does not remove them from this queue.
    pub(crate) is_removal_unlogged: bool,
}

impl PendingMoves {
    /// Returns the bytes of memory it takes, without the messages.
    pub(crate) fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + self.waiting.capacity() * size_of::<Run>()
            + self.moved.capacity() * size_of::<Moved>()
            + self.stalled.memory_bytes()
    }

    /// Returns the target of messages whose move was not tried yet.
    pub(crate) fn target(&self) -> Option<&DeadLetterTarget> {
        self.target.as_ref()
    }

    /// Adds dead letters for a target.
    pub(crate) fn add(&mut self, run: Run, target: DeadLetterTarget) {
        self.target = Some(target);
        self.waiting_messages += run.count();
        match self.waiting.back_mut() {
            Some(last) if last.is_before(run) => last.last = run.last,
            _ => self.waiting.push_back(run),
        }
    }

    /// Returns whether a line has messages.
    pub(crate) fn has(&self, line: Line) -> bool {
        if line == Line::New { !self.waiting.is_empty() } else { self.stalled.has(line) }
    }

    /// Returns the number of messages in a line.
    pub(crate) fn messages_in(&self, line: Line) -> u64 {
        if line == Line::New { self.waiting_messages } else { self.stalled.messages_in(line) }
    }

    /// Returns the reason of the newest message whose move was not tried yet.
    pub(crate) fn newest_reason(&self) -> Option<Reason> {
        self.waiting.back().map(|run| run.reason)
    }

    /// Takes the first run of a line.
    pub(crate) fn pop(&mut self, line: Line) -> Option<Run> {
        let Line::New = line else { return self.stalled.pop(line) };
        let run = self.waiting.pop_front()?;
        self.waiting_messages -= run.count();
        Some(run)
    }

    /// Puts a run that was taken from a line, or what is left of it, back to its head; `bytes` are those of its bodies.
    pub(crate) fn push_front(&mut self, line: Line, run: Run, bytes: u64) {
        let Line::New = line else { return self.stalled.push_front(line, run, bytes) };
        self.waiting_messages += run.count();
        self.waiting.push_front(run);
    }

    /// Notes that `first..=last` are in another queue; the move is on disk when the log is durable up to `until`.
    pub(crate) fn note_moved(&mut self, first: Seq, last: Seq, until: Lsn, is_removal_unlogged: bool) {
        match self.moved.back_mut() {
            Some(run)
                if run.until == until
                    && run.last + 1 == first
                    && run.is_removal_unlogged == is_removal_unlogged =>
            {
                run.last = last;
            }
            _ => self.moved.push_back(Moved { until, first, last, is_removal_unlogged }),
        }
    }

    /// Takes the next messages whose move is on disk.
    pub(crate) fn pop_moved(&mut self, durable: Lsn) -> Option<Moved> {
        self.moved.pop_front_if(|run| run.until <= durable)
    }
}
