//! Replicated streams. As with [queues](crate::replication), the leader proposes each change, and every replica makes
//! those that are committed.
//!
//! * Readers get committed messages only. So each leader has what they have read, under the same numbers.
//! * The leader decides which messages are too much or too old, and the others remove them, too.
//! * A stored offset counts at once for the leader. The next one knows those that are committed; readers say how far
//!   they are.

use std::collections::BTreeMap;

use posthouse_model::ids::{Lsn, QueueId, Seq};
use posthouse_model::message::chunk::{Chunk, ChunkBuilder, Records};
use posthouse_model::queue_record::{Payload, QueueRecord};

use super::Stream;
use super::cache::Cache;
use super::offsets::Offsets;
use super::table::{KIND_OPEN, Table};
use super::tier::Object;
use crate::delivery::consumers::Consumers;
use crate::durable::apply::{Holder, apply};
use crate::durable::restore::restore_stream;
use crate::durable::{DurableQueue, QueueState, Segments};
use crate::notes::{self, Note, Remembered};
use crate::removal::removed::Removed;

/// The state of a replica beside its messages.
#[derive(Clone, Debug, Default)]
pub(super) struct Replication {
    /// Another replica decides on changes.
    follows: bool,
    /// The number after the last one that was promised to a message.
    promised: Seq,
    /// Messages below are to be removed, once that is committed.
    condemned: Seq,
    /// The part of them whose removal is not proposed yet.
    unproposed: Option<(Seq, Seq)>,
    /// The committed offsets, by name.
    offsets: BTreeMap<Box<[u8]>, Seq>,
    /// Notes that were proposed in this leadership, and how many of them are applied.
    notes_proposed: u64,
    notes_applied: u64,
}

/// The changes that a leader has proposed up to some moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Proposed {
    end: Seq,
    notes: u64,
}

impl Replication {
    /// Returns the notes of offsets, for a checkpoint.
    pub(super) fn notes(&self) -> impl Iterator<Item = Note> + '_ {
        self.offsets.iter().map(|(name, next)| Note::offset(name, Some(*next)))
    }

    /// Decides that messages below `floor` are to be removed. The oldest one has the number `first`.
    pub(super) fn condemn(&mut self, first: Seq, floor: Seq) {
        if floor > self.condemned {
            let first = self.unproposed.map_or(first.max(self.condemned), |(first, _)| first);
            // A client may have removed all messages of the segment, which only a record drops. No range is empty.
            (self.condemned, self.unproposed) = (floor, Some((first.min(floor - 1), floor - 1)));
        }
    }
}

impl<L: Copy, W: Clone> Stream<L, W> {
    /// Turns on replication: from now on every change is proposed first.
    pub fn replicate(&mut self) {
        if self.replication.is_none() {
            self.table.is_replicated = true;
            let offsets = self.stored_offsets().into_iter().map(|stored| (stored.name, stored.next));
            self.replication =
                Some(Box::new(Replication { offsets: offsets.collect(), ..Default::default() }));
        }
    }

    /// Returns whether changes are proposed first.
    pub fn is_replicated(&self) -> bool {
        self.replication.is_some()
    }

    /// Returns whether another replica decides on changes.
    pub fn is_following(&self) -> bool {
        self.replication.as_ref().is_some_and(|replication| replication.follows)
    }

    /// Becomes a follower. Forgets readers and uncommitted proposals.
    pub fn follow(&mut self) {
        self.replicate();
        let next_seq = self.next_seq();
        let Some(replication) = self.replication.as_mut().filter(|replication| !replication.follows) else {
            return;
        };
        let offsets = std::mem::take(&mut replication.offsets);
        self.offsets = Offsets::default();
        offsets.iter().for_each(|(name, next)| self.offsets.restore(name, *next, next_seq));
        **replication = Replication { follows: true, offsets, ..Replication::default() };
        self.publishers.forget_from(next_seq);
        self.table.follow();
        self.readers.clear();
        self.waiting.clear();
        self.ahead.clear();
        self.has_work = false;
        (self.cache, self.consumers) = (Cache::default(), Consumers::default());
    }

    /// Becomes the leader. Everything that earlier leaders committed must be applied.
    pub fn lead(&mut self) {
        if let Some(replication) = &mut self.replication {
            replication.follows = false;
        }
    }

    /// Returns what is proposed so far, after [`Self::take_notes`].
    pub fn proposed(&self) -> Proposed {
        let notes = self.replication.as_ref().map_or(0, |replication| replication.notes_proposed);
        Proposed { end: self.next_number(), notes }
    }

    /// Returns whether that is applied. The answer means nothing in another leadership.
    pub fn has_applied(&self, proposed: Proposed) -> bool {
        let notes = self.replication.as_ref().map_or(0, |replication| replication.notes_applied);
        self.next_seq() >= proposed.end && notes >= proposed.notes
    }

    pub(super) fn count_proposed(&mut self, notes: usize) {
        if let Some(replication) = self.replication.as_mut().filter(|replication| !replication.follows) {
            replication.notes_proposed += notes as u64;
        }
    }

    /// Returns the number that the next message to be proposed gets.
    pub fn next_number(&self) -> Seq {
        let promised = self.replication.as_ref().map_or(0, |replication| replication.promised);
        promised.max(self.next_seq())
    }

    /// Promises numbers to `count` messages that are about to be proposed. Returns the first one's.
    pub(crate) fn promise(&mut self, count: u32) -> Seq {
        let first = self.next_number();
        // A batch may still arrive after the leadership has ended. It is not proposed.
        if let Some(replication) = self.replication.as_mut().filter(|replication| !replication.follows) {
            replication.promised = first + Seq::from(count);
        }
        first
    }

    /// Returns whether messages are removed, and that is to be logged or proposed.
    pub(crate) fn has_removed(&self) -> bool {
        self.unlogged.is_some()
            || self.replication.as_ref().is_some_and(|replication| replication.unproposed.is_some())
    }

    /// Returns the messages that are to be removed since the last call.
    pub(crate) fn take_removed(&mut self) -> Removed {
        let range = self.replication.as_mut().and_then(|replication| replication.unproposed.take());
        Removed { ranges: self.unlogged.take().into_iter().chain(range).collect(), persistent: true }
    }

    /// Makes a change that is committed; its record is at `lsn` in the log.
    pub(crate) fn apply(&mut self, record: QueueRecord<'_>, lsn: Lsn, wakes: &mut Vec<W>) {
        apply(&mut Replica { stream: self, lsn, wakes }, record);
    }

    /// Returns a snapshot of the stream `id` for a lagging replica, without its blocks. Its messages are [`Gathered`].
    pub(crate) fn copy(&mut self, id: QueueId) -> QueueState<()> {
        self.window.close_tail();
        // Every message is then in a block, if only a planned one.
        self.blocks.plan(&self.window, Lsn::MAX, usize::MAX, &mut Vec::new());
        let next_seq = self.next_seq();
        QueueState {
            id,
            next_seq,
            floor: self.floor,
            covered: next_seq,
            delivered_below: self.floor,
            blocks: Vec::new(),
            notes: self.notes_below(next_seq),
            attempts: Vec::new(),
            delays: Vec::new(),
            delivery_times: Vec::new(),
        }
    }

    /// Replaces everything in a stream that [follows](Self::is_following) by the state of another replica.
    pub(crate) fn replace(&mut self, mut state: DurableQueue<L>, segments: &mut impl Segments<L>) {
        if !self.is_following() {
            return;
        }
        state.close();
        let mut released = self.take_released();
        released.reserve(self.blocks.len());
        released.extend(self.blocks().filter_map(|block| block.stored).map(|(location, _)| location));
        // Their memory is free for the new ones.
        self.blocks.restore(Vec::new());
        *self = restore_stream(self.settings.clone(), state, segments).0;
        self.blocks.release(released);
        self.follow();
    }
}

/// A stream while it applies the record at `lsn`. It has no attempts and no delays.
struct Replica<'a, L, W> {
    stream: &'a mut Stream<L, W>,
    lsn: Lsn,
    wakes: &'a mut Vec<W>,
}

impl<L: Copy, W: Clone> Holder for Replica<'_, L, W> {
    fn entered_below(&self, first: Seq) -> Seq {
        let next_seq = self.stream.next_seq();
        debug_assert!(
            next_seq == first || next_seq < first && self.stream.is_following(),
            "messages enter in the order of their numbers"
        );
        next_seq
    }

    fn add(&mut self, first: Seq, count: u32, messages: Payload<'_>) {
        let stream = &mut *self.stream;
        stream.window.skip_to(first);
        if count == 0 {
            return;
        }
        if stream.is_following() {
            // The leader knows them since it has proposed the messages.
            let covered = stream.covered();
            stream.publishers.restore_from(first, Records::new(messages.bytes()), covered);
        }
        match messages {
            Payload::Shared(chunk) => stream.push_shared(chunk, self.lsn, self.wakes),
            Payload::Copy(records) => stream.push_copied(records, count, self.lsn, self.wakes),
        };
    }

    /// A stream removes only its oldest messages.
    fn remove(&mut self, _: Seq, last: Seq) {
        let floor = self.stream.floor.max(last.saturating_add(1));
        self.stream.remove_below(floor, self.wakes);
    }

    fn set_note(&mut self, key: &[u8], value: Option<&[u8]>) {
        let stream = &mut *self.stream;
        let next_seq = stream.next_seq();
        if let Some(replication) = stream.replication.as_mut().filter(|replication| !replication.follows) {
            replication.notes_applied += 1;
        }
        if Table::is_for(key) {
            stream.table.commit(key, value.unwrap_or_default());
            if key.first() == Some(&KIND_OPEN) && value.is_none() {
                stream.consumers.wake(u64::MAX, self.wakes);
            } else if let Some(object) = Object::of_note(key, value.unwrap_or_default()) {
                stream.replace_by(&object, self.wakes);
            }
        } else if let Some(Remembered::Publisher(name, id, seq)) = notes::read(key, value.unwrap_or_default())
        {
            stream.admit_publisher(name, id, seq);
        } else if let Some(horizon) = notes::Horizon::read(key, value.unwrap_or_default()) {
            stream.publishers.set_horizon(horizon, next_seq);
        }
        let (Some(replication), Some(name)) = (&mut stream.replication, notes::name_of_offset(key)) else {
            return;
        };
        if let Some(Remembered::Offset(_, next)) = value.and_then(|value| notes::read(key, value)) {
            replication.offsets.insert(name.into(), next);
            if replication.follows {
                stream.offsets.restore(name, next, next_seq);
            }
        } else {
            replication.offsets.remove(name);
            if replication.follows {
                stream.offsets.forget(name);
            }
        }
    }
}

/// Messages of a stream that are gathered to be copied: a run of numbers, which may have been in other blocks before.
#[derive(Debug)]
pub struct Gathered {
    first: Seq,
    next: Seq,
    end: Seq,
    builder: ChunkBuilder,
}

impl Gathered {
    /// Gathers `span` messages from the number `first` on.
    pub fn new(first: Seq, span: u32) -> Self {
        Self { first, next: first, end: first + Seq::from(span), builder: ChunkBuilder::default() }
    }

    /// Returns the number of the next message that may be missing.
    pub fn next(&self) -> Option<Seq> {
        (self.next < self.end).then_some(self.next)
    }

    /// Takes what is needed of a chunk that covers `first..end`.
    pub fn take(&mut self, (first, end): (Seq, Seq), chunk: &Chunk) {
        for record in chunk.records() {
            self.builder.copy_within(
                &record,
                first + Seq::from(record.delta()),
                self.next..self.end,
                self.first,
            );
        }
        self.next = end.max(self.next);
    }

    /// Returns the messages; none if all of them are removed.
    pub fn finish(self) -> Option<Chunk> {
        (!self.builder.is_empty()).then(|| self.builder.finish())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removal_of_an_emptied_segment_is_no_reversed_range() {
        let mut replication = Replication::default();
        replication.condemn(5, 5);
        assert_eq!(replication.unproposed, Some((4, 4)));
    }
}
