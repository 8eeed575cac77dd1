//! Counters that many threads add to. Each thread has a stripe of its own, so that no cache line moves between cores
//! when it counts; a reader sums the stripes.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// More threads than this share stripes.
const STRIPES: usize = 8;

static THREADS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static STRIPE: usize = THREADS.fetch_add(1, Ordering::Relaxed) % STRIPES;
}

/// Several `T`s of atomic counters. A stripe takes memory once it is used.
#[derive(Debug, Default)]
pub(crate) struct Striped<T>([OnceLock<Box<Aligned<T>>>; STRIPES]);

/// Shares no cache line with other data.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Aligned<T>(T);

impl<T: Default> Striped<T> {
    /// Returns the stripe of the calling thread.
    #[inline]
    pub(crate) fn local(&self) -> &T {
        &self.0[STRIPE.with(|stripe| *stripe)].get_or_init(Box::default).0
    }

    /// Returns the sum of one counter over all stripes.
    pub(crate) fn sum(&self, counter: impl Fn(&T) -> &AtomicU64) -> u64 {
        let used = self.0.iter().filter_map(OnceLock::get);
        used.map(|stripe| counter(&stripe.0).load(Ordering::Relaxed)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_of_more_threads_than_stripes_add_up() {
        let counter = Striped::<AtomicU64>::default();
        assert_eq!(counter.sum(|counter| counter), 0);
        std::thread::scope(|scope| {
            for _ in 0..3 * STRIPES {
                scope.spawn(|| (0..1_000).for_each(|_| _ = counter.local().fetch_add(1, Ordering::Relaxed)));
            }
        });
        assert_eq!(counter.sum(|counter| counter), 3_000 * STRIPES as u64);
    }
}
