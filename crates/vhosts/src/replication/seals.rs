//! What a group's log says of moving queues. These are notes of its pseudo-queue (`replication/lanes.rs`):
//!
//! ```text
//! key "move" | queue u64     value: state u8 | serial number u64
//! state: 1 the successor is complete, 2 the queue is sealed
//! ```
//!
//! Little-endian. A seal outlives its queue, because a node that was cut off may still send messages for that.

use std::collections::BTreeMap;

use posthouse_model::ids::QueueId;
use posthouse_model::sync::{Mutex, MutexGuard};
use posthouse_queue::notes::Note;

use crate::queue::handle::QueueHandle;
use crate::queue::services::Services;

const KEY: &[u8] = b"move";
const COMPLETE: u8 = 1;
const SEALED: u8 = 2;

/// The notes that a group keeps of moves that have ended.
const NOTES_MAX: usize = 4096;

/// How far the seal of a queue is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Seal {
    /// This node has proposed it in its last leadership.
    Proposed,
    /// The group has committed the seal.
    Applied,
}

/// The notes of one group.
#[derive(Default)]
pub struct Seals {
    /// The lock is a leaf.
    state: Mutex<State>,
    roles: Mutex<()>,
    /// Held while a queue is closed and sealed.
    pub turn: Mutex<()>,
}

#[derive(Default)]
struct State {
    applied: BTreeMap<QueueId, (u8, u64)>,
    proposed: Vec<QueueId>,
    /// The queue that is about to be sealed.
    closed: Option<QueueId>,
}

fn note(queue: QueueId, value: Option<(u8, u64)>) -> Note {
    let value = value.map(|(state, serial)| [&[state][..], &serial.to_le_bytes()].concat());
    Note { key: [KEY, &queue.0.to_le_bytes()].concat(), value: value.unwrap_or_default() }
}

impl Services {
    /// The seal of a queue, if this node's replica of its group knows of one.
    #[inline]
    pub fn seal_of(&self, queue: &QueueHandle) -> Option<Seal> {
        self.groups()?.lanes().seals(queue.definition.group?.get())?.of(queue.id)
    }
}

impl Seals {
    /// Keeps others from changing the role of the group, or of one of its queues. It is locked before the bounds.
    pub fn lock_roles(&self) -> MutexGuard<'_, ()> {
        self.roles.lock()
    }

    /// How far the seal of a queue is; none if the queue is not sealed.
    pub fn of(&self, queue: QueueId) -> Option<Seal> {
        let state = self.state.lock();
        match state.applied.get(&queue) {
            Some((SEALED, _)) => Some(Seal::Applied),
            _ => state.proposed.contains(&queue).then_some(Seal::Proposed),
        }
    }

    /// Whether a queue takes no more parts of transactions.
    pub fn is_closed(&self, queue: QueueId) -> bool {
        let closed = self.state.lock().closed;
        closed == Some(queue) || self.of(queue).is_some()
    }

    /// Names the queue that is about to be sealed, or none. See [`Self::is_closed`].
    pub fn close(&self, queue: Option<QueueId>) {
        let before = std::mem::replace(&mut self.state.lock().closed, queue);
        debug_assert!(before.is_none() || queue.is_none(), "a group closes one queue at a time");
    }

    /// Whether a successor has everything. It may be in use then, so nothing more is copied to it.
    pub fn is_complete(&self, queue: QueueId) -> bool {
        self.state.lock().applied.contains_key(&queue)
    }

    /// Returns the note that says so.
    pub fn completion(&self, queue: QueueId) -> Note {
        self.next_note(queue, COMPLETE)
    }

    /// Returns the note that seals a queue, which counts as sealed from now on.
    pub fn propose(&self, queue: QueueId) -> Note {
        debug_assert!(
            self.state.lock().closed == Some(queue),
            "a queue is closed to transactions before it is sealed"
        );
        self.state.lock().proposed.push(queue);
        self.next_note(queue, SEALED)
    }

    fn next_note(&self, queue: QueueId, state: u8) -> Note {
        let last = self.state.lock().applied.values().map(|(_, serial)| *serial).max();
        note(queue, Some((state, last.map_or(0, |last| last.saturating_add(1)))))
    }

    /// Returns the deletion of the oldest note, if there are too many. It spares the queues that are still `moving`.
    pub fn eviction(&self, moving: &[QueueId]) -> Option<Note> {
        let applied = &self.state.lock().applied;
        let ended = applied.iter().filter(|(queue, _)| applied.len() >= NOTES_MAX && !moving.contains(queue));
        ended.min_by_key(|(_, (_, serial))| *serial).map(|(queue, _)| note(*queue, None))
    }

    /// Begins a leadership: earlier proposals are applied or lost.
    pub fn forget_proposed(&self) {
        self.state.lock().proposed.clear();
    }

    /// Applies a note of the group. Notes of other kinds are ignored.
    pub(crate) fn apply(&self, key: &[u8], value: &[u8]) {
        let Some(Ok(queue)) = key.strip_prefix(KEY).map(<[u8; 8]>::try_from) else { return };
        let (queue, mut state) = (QueueId(u64::from_le_bytes(queue)), self.state.lock());
        match <[u8; 9]>::try_from(value) {
            Ok([kind, serial @ ..]) => state.applied.insert(queue, (kind, u64::from_le_bytes(serial))),
            Err(_) => state.applied.remove(&queue),
        };
        if value.first() == Some(&SEALED) {
            state.proposed.retain(|other| *other != queue);
        }
    }

    /// Replaces the notes by those of a checkpoint or snapshot.
    pub(crate) fn restore(&self, notes: &[(&[u8], &[u8])]) {
        self.state.lock().applied.clear();
        notes.iter().for_each(|(key, value)| self.apply(key, value));
    }

    /// Returns the notes for a checkpoint or snapshot.
    pub(crate) fn notes(&self) -> Vec<Note> {
        self.state.lock().applied.iter().map(|(queue, value)| note(*queue, Some(*value))).collect()
    }
}
