//! Rate-limits log lines by counting occurrences: with a line for each, a client could fill the disk.

use std::sync::atomic::{AtomicU64, Ordering};

/// Minimum interval between two lines.
const PAUSE_MS: u64 = 1_000;

/// Counts until it is time for a line.
#[derive(Debug, Default)]
pub struct LogRateLimiter {
    unlogged: AtomicU64,
    logged_ms: AtomicU64,
}

impl LogRateLimiter {
    /// Counts an occurrence. Returns the count since the last line if the next line is due.
    pub fn count(&self, now_ms: u64) -> Option<u64> {
        let unlogged = self.unlogged.fetch_add(1, Ordering::Relaxed) + 1;
        let logged_ms = self.logged_ms.load(Ordering::Relaxed);
        // A clock that was set back does not silence it.
        let due = now_ms.abs_diff(logged_ms) >= PAUSE_MS;
        let mine = due
            && self
                .logged_ms
                .compare_exchange(logged_ms, now_ms, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok();
        mine.then(|| {
            self.unlogged.fetch_sub(unlogged, Ordering::Relaxed);
            unlogged
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_occurrence_is_logged_at_once_and_others_once_a_second() {
        let tally = LogRateLimiter::default();
        assert_eq!(tally.count(50_000), Some(1));
        assert!((0..500).all(|ms| tally.count(50_001 + ms).is_none()));
        assert_eq!(tally.count(51_000), Some(501));
        assert_eq!(tally.count(51_001), None);
        assert_eq!(tally.count(10_000), Some(2), "the clock was set back");
    }
}
