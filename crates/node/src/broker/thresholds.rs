//! The limits of memory and disk at which publishers are blocked. Operators may change them until the broker stops.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// The present limits.
#[derive(Debug)]
pub struct Thresholds {
    pub(super) watermark_bytes: AtomicUsize,
    pub(super) disk_free_bytes: AtomicU64,
}

impl Thresholds {
    pub(super) fn new(watermark_bytes: usize, disk_free_bytes: u64) -> Self {
        Self { watermark_bytes: watermark_bytes.into(), disk_free_bytes: disk_free_bytes.into() }
    }

    /// Memory of messages above which publishers are blocked; 0 blocks them always.
    #[inline]
    pub fn watermark_bytes(&self) -> usize {
        self.watermark_bytes.load(Ordering::Relaxed)
    }

    /// Free disk space below which publishers are blocked.
    pub fn disk_free_bytes(&self) -> u64 {
        self.disk_free_bytes.load(Ordering::Relaxed)
    }
}

/// The memory budget that goes with a watermark, in the proportion of the defaults. Messages are then paged out before
/// publishers are blocked.
pub fn budget_below(watermark_bytes: u64) -> u64 {
    watermark_bytes / 3 * 2
}
