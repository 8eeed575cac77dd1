//! The bounds that a replica has applied. They are notes of its group's pseudo-queue (`lanes.rs`), little-endian:
//!
//! ```text
//! key "bounds"                 value: term u32, whose leader keeps bounds. All bounds so far follow in the same entry
//! key "bounds-all"             value: term u32, from which on all nodes keep bounds. Release 0.3 ignores it
//! key "bound" | backlog u64    value: the bound u64; empty if the queue is gone
//! ```
//!
//! Versions without bounds ignore these notes, and leave all of them out of their checkpoints and snapshots.

use std::collections::BTreeMap;

use posthouse_model::ids::QueueId;
use posthouse_queue::notes::Note;

const KEY_TERM: &[u8] = b"bounds";
const KEY_ALL: &[u8] = b"bounds-all";
const KEY_BOUND: &[u8] = b"bound";

#[derive(PartialEq, Default, Debug)]
pub(super) struct AppliedBounds {
    /// The last term in which they were kept.
    pub(super) term: Option<u32>,
    /// The last term whose leader knew that all nodes keep them.
    pub(super) kept_by_all: Option<u32>,
    /// By the ids that backlogs have in the log. Nothing that is still there has left the other backlogs.
    pub(super) by_backlog: BTreeMap<QueueId, u64>,
}

pub(super) fn of_term(term: u32) -> Note {
    Note { key: KEY_TERM.to_vec(), value: term.to_le_bytes().to_vec() }
}

pub(super) fn of_all_nodes(term: u32) -> Note {
    Note { key: KEY_ALL.to_vec(), ..of_term(term) }
}

/// The note that sets the bound of a backlog, or deletes the bound.
pub fn of_bound(backlog: QueueId, bound: Option<u64>) -> Note {
    let value = bound.into_iter().flat_map(u64::to_le_bytes).collect();
    Note { key: [KEY_BOUND, &backlog.0.to_le_bytes()].concat(), value }
}

impl AppliedBounds {
    /// Applies a note of an entry.
    pub(super) fn apply(&mut self, key: &[u8], value: &[u8]) {
        if key == KEY_TERM {
            self.by_backlog.clear();
        }
        self.restore(key, value);
    }

    /// Restores a note of a checkpoint or snapshot, in any order. Notes of other kinds are ignored.
    pub(super) fn restore(&mut self, key: &[u8], value: &[u8]) {
        if key == KEY_TERM {
            self.term = value.try_into().ok().map(u32::from_le_bytes);
        } else if key == KEY_ALL {
            self.kept_by_all = value.try_into().ok().map(u32::from_le_bytes);
        } else if let Some(Ok(backlog)) = key.strip_prefix(KEY_BOUND).map(<[u8; 8]>::try_from) {
            let backlog = QueueId(u64::from_le_bytes(backlog));
            match value {
                [] => self.by_backlog.remove(&backlog),
                _ => self.by_backlog.insert(backlog, value.try_into().map_or(u64::MAX, u64::from_le_bytes)),
            };
        }
    }

    pub(super) fn notes(&self) -> Vec<Note> {
        let bounds = self.by_backlog.iter().map(|(&backlog, &bound)| of_bound(backlog, Some(bound)));
        self.term.map(of_term).into_iter().chain(self.kept_by_all.map(of_all_nodes)).chain(bounds).collect()
    }
}

/// Applies a note, and restores the bounds from the notes that they would leave.
#[cfg(feature = "fuzzing")]
pub fn fuzz(input: &[u8]) {
    let (key, value) = posthouse_model::fuzzing::key_and_value(input);
    crate::replication::seals::Seals::default().apply(key, value);
    let (mut applied, mut restored) = (AppliedBounds::default(), AppliedBounds::default());
    applied.apply(key, value);
    applied.notes().iter().for_each(|note| restored.restore(&note.key, &note.value));
    assert_eq!(restored, applied);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn encoding_is_stable() {
        let bytes = |note: Note| [note.key, note.value].join(&b'=');
        assert_eq!(bytes(of_term(3)), b"bounds=\x03\0\0\0");
        assert_eq!(bytes(of_bound(QueueId(7), Some(9))), b"bound\x07\0\0\0\0\0\0\0=\x09\0\0\0\0\0\0\0");
    }

    proptest! {
        #[test]
        fn any_notes_leave_a_state_that_a_checkpoint_restores(
            notes in prop::collection::vec(
                ("bound(s|s-all|[ab]{8}|.*)", prop::collection::vec(any::<u8>(), 0..10)),
                0..9,
            ),
        ) {
            let (mut applied, mut restored) = (AppliedBounds::default(), AppliedBounds::default());
            notes.iter().for_each(|(key, value)| applied.apply(key.as_bytes(), value));
            applied.notes().iter().rev().for_each(|note| restored.restore(&note.key, &note.value));
            prop_assert_eq!(restored, applied);
        }
    }
}
