//! Divides the ready messages of a queue among consumers of equal priority, round-robin.
//!
//! Consumers pull, so without a dealer the one whose thread runs first would get the most. A consumer's *share* is only
//! a count: the consumer still takes from the head of the queue, and a whole batch is dealt by one division.
//!
//! Only a consumer that is about to take has a share. When it parks, blocks or runs out of credit, the rest of its
//! share is dealt again, so a stalled client holds up no ready message.

use std::collections::VecDeque;

use crate::delivery::consumers::ConsumerId;
use crate::dense_map::DenseMap;

/// The shares of the consumers that can take messages.
#[derive(Clone, Debug, Default)]
pub(super) struct Dealer {
    /// The keys of `shares`, beginning with the consumer that gets the next message.
    line: VecDeque<ConsumerId>,
    shares: DenseMap<ConsumerId, u64>,
    /// The sum of the shares. It exceeds the ready messages when some were removed in another way, such as a purge.
    dealt: u64,
}

impl Dealer {
    /// Returns a consumer's share, or `None` if the consumer is not in line.
    pub(super) fn share_of(&self, id: ConsumerId) -> Option<u64> {
        self.shares.get(&id).copied()
    }

    /// Returns how many of the `ready` messages are in no share.
    pub(super) fn undealt(&self, ready: u64) -> u64 {
        ready.saturating_sub(self.dealt)
    }

    /// Puts a consumer last in line, unless it is in line already.
    pub(super) fn join(&mut self, id: ConsumerId) {
        if self.share_of(id).is_none() {
            self.shares.insert(id, 0);
            self.line.push_back(id);
        }
    }

    /// Takes a consumer out of the line, and frees its share.
    pub(super) fn leave(&mut self, id: ConsumerId) {
        let Some(share) = self.shares.remove(&id) else { return };
        self.dealt -= share;
        // A consumer that has just got messages is near the end.
        if let Some(at) = self.line.iter().rposition(|&other| other == id) {
            self.line.remove(at);
        }
    }

    /// Deals the `ready` messages that are in no share, and calls `wake` for the consumers that had no share before.
    pub(super) fn deal(&mut self, ready: u64, mut wake: impl FnMut(ConsumerId)) {
        let messages = self.undealt(ready);
        let consumers = self.line.len() as u64;
        if messages == 0 || consumers == 0 {
            return;
        }
        let each = messages / consumers;
        let remainder = messages % consumers;
        for (position, &id) in (0..messages).zip(&self.line) {
            let Some(share) = self.shares.get_mut(&id) else { continue };
            if *share == 0 {
                wake(id);
            }
            *share += each + u64::from(position < remainder);
        }
        self.line.rotate_left(remainder as usize);
        self.dealt += messages;
    }

    /// Gives a consumer that has just joined up to half of another's share, but no more than its `credit`. Otherwise it
    /// would get nothing of a backlog that was dealt while it was busy.
    pub(super) fn split_with(&mut self, id: ConsumerId, credit: u32) {
        let Some(&donor) = self.line.front() else { return };
        let part = (self.share_of(donor).unwrap_or(0) / 2).min(credit.into());
        self.reduce(donor, part);
        if let Some(share) = self.shares.get_mut(&id) {
            *share += part;
            self.dealt += part;
        }
    }

    /// Reduces a consumer's share by up to so many messages.
    pub(super) fn reduce(&mut self, id: ConsumerId, messages: u64) {
        if let Some(share) = self.shares.get_mut(&id) {
            let messages = messages.min(*share);
            *share -= messages;
            self.dealt -= messages;
        }
    }
}
