//! Decides whether a queue grows about as fast as it is copied, so that its publishers must be slowed.

use std::time::{Duration, Instant};

/// How long the copy is watched for each comparison.
const WATCH_TIME: Duration = Duration::from_secs(1);

/// Compares a copy with its queue.
#[derive(Default)]
pub(crate) struct Chase {
    /// When the comparison began, with the numbers that the copy and the queue had used.
    since: Option<(Instant, u64, u64)>,
    /// Whether the queue has grown at more than half the pace of the copy.
    pub(crate) is_slow: bool,
}

impl Chase {
    pub(crate) fn note(&mut self, copied: u64, published: u64) {
        self.note_at(Instant::now(), copied, published);
    }

    fn note_at(&mut self, now: Instant, copied: u64, published: u64) {
        if let Some((_, had_copied, had_published)) =
            self.since.take_if(|(at, ..)| now.duration_since(*at) >= WATCH_TIME)
        {
            self.is_slow |= published.saturating_sub(had_published) > copied.saturating_sub(had_copied) / 2;
        }
        self.since.get_or_insert((now, copied, published));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes samples of milliseconds, copied numbers and published numbers.
    fn is_slow_after(samples: &[(u64, u64, u64)]) -> bool {
        let start = Instant::now();
        let mut chase = Chase::default();
        for &(ms, copied, published) in samples {
            chase.note_at(start + Duration::from_millis(ms), copied, published);
        }
        chase.is_slow
    }

    #[test]
    fn copy_is_slow_once_its_queue_grows_at_more_than_half_its_pace_for_a_second() {
        for (ms, published, expected) in
            [(999, 900, false), (1000, 550, false), (1000, 551, true), (1000, 0, false)]
        {
            assert_eq!(
                is_slow_after(&[(0, 0, 500), (500, 1, 540), (ms, 100, published)]),
                expected,
                "{published} at {ms} ms"
            );
        }
    }

    #[test]
    fn one_slow_second_counts_whatever_precedes_or_follows_it() {
        assert!(is_slow_after(&[(0, 0, 5000), (1000, 1000, 5000), (2000, 1010, 5010)]));
        assert!(is_slow_after(&[(0, 0, 5000), (1000, 10, 5010), (2000, 1010, 5010)]));
    }
}
