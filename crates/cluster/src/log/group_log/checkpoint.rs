//! Tracks how much of the log a group needs, and how checkpoints advance that position.
//!
//! A group needs its state record and its entries. If only a little of that lies below a checkpoint's position, it is
//! rewritten, so that an idle group does not pin the log. The old records are needed until the new ones are durable.

use posthouse_model::ids::Lsn;

use super::{GroupLog, Sink};

/// Entries are rewritten when that frees this many times their size.
const GAIN: u64 = 8;

/// The oldest log position that the group needs.
#[derive(Default, Debug)]
pub(super) struct Need {
    /// `None` while the group has no record.
    from: Option<Lsn>,
    /// The next value of `from`, and the position up to which the log must be durable first.
    next: Option<(Lsn, Lsn)>,
    /// The log is about to be discarded: its records stay where they are.
    is_closed: bool,
}

impl Need {
    /// Registers a record. The group's first record is the oldest one needed.
    pub(super) fn begin(&mut self, lsn: Lsn) {
        self.from.get_or_insert(lsn);
    }
}

impl GroupLog {
    /// Returns the oldest position that the group needs, given that the log is durable up to `durable`.
    pub(crate) fn needed_from(&mut self, durable: Lsn) -> Option<Lsn> {
        if let Some((from, _)) = self.need.next.take_if(|(_, end)| *end <= durable) {
            self.need.from = Some(from);
        }
        self.need.from
    }

    /// Stops rewriting records. A record after the position at which the replica restarts would survive the restart.
    pub(crate) fn close(&mut self) {
        self.need.is_closed = true;
    }

    /// Writes down which entries are committed, unless the last record says so.
    pub(crate) fn record_committed(&mut self, sink: &mut dyn Sink) {
        if self.recorded_committed < self.committed && !self.need.is_closed {
            self.put_state(false, sink);
        }
    }

    /// Rewrites the records that the group needs below `target`, if that frees enough space.
    pub(crate) fn write_again(&mut self, target: Lsn, sink: &mut dyn Sink) {
        if self.need.is_closed || self.need.from.is_none_or(|from| from >= target) {
            return;
        }
        let state_at = sink.position();
        self.put_state(false, sink);
        let is_in_memory = self.recent.len() as u64 == self.entries.end - self.entries.start;
        // Unapplied entries must stay in order: otherwise recovery could find the last of them, followed by all of them
        // again.
        if let Some(&(_, oldest, _)) = self.anchors.front()
            && is_in_memory
            && !self.has_unapplied
            && self.recent_bytes as u64 * GAIN <= target.saturating_sub(oldest)
        {
            self.anchors.clear();
            self.recent_bytes = 0;
            for (_, entry) in std::mem::take(&mut self.recent) {
                let lsn = self.put_entry(&entry, sink);
                self.hold(lsn, entry);
            }
        }
        let entries_at = self.anchors.front().map_or(Lsn::MAX, |anchor| anchor.1);
        self.need.next = Some((state_at.min(entries_at), sink.position()));
    }
}
