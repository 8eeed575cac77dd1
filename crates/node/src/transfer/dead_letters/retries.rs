//! When to retry dead letters that had no target.
//!
//! All such dead letters of a queue are retried together, from time to time and when routes have changed. A pass is as
//! much work as there are messages, so the pauses are as long as the passes, and longer while no route has changed.
//! Dead letters that wait for a full queue are not among them: they are notified when it has capacity
//! ([`posthouse_vhosts::queue::capacity`]).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_model::ids::QueueId;
use posthouse_queue::removal::moves::stalled::Line;
use posthouse_vhosts::queue::handle::QueueHandle;

use crate::transfer::Done;

/// The pause after a retry that moved messages, and the longest pause.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(320);

/// A pass is followed by a pause this many times as long, if no route changes.
const PASS_PAUSE: u32 = 10;

/// Queues with dead letters to retry, by when they are due.
#[derive(Default)]
pub(super) struct Retries(BTreeMap<(Instant, QueueId), Retry>);

impl Retries {
    /// Plans the next check of a queue, after a pause.
    pub(super) fn add(&mut self, mut retry: Retry, now: Instant) {
        let pause = retry.pause();
        self.0.insert((now + pause, retry.queue.id), retry);
    }

    /// When the first retry is due.
    pub(super) fn next_at(&self) -> Option<Instant> {
        self.0.first_key_value().map(|(&(at, _), _)| at)
    }

    /// Returns the first retry, if it is due.
    pub(super) fn pop_due(&mut self, now: Instant) -> Option<Retry> {
        self.0.first_entry().filter(|first| first.key().0 <= now).map(|first| first.remove())
    }
}

/// A queue with dead letters to retry.
pub(super) struct Retry {
    pub(super) queue: Arc<QueueHandle>,
    /// Whether any were moved this time.
    moved: bool,
    pause: Duration,
    pass: Pass,
}

/// A pass over a queue's dead letters: the current or the last one.
struct Pass {
    began: Instant,
    ended: Instant,
    /// The epoch of the routes at its start.
    epoch: u64,
    /// Messages still to retry.
    left: u64,
}

impl Retry {
    /// A queue whose dead letters had no target just now.
    pub(super) fn new(queue: Arc<QueueHandle>, now: Instant) -> Self {
        let pass = Pass { began: now, ended: now, epoch: 0, left: 0 };
        Self { queue, moved: false, pause: PAUSE_MIN, pass }
    }

    /// Begins a pass if one is due, with routes of that epoch. Returns whether a pass is under way.
    pub(super) fn begin(&mut self, epoch: u64, now: Instant) -> bool {
        self.moved = false;
        let messages =
            self.queue.lock().machine.queue().map_or(0, |machine| machine.messages_in_line(Line::Apart));
        if messages > 0 && self.pass.is_due(epoch, now) {
            self.pass = Pass { began: now, ended: now, epoch, left: messages };
        }
        !self.is_over()
    }

    /// Records the result for `count` messages that were retried.
    pub(super) fn note(&mut self, done: &Done, count: u64, now: Instant) {
        self.moved |= done.moved + done.dropped > 0;
        let has_more =
            self.queue.lock().machine.queue().is_some_and(|machine| machine.has_in_line(Line::Apart));
        self.pass.left = if has_more { self.pass.left.saturating_sub(count) } else { 0 };
        self.pass.ended = now;
    }

    /// Whether all were retried.
    pub(super) fn is_over(&self) -> bool {
        self.pass.left == 0
    }

    /// Returns the next pause.
    fn pause(&mut self) -> Duration {
        self.pause = if self.moved { PAUSE_MIN } else { (2 * self.pause).min(PAUSE_MAX) };
        self.pause
    }
}

impl Pass {
    fn is_due(&self, epoch: u64, now: Instant) -> bool {
        let took = self.ended.duration_since(self.began);
        let pause = if epoch == self.epoch { took * PASS_PAUSE } else { took };
        now.duration_since(self.ended) >= pause
    }
}

#[cfg(test)]
mod tests {
    use posthouse_vhosts::queue::handle::testing::queue;

    use crate::transfer::dead_letters::retries::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn pauses_grow_until_a_message_is_moved() {
        let (mut retries, now) = (Retries::default(), Instant::now());
        retries.add(Retry::new(queue(), now), now);
        assert!(retries.pop_due(now + 9 * MS).is_none());
        let mut retry = retries.pop_due(now + 10 * MS).unwrap();
        for expected in [20, 40, 80, 160, 320, 320] {
            retries.add(retry, now);
            assert_eq!(retries.next_at(), Some(now + expected * MS));
            retry = retries.pop_due(now + expected * MS).unwrap();
        }
        retry.moved = true;
        retries.add(retry, now);
        assert_eq!(retries.next_at(), Some(now + PAUSE_MIN));
    }

    #[test]
    fn long_pass_is_followed_by_long_pause_unless_routes_change() {
        let began = Instant::now();
        let ended = began + 100 * MS;
        let pass = Pass { began, ended, epoch: 7, left: 0 };
        assert!(!pass.is_due(7, ended + 999 * MS) && pass.is_due(7, ended + 1_000 * MS));
        assert!(!pass.is_due(8, ended + 99 * MS) && pass.is_due(8, ended + 100 * MS));
    }
}
