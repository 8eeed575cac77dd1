//! Timers of queues: one ordered set for all of them.
//!
//! A queue has at most one entry, and none while nothing in it depends on time. The thread sleeps until the first entry
//! is due, and is woken before only for one that is due earlier.
//!
//! Timers are set by the effects of a change, after the queue is unlocked, so those of two changes may arrive in either
//! order. The order does not matter: a timer only moves to an earlier time, a cancellation is final, and the time that
//! a queue notes changes only together with its entry, under the set's lock.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use posthouse_model::ids::QueueId;
use posthouse_model::sync::{Condvar, Mutex};
use posthouse_queue::chunks::times::NEVER_MS;

use crate::clock::now_ms;
use crate::queue::handle::QueueHandle;

/// Limit of one sleep, because the clock may be set meanwhile.
const SLEEP_MS_MAX: u64 = 1_000;

/// Limit of queues returned at once.
const QUEUES_AT_ONCE: usize = 1024;

/// The set. Its thread ends when it is dropped, or closed.
#[derive(Debug, Default)]
pub struct Timers(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    entries: Mutex<Entries>,
    earlier: Condvar,
}

#[derive(Debug, Default)]
struct Entries {
    /// Milliseconds since the Unix epoch.
    due: BTreeMap<(u64, QueueId), Weak<QueueHandle>>,
    /// The thread sleeps until then unless it is woken; 0 while it does not sleep.
    sleeps_until_ms: u64,
    closed: bool,
}

impl Timers {
    /// Moves a queue's timer to `at_ms`, unless it is due by then already, or was cancelled.
    pub(super) fn advance(&self, queue: &Arc<QueueHandle>, at_ms: u64) {
        let mut entries = self.0.entries.lock();
        let before_ms = queue.timer_ms.fetch_min(at_ms, Ordering::Relaxed);
        if at_ms >= before_ms {
            return;
        }
        entries.due.remove(&(before_ms, queue.id));
        entries.due.insert((at_ms, queue.id), Arc::downgrade(queue));
        if at_ms < entries.sleeps_until_ms {
            self.0.earlier.notify_one();
        }
    }

    /// Removes the timer of a deleted queue, and refuses later ones.
    pub(super) fn cancel(&self, queue: &QueueHandle) {
        let mut entries = self.0.entries.lock();
        // No time is earlier than 0.
        entries.due.remove(&(queue.timer_ms.swap(0, Ordering::Relaxed), queue.id));
    }

    /// Creates the end that waits for due queues.
    pub fn due(&self) -> DueQueues {
        DueQueues(self.0.clone())
    }

    /// Ends the thread: nothing is due any more.
    pub fn close(&self) {
        self.0.entries.lock().closed = true;
        self.0.earlier.notify_one();
    }
}

/// Waits for queues whose timers are due.
#[derive(Debug)]
pub struct DueQueues(Arc<Shared>);

impl DueQueues {
    /// Waits until timers are due, and returns their queues, which then have no timer; `None` once the set is closed.
    pub fn wait(&self) -> Option<Vec<Arc<QueueHandle>>> {
        self.0.wait()
    }
}

impl Drop for Timers {
    fn drop(&mut self) {
        self.close();
    }
}

impl Shared {
    fn wait(&self) -> Option<Vec<Arc<QueueHandle>>> {
        let mut entries = self.entries.lock();
        while !entries.closed {
            let now_ms = now_ms();
            let first_ms = entries.due.first_key_value().map(|(&(due_ms, _), _)| due_ms);
            let sleep_ms = first_ms.map(|due_ms| due_ms.saturating_sub(now_ms).min(SLEEP_MS_MAX));
            entries = match sleep_ms {
                Some(0) => return Some(entries.take_due(now_ms)),
                Some(sleep_ms) => {
                    entries.sleeps_until_ms = now_ms + sleep_ms;
                    self.earlier.wait_timeout(entries, Duration::from_millis(sleep_ms))
                }
                None => {
                    entries.sleeps_until_ms = NEVER_MS;
                    self.earlier.wait(entries)
                }
            };
            entries.sleeps_until_ms = 0;
        }
        None
    }
}

impl Entries {
    fn take_due(&mut self, now_ms: u64) -> Vec<Arc<QueueHandle>> {
        let mut taken = Vec::new();
        while taken.len() < QUEUES_AT_ONCE
            && let Some(first) = self.due.first_entry().filter(|first| first.key().0 <= now_ms)
        {
            if let Some(queue) = first.remove().upgrade() {
                queue.timer_ms.store(NEVER_MS, Ordering::Relaxed);
                taken.push(queue);
            }
        }
        taken
    }
}

#[cfg(test)]
mod tests {
    use crate::queue::handle::testing::queue;
    use crate::queue::timers::*;

    /// Takes the due timers, and returns their number.
    fn due(timers: &Timers, now_ms: u64) -> usize {
        timers.0.entries.lock().take_due(now_ms).len()
    }

    #[test]
    fn queue_has_its_earliest_timer_in_any_order() {
        let (timers, queue) = (Timers::default(), queue());
        for times in [[50, 20], [20, 50]] {
            times.into_iter().for_each(|at_ms| timers.advance(&queue, at_ms));
            assert_eq!([19, 20, 99].map(|now_ms| due(&timers, now_ms)), [0, 1, 0], "{times:?}");
        }
    }

    #[test]
    fn later_timer_is_set_once_the_earlier_one_has_fired() {
        let (timers, queue) = (Timers::default(), queue());
        timers.advance(&queue, 20);
        assert_eq!(due(&timers, 20), 1);
        timers.advance(&queue, 50);
        assert_eq!([49, 50].map(|now_ms| due(&timers, now_ms)), [0, 1]);
    }

    #[test]
    fn timer_that_arrives_after_the_deletion_is_not_set() {
        let (timers, queue) = (Timers::default(), queue());
        timers.advance(&queue, 30);
        timers.cancel(&queue);
        timers.advance(&queue, 10);
        assert_eq!(due(&timers, u64::MAX), 0);
    }

    #[test]
    fn thread_wakes_for_an_earlier_timer_and_ends_with_the_set() {
        let timers = Timers::default();
        let shared = timers.0.clone();
        let (due_sender, due_receiver) = std::sync::mpsc::channel();
        let thread = std::thread::spawn(move || {
            while let Some(due) = shared.wait() {
                due.into_iter().for_each(|queue| due_sender.send(queue).unwrap());
            }
        });
        let (late, soon) = (queue(), queue());
        timers.advance(&late, now_ms() + 3_600_000);
        timers.advance(&soon, 5);
        assert!(Arc::ptr_eq(&due_receiver.recv_timeout(Duration::from_secs(20)).unwrap(), &soon));
        drop(timers);
        thread.join().unwrap();
    }
}
