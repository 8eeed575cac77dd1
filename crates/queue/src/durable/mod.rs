//! The durable state of a queue, and the one function by which records change it: `apply`.
//!
//! A restart applies the records of the log to a [`DurableQueue`], which is the state in the last checkpoint or an
//! empty one, and [`restore`] makes a live queue of the result. A live queue would not do: it needs its settings, and
//! numbers without gaps. [Replicas](crate::replication) apply records to live queues, by the same function.
//!
//! A record of the log may concern several queues, as a message that moves does: `storage/src/engine/replay.rs` takes
//! it apart. In the log, and so here, each priority of a queue is a queue of its own. `L` is the place of a chunk in a
//! segment. The owner of the state decides which chunks are in memory.

pub(crate) mod apply;
mod checkpoint;
mod chunk;
pub(crate) mod restore;
mod summary;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use posthouse_model::ids::{Seq, backlog_of, first_of_backlog};
use posthouse_model::message::chunk::{Chunk, Records};
use posthouse_model::message::headers::delivery_time;
use posthouse_model::message::record::{FLAG_DELIVERY_TIME, Record};
use posthouse_model::queue_record::attempts::AttemptRange;
use posthouse_model::queue_record::delays::{DelayMap, DelayRange};
use posthouse_model::queue_record::{Payload, QueueRecord};

use crate::stream::tier::Object;
use apply::{Holder, Retries};
pub use checkpoint::{BlockRef, QueueState, TakenStates};
use chunk::Growing;
pub use chunk::{DurableChunk, Source};
pub use restore::{Restored, Segments, restore, restore_following};

/// The durable state of a queue: see the module's documentation.
#[derive(PartialEq, Debug)]
pub struct DurableQueue<L> {
    next_seq: Seq,
    delivered_below: Seq,
    covered: Seq,
    /// Messages below are from the checkpoint or from an earlier record.
    entered_below: Seq,
    /// The checkpoint's floor, or the number after the highest one that a record has removed since.
    removed_below: Seq,
    notes: BTreeMap<Vec<u8>, Vec<u8>>,
    /// In ascending order, not overlapping.
    chunks: VecDeque<DurableChunk<L>>,
    /// The last chunk, into which small runs of messages are merged.
    growing: Option<Growing>,
    memory_bytes: usize,
    retries: Retries,
    delivery_times: DelayMap,
}

impl<L> Default for DurableQueue<L> {
    fn default() -> Self {
        Self {
            next_seq: 0,
            delivered_below: 0,
            covered: 0,
            entered_below: 0,
            removed_below: 0,
            notes: BTreeMap::new(),
            chunks: VecDeque::new(),
            growing: None,
            memory_bytes: 0,
            retries: Retries::default(),
            delivery_times: DelayMap::default(),
        }
    }
}

impl<L: Copy> Holder for DurableQueue<L> {
    fn entered_below(&self, _: Seq) -> Seq {
        self.entered_below
    }

    fn add(&mut self, first: Seq, count: u32, messages: Payload<'_>) {
        self.entered_below = first.saturating_add(count.into());
        match messages {
            Payload::Shared(chunk) => self.push_shared(first, chunk),
            Payload::Copy(records) => self.push_copied(first, records),
        }
    }

    fn remove(&mut self, first: Seq, last: Seq) {
        self.removed_below = self.removed_below.max(last.saturating_add(1));
        self.delivery_times.take_within(first, last);
        self.remove_from_chunks(first, last);
    }

    fn set_note(&mut self, key: &[u8], value: Option<&[u8]>) {
        match value {
            Some(value) => self.notes.insert(key.to_vec(), value.to_vec()),
            None => self.notes.remove(key),
        };
        if let Some(object) = value.and_then(|value| Object::of_note(key, value)) {
            self.replace_by(&object);
        }
    }

    fn retries(&mut self) -> Option<&mut Retries> {
        Some(&mut self.retries)
    }

    fn reserve_below(&mut self, end: Seq) {
        self.next_seq = self.next_seq.max(end);
    }
}

impl<L: Copy> DurableQueue<L> {
    /// Applies the next record of the log.
    pub fn apply(&mut self, record: QueueRecord<'_>) {
        apply::apply(self, record);
    }

    fn remove_from_chunks(&mut self, first: Seq, last: Seq) {
        let at = self.chunks.partition_point(|chunk| chunk.end() <= first);
        for chunk in self.chunks.iter_mut().skip(at).take_while(|chunk| chunk.first_seq <= last) {
            chunk.remove(first, last);
        }
        if let Some(growing) = &mut self.growing {
            growing.remove(first, last);
        }
    }

    /// Drops the messages and notes that an object replaces. A standby runs for long, so the notes of removed objects
    /// go as well.
    fn replace_by(&mut self, object: &Object<'_>) {
        self.reserve_below(object.numbers.end);
        self.remove_from_chunks(0, object.numbers.end - 1);
        let within = |keys: std::ops::Range<[u8; 9]>| keys.start.to_vec()..keys.end.to_vec();
        for keys in object.replaced_keys() {
            self.notes.extract_if(within(keys), |key, value| object.replaces(key, value)).for_each(drop);
        }
        self.notes.extract_if(within(Object::keys_below(self.removed_below)), |_, _| true).for_each(drop);
    }

    /// Returns whether no record had a message numbered `first` or above.
    pub fn is_new(&self, first: Seq) -> bool {
        first >= self.entered_below
    }

    /// Adds a chunk that other queues may share.
    fn push_shared(&mut self, first: Seq, chunk: Arc<Chunk>) {
        self.close();
        if chunk.flags() & FLAG_DELIVERY_TIME != 0 {
            for record in chunk.records() {
                self.note_delivery_time(first + Seq::from(record.delta()), &record);
            }
        }
        self.memory_bytes += chunk.bytes().len();
        self.chunks.push_back(DurableChunk::in_memory(first, chunk.count(), chunk));
    }

    /// Adds messages by copying them into the last chunk.
    fn push_copied(&mut self, first: Seq, records: &[u8]) {
        let mut rest = records;
        for record in Records::new(records) {
            let (bytes, after) = rest.split_at(record.len());
            rest = after;
            let seq = first + Seq::from(record.delta());
            self.note_delivery_time(seq, &record);
            if self.growing.as_ref().is_some_and(|growing| !growing.has_place_for(seq, bytes)) {
                self.close();
            }
            self.growing.get_or_insert_with(|| Growing::from(seq)).push(seq, bytes);
            self.memory_bytes += bytes.len();
        }
    }

    /// Stores the delivery time of a message that has one.
    fn note_delivery_time(&mut self, seq: Seq, record: &Record<'_>) {
        if let Some(due_ms) = delivery_time::of_record(record) {
            self.delivery_times.raise(DelayRange { first: seq, last: seq, due_ms });
        }
    }

    /// Completes the last chunk: all messages are in [`Self::chunks`] afterwards.
    pub fn close(&mut self) {
        let Some(growing) = self.growing.take() else { return };
        self.memory_bytes -= growing.bytes();
        let chunk = growing.finish();
        if chunk.live() > 0 {
            self.memory_bytes += chunk.memory_bytes();
            self.chunks.push_back(chunk);
        }
    }

    /// Removes the chunks for which `keep` is false.
    pub fn retain(&mut self, mut keep: impl FnMut(&DurableChunk<L>) -> bool) {
        self.chunks.retain(|chunk| {
            let stays = keep(chunk);
            if !stays {
                self.memory_bytes -= chunk.memory_bytes();
            }
            stays
        });
    }

    /// Replaces the sources of the chunks in memory, in order. Where `next` returns none, the chunk stays.
    pub fn page_out(&mut self, mut next: impl FnMut() -> Option<Source<L>>) {
        let growing = self.growing.as_ref().map_or(0, Growing::bytes);
        // From the end, because most chunks of a long queue were paged out before.
        let (mut from, mut unfound) = (self.chunks.len(), self.memory_bytes - growing);
        while from > 0 && unfound > 0 {
            from -= 1;
            unfound = unfound.saturating_sub(self.chunks[from].memory_bytes());
        }
        self.memory_bytes = growing;
        for chunk in self.chunks.range_mut(from..).filter(|chunk| chunk.memory_bytes() > 0) {
            if let Some(source) = next() {
                chunk.source = source;
            }
            self.memory_bytes += chunk.memory_bytes();
        }
    }

    /// Marks all messages as possibly delivered, after an unclean stop: deliveries are not logged.
    pub fn suspect_deliveries(&mut self) {
        self.delivered_below = self.next_seq;
    }

    /// Returns the complete chunks in order; see [`Self::close`].
    pub fn chunks(&self) -> impl DoubleEndedIterator<Item = &DurableChunk<L>> {
        self.chunks.iter()
    }

    /// Returns the bytes of records in memory.
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Returns the number of the next message.
    pub fn next_seq(&self) -> Seq {
        self.next_seq
    }

    /// Everything below is removed.
    pub fn floor(&self) -> Seq {
        let growing = self.growing.as_ref().map(Growing::first);
        self.chunks.iter().find_map(DurableChunk::first_live).or(growing).unwrap_or(self.next_seq)
    }

    /// Like [`Self::floor`], but not raised by numbers that are merely missing. Compaction leaves such gaps in a
    /// stream, and a reader may still begin in one.
    pub fn recorded_floor(&self) -> Seq {
        self.floor().min(self.removed_below).max(first_of_backlog(backlog_of(self.next_seq)))
    }

    /// Messages below may have been delivered before.
    pub fn delivered_below(&self) -> Seq {
        self.delivered_below
    }

    /// Messages below were in segments when the checkpoint was made; those from here on come from the log.
    pub fn covered(&self) -> Seq {
        self.covered
    }

    /// Returns the number of messages, tiered ones included, after [`Self::close`].
    pub fn live(&self) -> u64 {
        let objects = self.notes().filter_map(|(key, value)| Object::of_note(key, value));
        let tiered =
            objects.map(|it| it.numbers.end.saturating_sub(it.numbers.start.max(self.removed_below)));
        self.chunks.iter().map(|chunk| u64::from(chunk.live())).chain(tiered).sum()
    }

    /// Returns the queue's notes, as keys and values.
    pub fn notes(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.notes.iter().map(|(key, value)| (&key[..], &value[..]))
    }

    /// Delivery attempts of requeued messages, in ascending order.
    pub fn attempts(&self) -> impl Iterator<Item = AttemptRange> + '_ {
        self.retries.attempts.within(self.floor(), Seq::MAX)
    }

    /// Delayed retries, in ascending order; some may be due.
    pub fn delays(&self) -> impl Iterator<Item = DelayRange> + '_ {
        self.retries.delays.within(self.floor(), Seq::MAX)
    }

    /// Delivery times of messages, in ascending order; some may be over.
    pub fn delivery_times(&self) -> impl Iterator<Item = DelayRange> + '_ {
        self.delivery_times.within(self.floor(), Seq::MAX)
    }
}

#[cfg(test)]
mod tests;
