//! What is left of the logs that have lost records. It matters when a group has no majority without them.

use std::collections::BTreeMap;
use std::ops::Range;

use posthouse_model::ids::Lsn;
use posthouse_storage::wal::{RaftHead, RaftKind, ReplayReport};

use crate::log::entry::EntryId;

/// The state of a log that has lost records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Loss {
    /// It lacks only its end, and the checkpoint is older: an earlier crash would have left the same.
    End,
    /// It cannot be continued, and the node has nothing of entries after its last readable one.
    Gap,
    /// The checkpoint may have messages of entries after its last readable one.
    Unknown,
}

/// What recovery has seen of each group, even behind damage.
#[derive(Default)]
pub(super) struct Remains {
    groups: BTreeMap<u16, Seen>,
    /// The positions that could not be read, in order.
    damage: Vec<Range<Lsn>>,
    checkpointed: Option<Lsn>,
}

#[derive(Default)]
struct Seen {
    highest: Option<EntryId>,
    last_entry_at: Option<Lsn>,
}

impl Remains {
    pub(super) fn note(&mut self, lsn: Lsn, RaftHead { kind, group, index, term }: RaftHead) {
        let seen = self.groups.entry(group).or_default();
        // A state names the last entry that was purged, or has zeroes.
        seen.highest = seen.highest.max((term > 0).then_some(EntryId { term, index }));
        if kind == RaftKind::Entry {
            seen.last_entry_at = Some(lsn);
        }
    }

    pub(super) fn end(&mut self, report: &ReplayReport) {
        self.damage = report.damage.iter().map(|damage| damage.lsns.clone()).collect();
        self.checkpointed = report.checkpointed;
    }

    /// The last positions that could not be read.
    pub(super) fn last_damage(&self) -> Option<Range<Lsn>> {
        self.damage.iter().max_by_key(|lsns| lsns.end).cloned()
    }

    /// Returns the loss of a group and its last readable entry. `is_unbroken` says that its records have no gap.
    pub(super) fn of(&self, group: u16, is_unbroken: bool) -> (Loss, Option<EntryId>) {
        let seen = self.groups.get(&group);
        let last_entry_at = seen.and_then(|seen| seen.last_entry_at);
        let hides_entries =
            |lsns: &Range<Lsn>| last_entry_at < Some(lsns.end) && Some(lsns.start) < self.checkpointed;
        let loss = match self.damage.iter().any(hides_entries) {
            true => Loss::Unknown,
            false if is_unbroken => Loss::End,
            false => Loss::Gap,
        };
        (loss, seen.and_then(|seen| seen.highest))
    }
}
