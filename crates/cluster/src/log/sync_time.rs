//! Measures how long this node's disk takes to make an entry durable.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// A longer time raises the estimate by the difference, divided by this.
const INERTIA: u64 = 16;

/// Follows the shortest recent times. Longer ones include the wait for an earlier sync, or for a processor.
#[derive(Default)]
pub(crate) struct SyncTime {
    nanos: AtomicU64,
}

impl SyncTime {
    /// Takes the time from an append until it was durable. Of two concurrent calls, one may have no effect.
    pub(crate) fn note(&self, time: Duration) {
        let (before, nanos) = (self.nanos.load(Ordering::Relaxed), time.as_nanos() as u64);
        self.nanos.store(nanos.min(before + nanos.saturating_sub(before) / INERTIA), Ordering::Relaxed);
    }

    /// The estimate; zero before the first append.
    pub(crate) fn get(&self) -> Duration {
        Duration::from_nanos(self.nanos.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimate_rises_slowly_and_falls_at_once() {
        let time = SyncTime::default();
        let estimates = [1600, 1700, 50].map(|micros| {
            time.note(Duration::from_micros(micros));
            time.get().as_micros()
        });
        assert_eq!(estimates, [100, 200, 50]);
    }
}
