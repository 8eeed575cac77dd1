//! Counts of the log's writes and syncs.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use posthouse_model::sync::Mutex;

/// Writes and syncs since the log was opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LogCounts {
    /// Batches of records written.
    pub writes: u64,
    /// Their bytes in the file.
    pub written_bytes: u64,
    /// Records in them.
    pub records: u64,
    /// Syncs.
    pub syncs: u64,
    /// Microseconds that they took together.
    pub sync_us: u64,
}

/// Upper bounds in microseconds of the classes of [`LogHistograms::syncs`].
pub const SYNC_US_BOUNDS: [u64; 10] =
    [100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 100_000, 1_000_000];

/// Upper bounds in bytes of the classes of [`LogHistograms::writes`].
pub const WRITE_BYTES_BOUNDS: [u64; 6] = [4 << 10, 16 << 10, 64 << 10, 256 << 10, 1 << 20, 4 << 20];

/// [`LogCounts`] by class. The last class of each has the values above all bounds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogHistograms {
    /// Syncs by duration.
    pub syncs: [u64; SYNC_US_BOUNDS.len() + 1],
    /// Batches by size.
    pub writes: [u64; WRITE_BYTES_BOUNDS.len() + 1],
}

/// Updated by the log's threads, of which one syncs at a time.
#[derive(Debug, Default)]
pub(super) struct Counter {
    writes: [AtomicU64; WRITE_BYTES_BOUNDS.len() + 1],
    written_bytes: AtomicU64,
    records: AtomicU64,
    syncs: [AtomicU64; SYNC_US_BOUNDS.len() + 1],
    sync_us: AtomicU64,
    /// When the sync that is under way began.
    sync_began: Mutex<Option<Instant>>,
}

impl Counter {
    pub(super) fn wrote(&self, bytes: u64, records: u64) {
        self.writes[WRITE_BYTES_BOUNDS.partition_point(|&bound| bound < bytes)]
            .fetch_add(1, Ordering::Relaxed);
        self.written_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.records.fetch_add(records, Ordering::Relaxed);
    }

    /// Runs a sync, and counts it with its duration.
    pub(super) fn time_sync<E>(&self, sync: impl FnOnce() -> Result<(), E>) -> Result<(), E> {
        let began = Instant::now();
        *self.sync_began.lock() = Some(began);
        let synced = sync();
        *self.sync_began.lock() = None;
        synced.inspect(|()| self.synced(began.elapsed()))
    }

    pub(super) fn current_sync(&self) -> Option<Duration> {
        self.sync_began.lock().as_ref().map(Instant::elapsed)
    }

    fn synced(&self, took: Duration) {
        let us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.syncs[SYNC_US_BOUNDS.partition_point(|&bound| bound < us)].fetch_add(1, Ordering::Relaxed);
        self.sync_us.fetch_add(us, Ordering::Relaxed);
    }

    pub(super) fn counts(&self) -> LogCounts {
        let LogHistograms { syncs, writes } = self.histograms();
        let [written_bytes, records, sync_us] = [&self.written_bytes, &self.records, &self.sync_us].map(load);
        LogCounts { writes: writes.iter().sum(), written_bytes, records, syncs: syncs.iter().sum(), sync_us }
    }

    pub(super) fn histograms(&self) -> LogHistograms {
        LogHistograms { syncs: self.syncs.each_ref().map(load), writes: self.writes.each_ref().map(load) }
    }
}

fn load(count: &AtomicU64) -> u64 {
    count.load(Ordering::Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sync_is_visible_while_it_lasts() {
        let counter = Counter::default();
        assert_eq!(counter.time_sync(|| counter.current_sync().map(drop).ok_or(())), Ok(()));
        assert_eq!((counter.current_sync(), counter.counts().syncs), (None, 1));
    }
}
