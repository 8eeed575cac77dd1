//! A node's end of a lane: published messages that the group's leader has not yet answered.

use std::collections::{BTreeSet, VecDeque};

use posthouse_model::ids::QueueId;
use posthouse_model::message::record::{FLAG_MAYBE_DELIVERED, with_flags};

use super::{
    Answers, BATCH_BYTES, Batch, Epoch, LaneError, Messages, Refused, WINDOW_BATCHES, WINDOW_BYTES, Welcome,
};

/// The answer for one [`Sender::push`]: the messages are in their queues, with the durability that those queues
/// guarantee.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Answer<T> {
    /// The ticket pushed with the messages.
    pub ticket: T,
    /// The refused messages. Positions count from the first message that was pushed with the ticket.
    pub refused: Refused,
    /// The messages with those of their queues that are sealed, if any. They must go to the groups that these move to.
    pub returned: Option<Messages>,
}

/// A node's end of a lane. `T` identifies messages to the caller.
#[derive(Debug)]
pub struct Sender<T> {
    /// The newest epoch announced by a leader.
    epoch: Epoch,
    is_connected: bool,
    /// Batches that have numbers, the oldest first.
    unanswered: VecDeque<Vec<Part<T>>>,
    /// The number of the first of them, or of the next one.
    oldest: u64,
    /// The number of the next one to be sent over this connection.
    next: u64,
    /// Messages that are in no batch yet.
    gathered: VecDeque<Part<T>>,
    /// Total weight of all messages, batched or not.
    bytes: usize,
    pressed: BTreeSet<QueueId>,
}

#[derive(Debug)]
struct Part<T> {
    messages: Messages,
    ticket: T,
}

impl<T> Default for Sender<T> {
    fn default() -> Self {
        Self {
            epoch: Epoch::default(),
            is_connected: false,
            unanswered: VecDeque::new(),
            oldest: 1,
            next: 1,
            gathered: VecDeque::new(),
            bytes: 0,
            pressed: BTreeSet::new(),
        }
    }
}

impl<T> Sender<T> {
    /// An empty lane. It sends nothing before it is welcomed.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds messages behind all others. There is one answer for them, with this ticket.
    pub fn push(&mut self, messages: Messages, ticket: T) {
        self.bytes += messages.weight();
        self.gathered.push_back(Part { messages, ticket });
    }

    /// Whether publishers must be throttled until answers arrive. Messages already received are still pushed.
    pub fn is_full(&self) -> bool {
        self.bytes >= WINDOW_BYTES
    }

    /// Whether a queue is too long, so that its publishers must wait.
    pub fn is_throttling(&self, queue: QueueId) -> bool {
        self.pressed.contains(&queue)
    }

    /// The next batch for the connection that the lane was welcomed on. Call it until there is none, after each push,
    /// welcome and answer, as long as the connection takes more.
    pub fn next_batch(&mut self) -> Option<Batch> {
        if !self.is_connected {
            return None;
        }
        let index = (self.next - self.oldest) as usize;
        if index == self.unanswered.len() {
            let batch = self.gather()?;
            self.unanswered.push_back(batch);
        }
        let parts = self.unanswered[index].iter().map(|part| part.messages.clone()).collect();
        let number = self.next;
        self.next += 1;
        Some(Batch { epoch: self.epoch, number, oldest: self.oldest, parts })
    }

    /// Makes a batch of the oldest messages that are in none, unless too many are unanswered.
    fn gather(&mut self) -> Option<Vec<Part<T>>> {
        if self.unanswered.len() == WINDOW_BATCHES {
            return None;
        }
        let mut bytes = self.gathered.front()?.messages.weight();
        let more = self.gathered.iter().skip(1).take_while(|part| {
            bytes += part.messages.weight();
            bytes <= BATCH_BYTES
        });
        let parts = 1 + more.count();
        Some(self.gathered.drain(..parts).collect())
    }

    /// Handles a welcome from a new or reconnected leader; batches it has not taken are resent. Returns whether the
    /// lane switches to this connection; false for a stale welcome.
    ///
    /// # Errors
    /// The connection cannot be used.
    pub fn welcome(&mut self, welcome: Welcome, answers: &mut Vec<Answer<T>>) -> Result<bool, LaneError> {
        if welcome.epoch <= self.epoch {
            return Ok(false);
        }
        self.check_sent(welcome.taken)?;
        self.epoch = welcome.epoch;
        self.is_connected = true;
        self.pressed.clear();
        self.answer(welcome.answers, answers)?;
        self.next = self.oldest.max(welcome.taken + 1);
        Ok(true)
    }

    /// Handles the leader's answers. Answers from an older connection are ignored.
    ///
    /// # Errors
    /// The connection cannot be used.
    pub fn answer(&mut self, from: Answers, answers: &mut Vec<Answer<T>>) -> Result<(), LaneError> {
        if from.epoch != self.epoch || !self.is_connected {
            return Ok(());
        }
        self.check_sent(from.through)?;
        if from.after >= self.oldest {
            return Err(LaneError::OutOfOrder { expected: self.oldest, got: from.after + 1 });
        }
        while self.oldest <= from.through
            && let Some(batch) = self.unanswered.pop_front()
        {
            let refused = from.refused.iter().find(|(number, _)| *number == self.oldest);
            let sealed = refused.map_or(&[][..], |(_, refused)| &refused.sealed);
            let mut first = 0;
            for Part { messages, ticket } in batch {
                self.bytes -= messages.weight();
                let refused = refused.map(|(_, refused)| refused.within(first, messages.count));
                first += messages.count;
                let queues: Vec<_> =
                    sealed.iter().copied().filter(|id| messages.queues.contains(id)).collect();
                let returned = (!queues.is_empty()).then(|| Messages { queues: queues.into(), ..messages });
                answers.push(Answer { ticket, refused: refused.unwrap_or_default(), returned });
            }
            self.oldest += 1;
        }
        for (queue, is_throttling) in from.pressed {
            if is_throttling {
                self.pressed.insert(queue)
            } else {
                self.pressed.remove(&queue)
            };
        }
        if from.is_last {
            // They were not taken, so they are as good as never sent.
            self.unanswered.drain(..).flatten().rev().for_each(|part| self.gathered.push_front(part));
            self.disconnect();
        }
        Ok(())
    }

    /// Prepares for the welcome of a leader that remembers no batches of earlier terms, because it is not replicated.
    /// It may have their messages all the same, so those are marked as redelivered.
    pub fn mark_forgotten(&mut self, epoch: Epoch) {
        if epoch.term > self.epoch.term {
            for Part { messages, .. } in self.unanswered.iter_mut().flatten() {
                messages.records = with_flags(&messages.records, FLAG_MAYBE_DELIVERED).into();
            }
        }
    }

    /// The messages without an answer and their tickets, the oldest first. Their records must stay as they are.
    pub fn parts_mut(&mut self) -> impl Iterator<Item = (&mut Messages, &mut T)> {
        let parts = self.unanswered.iter_mut().flatten().chain(&mut self.gathered);
        parts.map(|Part { messages, ticket }| (messages, ticket))
    }

    /// Whether some messages are in no batch yet. An answer may have made room for one.
    pub fn has_gathered(&self) -> bool {
        !self.gathered.is_empty()
    }

    /// Whether a leader takes batches.
    pub fn is_connected(&self) -> bool {
        self.is_connected
    }

    /// Handles the loss of the current connection.
    pub fn disconnect(&mut self) {
        self.is_connected = false;
    }

    /// Checks that a batch reported by the leader was actually sent.
    fn check_sent(&self, number: u64) -> Result<(), LaneError> {
        let last = self.oldest + self.unanswered.len() as u64 - 1;
        if number <= last { Ok(()) } else { Err(LaneError::NeverSent { expected: last, got: number }) }
    }
}
