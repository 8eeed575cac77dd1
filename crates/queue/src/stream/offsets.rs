//! Stored offsets, at which named readers resume, and groups with a single active reader.
//!
//! A named reader's offset follows its settlements: it is the number of its oldest unsettled message, or of the next
//! one to be delivered. So messages that are lost with a reader are delivered again. Among readers of one name, the
//! last one to start moves the offset; in a group, the active one does.
//!
//! The active reader of a group follows from the readers' order of arrival and from a number that differs for each
//! partition of a super stream, which spreads the partitions over the group's readers. The next reader takes over when
//! the active one leaves, or has settled all its messages after another one was chosen.
//!
//! A reader may have made [progress](Progress) under another leader of the stream. It resumes there, and stays the
//! active reader of its group if it was.

use std::collections::{BTreeMap, VecDeque};

use posthouse_model::args::streams::StreamOffset;
use posthouse_model::ids::Seq;

use super::Stream;
use super::progress::Progress;
use crate::chunks::ranges::SeqRanges;
use crate::delivery::consumers::ConsumerId;
use crate::delivery::single_active::Activity;
use crate::notes::Note;

/// Names whose offsets a stream remembers.
pub const NAMES_MAX: usize = 100_000;

/// Bytes of a name.
pub const NAME_BYTES_MAX: usize = 255;

/// There are [`NAMES_MAX`] names already.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TooManyNames;

/// A stored offset as it is shown.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredOffset {
    /// The name of its readers.
    pub name: Box<[u8]>,
    /// The number of the next message to be read.
    pub next: Seq,
}

#[derive(Clone, Debug)]
struct Entry {
    /// The next message to be read; none until that is known.
    next: Option<Seq>,
    /// The reader that moves the offset.
    reader: Option<ConsumerId>,
    /// The readers that take turns, in the order in which they came; empty when they do not.
    group: VecDeque<ConsumerId>,
    /// The one of them whose turn it is; the one that moves the offset, too.
    active: Option<ConsumerId>,
    /// The index of the reader that should be active, modulo the size of the group.
    turn: u64,
}

impl Entry {
    fn at(next: Option<Seq>) -> Self {
        Self { next, reader: None, group: VecDeque::new(), active: None, turn: 0 }
    }

    /// Returns the reader whose turn it should be.
    fn wanted(&self) -> Option<ConsumerId> {
        let at = self.turn.checked_rem(self.group.len() as u64)?;
        self.group.get(at as usize).copied()
    }
}

/// The names of a stream's readers.
#[derive(Clone, Debug, Default)]
pub(super) struct Offsets {
    by_name: BTreeMap<Box<[u8]>, Entry>,
    /// Notes that were not taken yet.
    changed: Vec<Note>,
}

/// The messages that a named reader has not settled.
#[derive(Clone, Debug)]
pub(super) struct Tracking {
    name: Box<[u8]>,
    /// Set in a group: the index of the reader that should be active, modulo the size of the group.
    turn: Option<u64>,
    /// Where it begins when nothing is stored.
    start: StreamOffset,
    outstanding: SeqRanges,
    /// The oldest message that it has requeued; the offset does not move past it.
    requeued: Option<Seq>,
}

impl Tracking {
    pub(super) fn new(name: Box<[u8]>, turn: Option<u64>, start: StreamOffset, progress: Progress) -> Self {
        let Progress { next: _, returned: requeued, held: outstanding } = progress;
        Self { name, turn, start, outstanding, requeued }
    }

    /// Records delivered messages.
    pub(super) fn note_delivered(&mut self, first: Seq, last: Seq) {
        self.outstanding.insert(first, last);
    }

    /// Returns the oldest message that is not settled, given where the reader goes on.
    fn next(&self, cursor: Seq) -> Seq {
        let oldest = self.outstanding.first().map_or(cursor, |(first, _)| first);
        self.requeued.map_or(oldest, |seq| seq.min(oldest))
    }
}

impl Offsets {
    pub(super) fn len(&self) -> usize {
        self.by_name.len()
    }

    /// Restores an offset after a restart. A number that was lost with its message now belongs to another message.
    pub(super) fn restore(&mut self, name: &[u8], next: Seq, next_seq: Seq) {
        self.by_name.insert(name.into(), Entry::at(Some(next.min(next_seq))));
    }

    /// Forgets an offset that no reader has.
    pub(super) fn forget(&mut self, name: &[u8]) {
        self.by_name.remove(name);
    }

    fn store(&mut self, name: &[u8], next: Seq) {
        if let Some(entry) = self.by_name.get_mut(name).filter(|entry| entry.next != Some(next)) {
            entry.next = Some(next);
            self.changed.push(Note::offset(name, Some(next)));
        }
    }

    /// Returns the notes of all stored offsets.
    pub(super) fn notes(&self) -> impl Iterator<Item = Note> + '_ {
        self.iter().map(|(name, next)| Note::offset(name, Some(next)))
    }

    fn iter(&self) -> impl Iterator<Item = (&[u8], Seq)> {
        self.by_name.iter().filter_map(|(name, entry)| Some((&**name, entry.next?)))
    }
}

impl<L: Copy, W: Clone> Stream<L, W> {
    /// Returns the notes since the last call, oldest first.
    pub fn take_notes(&mut self) -> Vec<Note> {
        let mut notes = self.table.take_changed();
        notes.append(&mut self.offsets.changed);
        notes.append(&mut self.publishers.changed);
        self.count_proposed(notes.len());
        notes
    }

    /// Stores an offset as it is given.
    ///
    /// # Errors
    /// When the name is new, and there are too many.
    pub fn store_offset(&mut self, name: &[u8], next: Seq) -> Result<(), TooManyNames> {
        if !self.offsets.by_name.contains_key(name) {
            if self.offsets.by_name.len() >= NAMES_MAX {
                return Err(TooManyNames);
            }
            self.offsets.by_name.insert(name.into(), Entry::at(None));
        }
        self.offsets.store(name, next);
        Ok(())
    }

    /// Returns the offset that is stored for a name.
    pub fn stored_offset(&self, name: &[u8]) -> Option<Seq> {
        self.offsets.by_name.get(name)?.next
    }

    /// Returns the stored offsets, by name.
    pub fn stored_offsets(&self) -> Vec<StoredOffset> {
        self.offsets.iter().map(|(name, next)| StoredOffset { name: name.into(), next }).collect()
    }

    /// Forgets a stored offset; whether there was one. A reader that has the name stores it again.
    pub fn forget_offset(&mut self, name: &[u8]) -> bool {
        let Some(entry) = self.offsets.by_name.get_mut(name) else { return false };
        let stored = entry.next.take().is_some();
        if entry.reader.is_none() && entry.group.is_empty() {
            self.offsets.by_name.remove(name);
        }
        if stored {
            self.offsets.changed.push(Note::offset(name, None));
        }
        stored
    }

    /// Settles messages of a named reader. If another reader should be active, wakes it once this one has no unsettled
    /// messages.
    pub fn settle(&mut self, id: ConsumerId, ranges: &[(Seq, Seq)], wakes: &mut Vec<W>) {
        let Some(reader) = self.readers.get_mut(&id) else { return };
        let cursor = reader.cursor;
        let Some(tracking) = &mut reader.tracking else { return };
        for &(first, last) in ranges {
            tracking.outstanding.take_within(first, last);
        }
        if self.offsets.by_name.get(&tracking.name).is_some_and(|entry| entry.reader == Some(id)) {
            self.offsets.store(&tracking.name, tracking.next(cursor));
        }
        self.hand_over(id, wakes);
    }

    /// Requeues messages of a named reader: they are delivered again when it next starts.
    pub fn requeue(&mut self, id: ConsumerId, ranges: &[(Seq, Seq)], wakes: &mut Vec<W>) {
        let tracking = self.readers.get_mut(&id).and_then(|reader| reader.tracking.as_mut());
        let Some(tracking) = tracking else { return };
        for &(first, last) in ranges {
            tracking.outstanding.take_within(first, last);
            tracking.requeued = Some(tracking.requeued.map_or(first, |seq| seq.min(first)));
        }
        self.hand_over(id, wakes);
    }

    /// Re-evaluates a group's active reader after a reader has settled or requeued messages.
    fn hand_over(&mut self, id: ConsumerId, wakes: &mut Vec<W>) {
        let tracking = self.readers.get(&id).and_then(|reader| reader.tracking.as_deref());
        if let Some(Tracking { name, turn: Some(_), .. }) = tracking {
            self.choose(&name.clone(), wakes);
        }
    }

    /// Returns whether a reader is given messages: of a group only one is.
    pub fn activity(&self, id: ConsumerId) -> Activity {
        let tracking = self.readers.get(&id).and_then(|reader| reader.tracking.as_deref());
        let Some(tracking) = tracking.filter(|tracking| tracking.turn.is_some()) else { return Activity::Up };
        match self.offsets.by_name.get(&tracking.name) {
            Some(entry) if entry.active == Some(id) => Activity::SingleActive,
            _ => Activity::Waiting,
        }
    }

    /// Returns whether a reader may take: of a group the one that is active, unless it is another one's turn by now.
    pub(super) fn may_take(&self, id: ConsumerId) -> bool {
        let tracking = self.readers.get(&id).and_then(|reader| reader.tracking.as_deref());
        let Some(tracking) = tracking.filter(|tracking| tracking.turn.is_some()) else { return true };
        let entry = self.offsets.by_name.get(&tracking.name);
        entry.is_some_and(|entry| entry.active == Some(id) && entry.wanted() == Some(id))
    }

    /// Gives a named reader, which was just added, its place and maybe its turn. One that `resumes` goes on at its
    /// start.
    pub(super) fn join(
        &mut self,
        id: ConsumerId,
        resumes: bool,
        wakes: &mut Vec<W>,
    ) -> Result<(), TooManyNames> {
        let tracking = self.readers.get(&id).and_then(|reader| reader.tracking.as_deref());
        let Some(Tracking { name, turn, .. }) = tracking else { return Ok(()) };
        if self.offsets.by_name.len() >= NAMES_MAX && !self.offsets.by_name.contains_key(name) {
            return Err(TooManyNames);
        }
        let (name, turn) = (name.clone(), *turn);
        let entry = self.offsets.by_name.entry(name.clone()).or_insert_with(|| Entry::at(None));
        let Some(turn) = turn else {
            self.begin(id, resumes);
            return Ok(());
        };
        entry.group.push_back(id);
        entry.turn = turn;
        let (active, stored) = (entry.active, entry.next);
        if resumes && self.was_active(id, stored) && !self.has_outstanding(active) {
            self.activate(&name, id, true);
        }
        self.choose(&name, wakes);
        Ok(())
    }

    /// Lets a reader of a group go on from its own progress, after deliveries or settlements were lost on their way.
    /// It keeps its place in the group. Returns false for any other reader.
    pub fn rejoin(&mut self, id: ConsumerId, progress: &Progress, wakes: &mut Vec<W>) -> bool {
        let activity = self.activity(id);
        let tracking = self.readers.get_mut(&id).and_then(|reader| reader.tracking.as_deref_mut());
        let Some(tracking) = tracking.filter(|_| activity == Activity::SingleActive) else {
            return activity == Activity::Waiting;
        };
        let name = tracking.name.clone();
        // Progress below the stored offset is from an earlier turn of this reader.
        let stored = self.offsets.by_name.get(&name).and_then(|entry| entry.next);
        match progress.next.max(stored) {
            Some(next) => {
                tracking.outstanding = progress.held.clone();
                tracking.requeued =
                    progress.returned.filter(|&seq| Some(seq) >= stored).or(tracking.requeued);
                let offset = tracking.next(next).max(stored.unwrap_or(0));
                self.place(id, StreamOffset::Number(next));
                self.offsets.store(&name, offset);
            }
            None => self.begin(id, false),
        }
        self.choose(&name, wakes);
        true
    }

    /// Returns whether a reader was the active one under the former leader, given the offset that is stored for its
    /// group.
    fn was_active(&self, id: ConsumerId, stored: Option<Seq>) -> bool {
        self.has_outstanding(Some(id)) || self.reads_from(id) > stored
    }

    fn has_outstanding(&self, id: Option<ConsumerId>) -> bool {
        let tracking = id.and_then(|id| self.readers.get(&id)?.tracking.as_deref());
        tracking.is_some_and(|tracking| !tracking.outstanding.is_empty())
    }

    fn activate(&mut self, name: &[u8], id: ConsumerId, resumes: bool) {
        if let Some(entry) = self.offsets.by_name.get_mut(name) {
            entry.active = Some(id);
            self.begin(id, resumes);
        }
    }

    /// Removes a named reader and activates the next one of its group.
    pub(super) fn leave(&mut self, id: ConsumerId, wakes: &mut Vec<W>) {
        let tracking = self.readers.get_mut(&id).and_then(|reader| reader.tracking.take());
        let Some(tracking) = tracking else { return };
        let Some(entry) = self.offsets.by_name.get_mut(&tracking.name) else { return };
        entry.group.retain(|other| *other != id);
        for holder in [&mut entry.reader, &mut entry.active] {
            *holder = holder.filter(|other| *other != id);
        }
        if entry.next.is_none() && entry.reader.is_none() && entry.group.is_empty() {
            self.offsets.by_name.remove(&tracking.name);
        }
        self.choose(&tracking.name, wakes);
    }

    /// Activates the chosen reader of a group, once the active one has no unsettled messages.
    fn choose(&mut self, name: &[u8], wakes: &mut Vec<W>) {
        let Some(entry) = self.offsets.by_name.get(name) else { return };
        let Some(wanted) = entry.wanted().filter(|wanted| entry.active != Some(*wanted)) else { return };
        if !self.has_outstanding(entry.active) {
            self.activate(name, wanted, false);
            wakes.extend(self.consumers.run(wanted));
        }
    }

    /// Starts a named reader at its stored offset, or else at the requested one. A reader that `resumes` continues
    /// where it was.
    fn begin(&mut self, id: ConsumerId, resumes: bool) {
        let tracking = self.readers.get_mut(&id).and_then(|reader| reader.tracking.as_deref_mut());
        let Some(tracking) = tracking else { return };
        let resumed = match tracking.start {
            StreamOffset::Number(next) if resumes => Some(tracking.next(next)),
            _ => {
                (tracking.requeued, tracking.outstanding) = Default::default();
                None
            }
        };
        let (name, start) = (tracking.name.clone(), tracking.start);
        let Some(entry) = self.offsets.by_name.get_mut(&name) else { return };
        entry.reader = Some(id);
        if let Some(offset) = resumed {
            // Its last settlements may have been lost with the connection.
            let offset = entry.next.map_or(offset, |stored| stored.max(offset));
            self.place(id, start);
            return self.offsets.store(&name, offset);
        }
        if let Some(next) = entry.next {
            return self.place(id, StreamOffset::Number(next));
        }
        self.place(id, start);
        // The reader's place is promised from now on, if it is known and there.
        let known =
            self.readers.get(&id).filter(|reader| reader.seek_ms.is_none()).map(|reader| reader.cursor);
        if let Some(cursor) = known.filter(|cursor| *cursor <= self.next_seq()) {
            self.offsets.store(&name, cursor);
        }
    }
}
