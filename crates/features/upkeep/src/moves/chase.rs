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
        if let Some((_, had_copied, had_published)) =
            self.since.take_if(|(at, ..)| at.elapsed() >= WATCH_TIME)
        {
            self.is_slow |= published.saturating_sub(had_published) > copied.saturating_sub(had_copied) / 2;
        }
        self.since.get_or_insert((Instant::now(), copied, published));
    }
}
