//! Counts the messages that streams have in memory. `queue/paging/stream_cache.rs` keeps them within their limit.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::replace;
use crate::queue::handle::Machine;

/// So much of each window is not counted. However many streams there are, none is made to write a smaller block.
const OWN_BYTES: usize = 16 << 10;

/// What one stream has of the cache, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Cached {
    /// Its newest messages.
    pub(crate) window: usize,
    /// What was read back or unpacked for its readers.
    pub(crate) read: usize,
}

impl Cached {
    #[inline]
    pub(crate) fn of(machine: &Machine) -> Self {
        let Machine::Stream(stream) = machine else { return Self::default() };
        Self { window: stream.window_bytes().saturating_sub(OWN_BYTES), read: stream.cache_bytes() }
    }
}

/// The sums over all streams.
#[derive(Debug, Default)]
pub struct StreamMemory {
    windows: AtomicUsize,
    read: AtomicUsize,
    reading: AtomicUsize,
}

impl StreamMemory {
    /// Bytes of the newest messages.
    pub fn window_bytes(&self) -> usize {
        self.windows.load(Ordering::Relaxed)
    }

    /// Bytes that were read back or unpacked for readers.
    pub fn read_bytes(&self) -> usize {
        self.read.load(Ordering::Relaxed)
    }

    /// The number of streams that have some of those.
    pub(crate) fn reading(&self) -> usize {
        self.reading.load(Ordering::Relaxed)
    }

    /// Replaces a stream's share.
    pub(crate) fn change(&self, before: Cached, after: Cached) {
        replace(&self.windows, before.window, after.window);
        replace(&self.read, before.read, after.read);
        replace(&self.reading, (before.read > 0).into(), (after.read > 0).into());
    }
}
