//! Slows the publishers of a queue that grows about as fast as it is copied. Its move would never end otherwise.

use std::sync::atomic::{AtomicU32, Ordering};

use crate::clock::uptime_ms;

/// Publishers are throttled for all but a part of each period, so that none waits for long.
const PERIOD_MS: u64 = 500;
const OPEN_MS: u64 = 120;

/// The periods for which one request holds. The copy may have stopped since.
const PERIODS: u64 = 4;

/// The period in which a queue's publishers are free again; 0 if they always were.
#[derive(Default, Debug)]
pub struct Brake(AtomicU32);

impl Brake {
    pub fn apply(&self) {
        self.0.store((uptime_ms() / PERIOD_MS + PERIODS) as u32, Ordering::Relaxed);
    }

    /// Whether publishers must wait now.
    #[inline]
    pub fn holds(&self) -> bool {
        let until = u64::from(self.0.load(Ordering::Relaxed));
        let holds_at = |now_ms: u64| now_ms / PERIOD_MS < until && now_ms % PERIOD_MS >= OPEN_MS;
        cfg!(feature = "cluster") && until > 0 && holds_at(uptime_ms())
    }
}
