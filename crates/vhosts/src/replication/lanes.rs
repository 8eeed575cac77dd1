//! Which messages replication groups have taken from each node of the cluster. A group's entries record this as notes
//! of a pseudo-queue without a definition, so checkpoints and recovery treat them like any other notes.

use std::collections::BTreeMap;
use std::sync::Arc;

use posthouse_cluster::copying;
use posthouse_cluster::lanes::{Mark, Receiver};
use posthouse_cluster::log::entry::EntryId;
use posthouse_model::ids::{Lsn, QueueId};
use posthouse_model::queue_record::QueueRecord;
use posthouse_model::sync::{Mutex, MutexGuard};
use posthouse_queue::durable;
use posthouse_queue::notes::Note;
use posthouse_storage::checkpoint::QueueState;

use super::bounds::Bounds;
use crate::commit::book::Book;
use crate::replication::ids::GroupId;
use crate::replication::nodes::NodeNumber;
use crate::replication::seals::Seals;

/// The lane state by group; empty on a standalone broker.
#[derive(Default)]
pub struct Lanes {
    receivers: BTreeMap<u16, Arc<Mutex<Receiver>>>,
    /// The other notes that entries have for the pseudo-queues.
    bounds: BTreeMap<u16, Bounds>,
    /// And those of commits.
    books: BTreeMap<u16, Book>,
    /// And those of moving queues.
    seals: BTreeMap<u16, Seals>,
    /// The last entry of the snapshot installed for each group.
    copied: Mutex<BTreeMap<u16, EntryId>>,
    /// The log position at which each lost replica restarted.
    anew: Mutex<BTreeMap<u16, Lsn>>,
    /// The fences of those replicas.
    fences: Mutex<BTreeMap<u16, EntryId>>,
}

/// No node has this number.
const RESERVED_NODE: NodeNumber = NodeNumber(u16::MAX);

/// The queue that has the notes of a group.
pub fn queue_of(group: GroupId) -> QueueId {
    QueueId(RESERVED_NODE.first_id() + u64::from(group.get()))
}

/// Returns the group whose notes this queue holds, if it is such a pseudo-queue.
pub fn group_of(queue: QueueId) -> Option<GroupId> {
    let number = queue.0.checked_sub(RESERVED_NODE.first_id())?;
    GroupId::new(u16::try_from(number).ok()?)
}

impl Lanes {
    /// Creates empty state for these groups.
    pub(super) fn of_groups(groups: &[u16]) -> Self {
        let receivers: BTreeMap<_, _> = groups.iter().map(|&group| (group, Arc::default())).collect();
        let bounds =
            receivers.keys().filter_map(|&group| Some((group, Bounds::new(GroupId::new(group)?)))).collect();
        let books = receivers.keys().map(|&group| (group, Book::default())).collect();
        let seals = receivers.keys().map(|&group| (group, Seals::default())).collect();
        Self { receivers, bounds, books, seals, ..Self::default() }
    }

    /// The unfinished commits of a group.
    pub fn book(&self, group: u16) -> Option<&Book> {
        self.books.get(&group)
    }

    /// The queues that have left a group, or are ready to enter it.
    pub fn seals(&self, group: u16) -> Option<&Seals> {
        self.seals.get(&group)
    }

    /// How far messages may have left the queues of a group.
    pub fn bounds(&self, group: u16) -> Option<&Bounds> {
        self.bounds.get(&group)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.receivers.is_empty()
    }

    /// The groups that this node has or may get.
    pub fn groups(&self) -> impl Iterator<Item = u16> + '_ {
        self.receivers.keys().copied()
    }

    /// A group's receiver, to be shared with its shard.
    pub fn receiver(&self, group: u16) -> Option<Arc<Mutex<Receiver>>> {
        self.receivers.get(&group).cloned()
    }

    fn lock(&self, group: u16) -> Option<MutexGuard<'_, Receiver>> {
        self.receivers.get(&group).map(|receiver| receiver.lock())
    }

    /// Restores a group's lane state from the notes of a checkpoint or snapshot.
    pub fn restore<'a>(&self, group: GroupId, notes: impl Iterator<Item = (&'a [u8], &'a [u8])>) {
        let notes: Vec<_> = notes.collect();
        self.bounds(group.get()).inspect(|bounds| bounds.restore(&notes));
        self.book(group.get()).inspect(|book| book.restore(notes.iter().copied()));
        self.seals(group.get()).inspect(|seals| seals.restore(&notes));
        let mut marks = Vec::new();
        for (key, value) in notes {
            if let Some((group, last)) = copying::of_note(key, value) {
                self.note_copy(group, last);
            } else if let Some((group, from)) = copying::of_note_anew(key, value) {
                self.anew.lock().insert(group, from);
            } else if let Some((group, fence)) = copying::of_note_fence(key, value) {
                self.fences.lock().insert(group, fence);
            } else {
                marks.extend(Mark::of_note(key, value));
            }
        }
        if let Some(mut receiver) = self.lock(group.get()) {
            *receiver = Receiver::new(marks.into_iter().collect());
        }
    }

    /// Clears the lane state of a group whose replica restarts at this log position.
    pub fn begin_anew(&self, group: u16, from: Lsn, fence: Option<EntryId>) {
        if let Some(mut receiver) = self.lock(group) {
            *receiver = Receiver::default();
        }
        self.bounds(group).inspect(|bounds| bounds.restore(&[]));
        self.book(group).inspect(|book| book.restore(std::iter::empty()));
        self.seals(group).inspect(|seals| seals.restore(&[]));
        self.copied.lock().remove(&group);
        self.anew.lock().insert(group, from);
        self.fences.lock().extend(fence.map(|fence| (group, fence)));
    }

    /// Records that a group's queues and lane state come from a snapshot of all entries up to `last`.
    pub fn note_copy(&self, group: u16, last: EntryId) {
        self.copied.lock().insert(group, last);
    }

    /// Applies the marks in an entry.
    pub fn apply(&self, group: u16, records: &[QueueRecord<'_>]) {
        let Some(mut receiver) = self.lock(group) else { return };
        for record in records {
            let QueueRecord::Note { key, value } = record else { continue };
            match Mark::of_note(key, value) {
                Ok(mark) => receiver.apply(&mark),
                Err(_) => {
                    self.bounds(group).inspect(|bounds| bounds.apply(key, value));
                    self.book(group).inspect(|book| book.apply(key, value));
                    self.seals(group).inspect(|seals| seals.apply(key, value));
                }
            }
        }
    }

    /// Records that this node leads a group in `term`, or no longer leads it.
    pub fn change_term(&self, group: u16, term: Option<u32>) {
        if let Some(mut receiver) = self.lock(group) {
            match term {
                Some(term) => receiver.lead(term),
                None => receiver.follow(),
            }
        }
    }

    /// Returns the lane state of all groups, for a checkpoint.
    pub fn states(&self) -> impl Iterator<Item = QueueState> + '_ {
        self.receivers.keys().filter_map(|&group| {
            let mut state = self.state(group)?;
            let (copied, anew) =
                (self.copied.lock().get(&group).copied(), self.anew.lock().get(&group).copied());
            state.notes.extend(copied.map(|last| note(copying::to_note(group, last))));
            state.notes.extend(anew.map(|from| note(copying::to_note_anew(group, from))));
            let fence = self.fences.lock().get(&group).copied();
            state.notes.extend(fence.map(|fence| note(copying::to_note_fence(group, fence))));
            (!state.notes.is_empty()).then_some(state)
        })
    }

    /// Returns a group's lane state, for a snapshot.
    pub fn copy<L>(&self, group: u16) -> Option<durable::QueueState<L>> {
        self.state(group)
    }

    fn state<L>(&self, group: u16) -> Option<durable::QueueState<L>> {
        let others = self
            .bounds(group)?
            .notes()
            .into_iter()
            .chain(self.book(group)?.notes())
            .chain(self.seals(group)?.notes());
        let (id, receiver) = (queue_of(GroupId::new(group)?), self.lock(group)?);
        let marks = receiver.taken().marks().map(|mark| note(mark.to_note()));
        Some(durable::QueueState::of_notes(id, marks.chain(others).collect()))
    }
}

fn note((key, value): (Vec<u8>, Vec<u8>)) -> Note {
    Note { key, value }
}
