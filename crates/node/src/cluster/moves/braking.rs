//! Slows the publishers of a queue that grows about as fast as it is copied. Its move would never end otherwise.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use crate::clock::uptime_ms;

/// Publishers are throttled for all but a part of each period, so that none waits for long.
const PERIOD_MS: u64 = 500;
const OPEN_MS: u64 = 120;

/// The periods for which one request holds. The copy may have stopped since.
const PERIODS: u64 = 4;

/// How long the copy is watched for each comparison.
const WATCH_TIME: Duration = Duration::from_secs(1);

/// The period in which a queue's publishers are free again; 0 if they always were.
#[derive(Default, Debug)]
pub(crate) struct Brake(AtomicU32);

impl Brake {
    pub(super) fn apply(&self) {
        self.0.store((uptime_ms() / PERIOD_MS + PERIODS) as u32, Ordering::Relaxed);
    }

    /// Whether publishers must wait now.
    #[inline]
    pub(crate) fn holds(&self) -> bool {
        let until = u64::from(self.0.load(Ordering::Relaxed));
        let holds_at = |now_ms: u64| now_ms / PERIOD_MS < until && now_ms % PERIOD_MS >= OPEN_MS;
        cfg!(feature = "cluster") && until > 0 && holds_at(uptime_ms())
    }
}

/// Compares a copy with its queue.
#[derive(Default)]
pub(super) struct Chase {
    /// When the comparison began, with the numbers that the copy and the queue had used.
    since: Option<(Instant, u64, u64)>,
    /// Whether the queue has grown at more than half the pace of the copy.
    pub(super) is_slow: bool,
}

impl Chase {
    pub(super) fn note(&mut self, copied: u64, published: u64) {
        if let Some((_, had_copied, had_published)) =
            self.since.take_if(|(at, ..)| at.elapsed() >= WATCH_TIME)
        {
            self.is_slow |= published.saturating_sub(had_published) > copied.saturating_sub(had_copied) / 2;
        }
        self.since.get_or_insert((Instant::now(), copied, published));
    }
}
