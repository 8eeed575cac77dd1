//! Tracks in debug builds which locks a thread holds, so that their order can be asserted.
//!
//! A publisher holds the staging lock while it waits for queues, so a thread that takes the two the other way round can
//! deadlock with it. That is rare, but an assertion fails on every pass through such code.

use std::cell::Cell;
use std::marker::PhantomData;
use std::thread::LocalKey;

use posthouse_model::sync::MutexGuard;

thread_local! {
    /// How many stages the thread holds: that of the log, and one for each entry that gets records with it.
    static STAGES: Cell<i32> = const { Cell::new(0) };
    /// How many queues the thread has locked.
    static QUEUES: Cell<i32> = const { Cell::new(0) };
}

#[inline]
fn add(count: &'static LocalKey<Cell<i32>>, change: i32) {
    if cfg!(debug_assertions) {
        count.set(count.get() + change);
    }
}

pub(super) fn note_staging(is_staging: bool) {
    add(&STAGES, if is_staging { 1 } else { -1 });
}

/// Returns whether this thread holds a [`Stage`](super::Stage), under which it must not wake sessions. For assertions
/// in debug builds only.
pub fn is_staging() -> bool {
    STAGES.get() > 0
}

/// Returns whether this thread holds a queue's lock. For assertions in debug builds only.
pub fn has_locked_queue() -> bool {
    QUEUES.get() > 0
}

/// Asserts that this thread may wait for the staging lock.
#[track_caller]
pub(in crate::wal) fn assert_may_stage() {
    debug_assert!(
        !has_locked_queue() && !is_staging(),
        "the staging lock is taken under itself or under a queue's lock, which can deadlock"
    );
}

/// Counts a queue as locked by this thread, until it is dropped. Like the lock's guard, it cannot leave the thread.
#[derive(Debug)]
pub struct QueueLocked(PhantomData<MutexGuard<'static, ()>>);

impl QueueLocked {
    /// Notes that this thread has just locked a queue.
    #[inline]
    pub fn note() -> Self {
        add(&QUEUES, 1);
        Self(PhantomData)
    }
}

impl Drop for QueueLocked {
    #[inline]
    fn drop(&mut self) {
        add(&QUEUES, -1);
    }
}
