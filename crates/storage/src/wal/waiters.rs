//! The positions up to which the log is written and durable, and the waiters for them.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use posthouse_model::ids::Lsn;
use posthouse_model::sync::{Condvar, Mutex};

/// Is notified when the log has passed a position.
pub trait LogWaiter: Send + Sync {
    /// Reports that everything below `lsn`, a position at or past the one asked for, is durable, or written, whichever
    /// was asked for. Called on the log's writer thread, or on the asking thread when it was so already, never under a
    /// lock of the log: must be quick.
    fn passed(&self, lsn: Lsn);
}

/// A position that only rises, and its waiters.
pub(super) struct Watermark {
    position: AtomicU64,
    waiters: Mutex<Waiters>,
    /// For blocked threads; goes with `waiters`.
    risen: Condvar,
}

/// Registrations, the lowest position first.
#[derive(Default)]
struct Waiters {
    heap: BinaryHeap<Reverse<Waiting>>,
    /// Threads in [`Watermark::wait`].
    blocked: usize,
}

struct Waiting {
    lsn: Lsn,
    waiter: Arc<dyn LogWaiter>,
}

impl Watermark {
    pub(super) fn new(position: Lsn) -> Self {
        Self { position: AtomicU64::new(position), waiters: Mutex::default(), risen: Condvar::new() }
    }

    pub(super) fn position(&self) -> Lsn {
        self.position.load(Ordering::SeqCst)
    }

    /// Notifies `waiter` when the position is at `lsn` or past it, which may be at once.
    pub(super) fn notify(&self, lsn: Lsn, waiter: Arc<dyn LogWaiter>) {
        let mut position = self.position();
        if position < lsn {
            let mut waiters = self.waiters.lock();
            position = self.position();
            if position < lsn {
                waiters.heap.push(Reverse(Waiting { lsn, waiter }));
                return;
            }
        }
        waiter.passed(position);
    }

    /// Blocks until the position reaches `lsn` or `gives_up` returns true; [`Self::wake_blocked`] triggers another
    /// check.
    pub(super) fn wait(&self, lsn: Lsn, gives_up: impl Fn() -> bool) {
        let mut waiters = self.waiters.lock();
        waiters.blocked += 1;
        while self.position() < lsn && !gives_up() {
            waiters = self.risen.wait(waiters);
        }
        waiters.blocked -= 1;
    }

    /// Raises the position and notifies its waiters; `due` is memory for their list.
    pub(super) fn raise(&self, position: Lsn, due: &mut Vec<Arc<dyn LogWaiter>>) {
        self.position.store(position, Ordering::SeqCst);
        {
            let mut waiters = self.waiters.lock();
            while waiters.heap.peek().is_some_and(|first| first.0.lsn <= position) {
                due.extend(waiters.heap.pop().map(|first| first.0.waiter));
            }
            if waiters.blocked > 0 {
                self.risen.notify_all();
            }
        }
        due.drain(..).for_each(|waiter| waiter.passed(position));
    }

    /// Wakes blocked threads, because the log has stopped or is stuck.
    pub(super) fn wake_blocked(&self) {
        // Under the lock, so that no thread misses it between its check and its wait.
        drop(self.waiters.lock());
        self.risen.notify_all();
    }
}

impl PartialEq for Waiting {
    fn eq(&self, other: &Self) -> bool {
        self.lsn == other.lsn
    }
}

impl Eq for Waiting {}

impl PartialOrd for Waiting {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Waiting {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.lsn.cmp(&other.lsn)
    }
}
