//! Which files are worth rewriting, and how much space that would free.

use super::{Class, SegmentStore};

/// How much copying the space of removed messages is worth.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Thrift {
    /// Files are rewritten when more than half of them is dead.
    Busy,
    /// Nothing is being removed, so they will not empty by themselves: when more than a quarter is.
    Idle,
    /// Publishers are blocked for the disk: when more than a tenth is.
    Low,
}

impl Thrift {
    /// Whether a file of `total` bytes is worth rewriting.
    pub(super) fn rewrites(self, live: u64, total: u64) -> bool {
        /// Less frees no block of the file system.
        const DEAD_BYTES_MIN: u64 = 4096;
        let dead = total.saturating_sub(live);
        match self {
            Self::Busy => dead * 2 > total,
            Self::Idle => dead * 4 > total && dead >= DEAD_BYTES_MIN,
            Self::Low => dead * 10 > total && dead >= DEAD_BYTES_MIN,
        }
    }
}

impl SegmentStore {
    /// Returns the bytes of released blocks in the files of a class that are worth rewriting or can be deleted.
    pub fn reclaimable(&self, class: Class, thrift: Thrift) -> u64 {
        self.files.lock().reclaimable(class, thrift)
    }

    /// Returns the bytes that a disk alarm would free at least.
    pub fn reclaimable_bytes(&self) -> u64 {
        self.reclaimable(Class::Durable, Thrift::Low) + self.reclaimable(Class::Transient, Thrift::Low)
    }

    /// Closes the files that are being written if they are worth rewriting.
    pub(crate) fn close_wasteful(&self, thrift: Thrift) {
        for appender in &self.appenders {
            let mut appender = appender.lock();
            let is_wasteful =
                appender.current_id().is_some_and(|id| self.files.lock().is_wasteful(id, thrift));
            if is_wasteful {
                appender.close(self);
            }
        }
    }
}
