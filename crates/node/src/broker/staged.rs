//! Counts the memory of large commits that the log has not written yet.

use std::sync::Arc;

use posthouse_model::ids::Lsn;
use posthouse_storage::wal::LogWaiter;
use posthouse_vhosts::memory::{Charge, Purpose, SMALL_BYTES};

use crate::broker::Broker;

/// Counts a record for as long as the log keeps this waiter.
struct Staged {
    _charge: Charge,
}

impl LogWaiter for Staged {
    fn passed(&self, _: Lsn) {}
}

impl Broker {
    /// Counts the record of a commit until it is written: the log keeps its messages even if their queues let go of
    /// them. The caller must not have the staging lock.
    pub(crate) fn count_staged(&self, from: Lsn, to: Lsn) {
        let bytes = (to - from) as usize;
        if let Some(wal) = self.wal().filter(|_| bytes > SMALL_BYTES) {
            // The log seals a copy.
            let bytes = if self.is_encrypted() { 2 * bytes } else { bytes };
            let staged = Staged { _charge: self.memory().charge(Purpose::Staged, bytes) };
            wal.notify_when_written(to, Arc::new(staged));
        }
    }
}
