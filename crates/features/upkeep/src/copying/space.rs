//! Disk space for the snapshots that a node receives at the same time.

use std::sync::Arc;

use posthouse_model::sync::Mutex;
use posthouse_node::broker::Broker;

/// The bytes that all accepted snapshots have yet to write.
pub(crate) type Promised = Arc<Mutex<u64>>;

/// One snapshot's part of them.
pub(super) struct Claim {
    all: Promised,
    bytes: u64,
}

/// The free space of a disk, and its `disk.free_limit`.
#[derive(Clone, Copy)]
pub(super) struct Space {
    free: u64,
    limit: u64,
}

impl Space {
    pub(super) fn of(broker: Option<&Broker>) -> Self {
        let free = broker.and_then(|broker| broker.store().free_space()).unwrap_or(u64::MAX);
        Self { free, limit: broker.map_or(0, |broker| broker.thresholds().disk_free_bytes()) }
    }

    /// The space that is missing to write so many bytes. Snapshots may use half of the limit: a group whose publishers
    /// are blocked may need this replica to deliver and delete.
    pub(super) fn missing_for(self, bytes: u64) -> u64 {
        bytes.saturating_add(self.limit / 2).saturating_sub(self.free)
    }
}

impl Claim {
    pub(super) fn new(all: Promised) -> Self {
        Self { all, bytes: 0 }
    }

    /// Whether so many more bytes would raise the disk alarm.
    pub(super) fn is_tight(&self, bytes: u64, space: Space) -> bool {
        bytes > 0 && *self.all.lock() + bytes > space.free.saturating_sub(space.limit)
    }

    /// Claims space, or returns how much is missing.
    pub(super) fn add(&mut self, bytes: u64, space: Space) -> Result<(), u64> {
        let mut all = self.all.lock();
        let missing = space.missing_for(*all + bytes);
        if bytes > 0 && missing > 0 {
            return Err(missing);
        }
        *all += bytes;
        self.bytes += bytes;
        Ok(())
    }

    /// Gives up what is claimed beyond so many bytes.
    pub(super) fn shrink_to(&mut self, bytes: u64) {
        let surplus = self.bytes.saturating_sub(bytes);
        let mut all = self.all.lock();
        debug_assert!(self.bytes <= *all, "the promised space includes the claim of every snapshot");
        *all -= surplus;
        self.bytes -= surplus;
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshots_of_several_groups_share_the_free_space() {
        let (all, space) = (Promised::default(), Space { free: 100, limit: 20 });
        let (mut one, mut other) = (Claim::new(all.clone()), Claim::new(all));
        assert_eq!((one.add(60, space), other.add(60, space)), (Ok(()), Err(30)));
        assert_eq!(other.add(0, Space { free: 0, ..space }), Ok(()));
        drop(one);
        assert_eq!(other.add(90, space), Ok(()));
    }
}
