//! Scheduled messages that are due but stalled, because their target has no capacity.
//!
//! There is one line for each full queue, in due order, which is retried when the queue has capacity; later messages
//! for that queue join the line. Messages that capacity would not help are held separately. All are retried when routes
//! change, since they may then go elsewhere.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use posthouse_model::ids::QueueId;

use super::Waiting;
use crate::removal::moves::stalled::StallReason;

/// Minimum interval between retries of all stalled messages.
const REVIEW_MS_MIN: u64 = 1_000;

/// The interval grows by a millisecond for this many messages: retrying one takes some microseconds.
const REVIEWED_PER_MS: u64 = 10;

/// Separately held messages are retried after this time even if no route has changed, because a limit may have.
const APART_MS: u64 = 60_000;

#[derive(Debug, Default)]
pub(super) struct Lines {
    behind: BTreeMap<QueueId, VecDeque<Waiting>>,
    apart: Vec<Waiting>,
    /// Queues with a line that were reported to have capacity.
    with_capacity: BTreeSet<QueueId>,
    messages: usize,
    /// The routing epoch at which the first message stalled, or at which all were last retried.
    epoch: u64,
    reviewed_ms: u64,
}

impl Lines {
    /// Returns the number of stalled messages.
    pub(super) fn messages(&self) -> usize {
        self.messages
    }

    /// Returns the queues with a line.
    pub(super) fn queues(&self) -> impl Iterator<Item = QueueId> + '_ {
        self.behind.keys().copied()
    }

    /// Returns whether messages are stalled on this queue.
    pub(super) fn has(&self, queue: QueueId) -> bool {
        self.behind.contains_key(&queue)
    }

    /// Stalls a message, which was routed with the routes of `epoch`.
    pub(super) fn stand(&mut self, waiting: Waiting, obstacle: StallReason, epoch: u64, now_ms: u64) {
        if self.messages == 0 {
            (self.epoch, self.reviewed_ms) = (epoch, now_ms);
        }
        match obstacle {
            StallReason::Full(queue) => self.behind.entry(queue).or_default().push_back(waiting),
            StallReason::NoPlace | StallReason::NoLeader | StallReason::Unreadable => {
                self.apart.push(waiting)
            }
        }
        self.messages += 1;
    }

    /// Puts messages that were taken from the line back at its head, in this order.
    pub(super) fn stand_first(&mut self, queue: QueueId, messages: &[Waiting]) {
        if messages.is_empty() {
            return;
        }
        let line = self.behind.entry(queue).or_default();
        messages.iter().rev().for_each(|waiting| line.push_front(*waiting));
        self.messages += messages.len();
    }

    /// Records that a queue has capacity. Returns whether that enables a retry.
    pub(super) fn has_capacity(&mut self, queue: QueueId) -> bool {
        self.has(queue) && self.with_capacity.insert(queue)
    }

    /// Takes a queue that has capacity for its stalled messages.
    pub(super) fn next_with_capacity(&mut self) -> Option<QueueId> {
        self.with_capacity.pop_first()
    }

    /// Takes the first messages of a line, at most so many.
    pub(super) fn take(&mut self, queue: QueueId, most: usize) -> Vec<Waiting> {
        let Some(line) = self.behind.get_mut(&queue) else { return Vec::new() };
        let taken: Vec<_> = line.drain(..most.min(line.len())).collect();
        if line.is_empty() {
            self.behind.remove(&queue);
        }
        self.messages -= taken.len();
        taken
    }

    /// Takes all messages if their retry is due.
    pub(super) fn take_for_review(&mut self, epoch: u64, now_ms: u64) -> Vec<Waiting> {
        let rested_ms = now_ms.abs_diff(self.reviewed_ms);
        let pause_ms = REVIEW_MS_MIN + self.messages as u64 / REVIEWED_PER_MS;
        let is_time = (epoch != self.epoch || !self.apart.is_empty() && rested_ms >= APART_MS)
            && rested_ms >= pause_ms
            && self.messages > 0;
        if !is_time {
            return Vec::new();
        }
        (self.epoch, self.reviewed_ms, self.messages) = (epoch, now_ms, 0);
        self.with_capacity.clear();
        let behind = std::mem::take(&mut self.behind).into_values().flatten();
        behind.chain(std::mem::take(&mut self.apart)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: QueueId = QueueId(1);
    const B: QueueId = QueueId(2);

    fn waiting(id: u64) -> Waiting {
        Waiting { due_ms: 7, id, seq: id }
    }

    fn ids(taken: &[Waiting]) -> Vec<u64> {
        taken.iter().map(|waiting| waiting.id).collect()
    }

    /// Numbers stand in turn behind the two queues.
    fn lines(messages: u64) -> Lines {
        let mut lines = Lines::default();
        for id in 0..messages {
            let queue = if id % 2 == 0 { A } else { B };
            lines.stand(waiting(id), StallReason::Full(queue), 1, 0);
        }
        lines
    }

    #[test]
    fn each_line_keeps_its_order_and_is_retried_when_there_is_capacity() {
        let mut lines = lines(8);
        assert_eq!(lines.next_with_capacity(), None);
        assert!(lines.has_capacity(A) && !lines.has_capacity(A) && !lines.has_capacity(QueueId(3)));
        assert_eq!((lines.next_with_capacity(), lines.next_with_capacity()), (Some(A), None));
        assert_eq!(ids(&lines.take(A, 3)), [0, 2, 4]);
        lines.stand_first(A, &[waiting(2), waiting(4)]);
        assert_eq!((lines.messages(), lines.queues().collect::<Vec<_>>()), (7, vec![A, B]));
        assert_eq!(ids(&lines.take(A, 9)), [2, 4, 6]);
        lines.stand_first(A, &[]);
        assert_eq!(
            (lines.has(A), lines.has_capacity(A)),
            (false, false),
            "no message is stalled on that queue"
        );
        assert_eq!((ids(&lines.take(B, 9)), lines.messages()), (vec![1, 3, 5, 7], 0));
    }

    #[test]
    fn route_changes_trigger_rate_limited_retries() {
        let mut lines = lines(60_000);
        assert!(lines.take_for_review(1, 1_000_000).is_empty(), "nothing has changed");
        assert!(lines.take_for_review(2, 6_999).is_empty());
        lines.has_capacity(B);
        assert_eq!(lines.take_for_review(2, 7_000).len(), 60_000);
        assert_eq!((lines.messages(), lines.next_with_capacity()), (0, None));
        lines.stand(waiting(1), StallReason::Full(A), 2, 7_500);
        assert!(lines.take_for_review(2, 9_000).is_empty());
        assert_eq!(ids(&lines.take_for_review(3, 9_000)), [1]);
    }

    #[test]
    fn messages_that_capacity_cannot_help_are_retried_periodically() {
        let mut lines = Lines::default();
        lines.stand(waiting(1), StallReason::NoPlace, 1, 500);
        assert_eq!((lines.queues().count(), lines.messages()), (0, 1));
        assert!(lines.take_for_review(1, 60_499).is_empty());
        assert_eq!(ids(&lines.take_for_review(1, 60_500)), [1]);
    }
}
