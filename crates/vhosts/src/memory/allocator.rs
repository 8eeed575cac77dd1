//! Gives a thread's free memory back to the allocator.
//!
//! Each thread has its own pages for each size of block, and only that thread can release them. The allocator does so
//! after thousands of allocations, which a background thread may take hours to make. So a thread releases its empty
//! pages when it runs out of work.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// How often a thread releases its empty pages at most.
const RELEASE_PERIOD: Duration = Duration::from_secs(1);

thread_local! {
    static RELEASED_AT: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Releases the empty pages of this thread if that is due, and returns memory that has stayed free to the kernel.
/// That takes system calls, so the caller should hold no lock.
pub fn release_free_pages() {
    let now = Instant::now();
    if RELEASED_AT.get().is_none_or(|at| now - at >= RELEASE_PERIOD) {
        RELEASED_AT.set(Some(now));
        mimalloc::collect(false);
    }
}
