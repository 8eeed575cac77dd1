//! Which messages are safe from a crash. Readers get no others, because their numbers could be assigned again.
//!
//! A replicated stream has committed messages only. Any other one gets a message before the log has synced it, and is
//! told how far the log is on disk.

use std::collections::VecDeque;

use posthouse_model::ids::{Lsn, Seq};

use super::Stream;
use crate::delivery::consumers::ConsumerId;

#[derive(Debug, Default)]
pub(super) struct Safety {
    /// Batches that are not known to be on disk: the log's position before each, and its first number.
    unsynced: VecDeque<(Lsn, Seq)>,
}

impl<L: Copy, W: Clone> Stream<L, W> {
    /// Hides the messages that are added next from readers, until the log is on disk beyond `lsn`.
    pub(crate) fn await_log(&mut self, lsn: Lsn) {
        self.safety.unsynced.push_back((lsn, self.next_seq()));
    }

    /// Records that the log is on disk below `durable`.
    pub fn synced(&mut self, durable: Lsn) {
        while self.safety.unsynced.pop_front_if(|(lsn, _)| *lsn < durable).is_some() {}
    }

    /// Returns the number below which messages are safe, as of the last [`Self::synced`].
    pub fn safe_end(&self) -> Seq {
        self.safety.unsynced.front().map_or(self.next_seq(), |(_, first)| (*first).max(self.floor))
    }

    /// Returns the position of the log at which a parked reader must be woken, unless that was returned before.
    pub fn awaited_by(&mut self, id: ConsumerId) -> Option<(Lsn, W)> {
        let wanted = self.safety.unsynced.front()?.0 + 1;
        let reader = self.readers.get_mut(&id).filter(|reader| reader.awaited != wanted)?;
        reader.awaited = wanted;
        Some((wanted, self.consumers.waker(id)?.clone()))
    }
}
