//! The tiered part of a stream: its oldest messages, which are in objects of a store and on no replica.
//!
//! The leader uploads what exceeds the local limits, and then proposes a note. Applying that note drops the blocks, so
//! each message is either tiered or local. Between reads, the note is all that a replica has of an [`Object`].

mod attaching;
mod fetching;
mod format;
mod reading;
mod sharing;
mod uploading;

use std::collections::BTreeMap;

use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::shares::UserNumber;

use super::Stream;
use super::table::KIND_OBJECT;
use super::unpacking::Unreadable;
pub use attaching::{Continuation, Misfit};
pub(super) use fetching::Fetched;
pub use fetching::{Failure, Fetch, Unit};
pub use format::{ABORTED_KEPT, Index, Object, TieredBlock};
pub(super) use reading::{Located, TierReader};
pub use sharing::{Client, Sharing, Task};
pub use uploading::{Plan, Uploaded};

/// The sums over the notes of objects, which include removed ones until the table is trimmed.
#[derive(Debug, Default)]
pub(super) struct Totals {
    objects: u64,
    small_objects: u64,
    bytes: u64,
    shares: BTreeMap<UserNumber, u64>,
    /// These three are the greatest that any note has had.
    end: Seq,
    last_ms: u64,
    uploaded_ms: u64,
}

impl Totals {
    /// Accounts for the change of a note.
    pub(super) fn change(&mut self, key: &[u8], before: Option<&[u8]>, after: &[u8]) {
        if let Some(object) = before.and_then(|value| Object::of_note(key, value)) {
            self.objects -= 1;
            self.small_objects -= u64::from(object.is_small);
            self.bytes -= object.bytes;
            object.each_share(|user, bytes| *self.shares.entry(user).or_default() -= bytes);
        }
        if let Some(object) = Object::of_note(key, after) {
            self.objects += 1;
            self.small_objects += u64::from(object.is_small);
            self.bytes += object.bytes;
            object.each_share(|user, bytes| *self.shares.entry(user).or_default() += bytes);
            self.end = self.end.max(object.numbers.end);
            self.last_ms = self.last_ms.max(object.last_ms);
            self.uploaded_ms = self.uploaded_ms.max(object.uploaded_ms);
        }
    }
}

impl<L: Copy, W: Clone> Stream<L, W> {
    /// Returns the number below which messages are tiered or removed.
    pub fn local_floor(&self) -> Seq {
        self.floor.max(self.table.tiered.end)
    }

    /// Returns the committed objects that have messages above the floor, oldest first.
    pub fn objects(&self) -> impl Iterator<Item = Object<'_>> {
        self.objects_from(self.floor)
    }

    /// Returns the objects from the first that ends after `seq`.
    pub(super) fn objects_from(&self, seq: Seq) -> impl Iterator<Item = Object<'_>> {
        let notes = self.table.applied_from(KIND_OBJECT, seq.saturating_add(1));
        notes.filter_map(|(end, value)| Object::read(end, value))
    }

    /// Returns the object that has a tiered message.
    ///
    /// # Errors
    /// A damaged log has lost its note.
    pub fn object_with(&self, seq: Seq) -> Result<Object<'_>, Unreadable> {
        match self.objects_from(seq).next() {
            Some(object) if object.numbers.start <= seq => Ok(object),
            next => Err(Unreadable {
                numbers: seq..next.map_or(self.local_floor(), |it| it.numbers.start),
                error: "they are tiered, but the stream has no note of their object".to_owned(),
            }),
        }
    }

    /// Returns the bytes of the records that this replica has.
    pub fn local_bytes(&self) -> u64 {
        self.retention.bytes()
    }

    /// Returns the bytes of the tiered records. Those of one object count as equally large.
    pub fn tiered_bytes(&self) -> u64 {
        let removed = self.objects_from(0).take_while(|it| it.numbers.start < self.floor);
        self.table.tiered.bytes - removed.map(|it| it.bytes - it.bytes_from(self.floor)).sum::<u64>()
    }

    /// Returns the tiered bytes of each user. An object counts in full until its last message is removed.
    pub(super) fn tiered_shares(&self) -> BTreeMap<UserNumber, u64> {
        let mut shares = self.table.tiered.shares.clone();
        for removed in self.objects_from(0).take_while(|it| it.numbers.end <= self.floor) {
            removed.each_share(|user, bytes| *shares.entry(user).or_default() -= bytes);
        }
        shares
    }

    /// Returns the number of [`Self::objects`].
    pub fn tiered_objects(&self) -> u64 {
        let removed = self.objects_from(0).take_while(|it| it.numbers.end <= self.floor);
        self.table.tiered.objects - removed.count() as u64
    }

    /// Returns the number of the first message to be kept, if objects before it are too much or too old.
    pub(super) fn tiered_floor_at(&self, now_ms: u64) -> Option<Seq> {
        let (limits, mut bytes) = (self.retention.limits(), self.bytes());
        let excess = self.objects().take_while(|object| {
            bytes -= object.bytes_from(self.floor);
            limits.max_bytes.is_some_and(|most| bytes >= most)
                || limits.max_age_ms.is_some_and(|most| now_ms.saturating_sub(object.last_ms) > most)
        });
        excess.last().map(|object| object.numbers.end)
    }

    /// Drops what an object replaces, once its note is applied.
    pub(super) fn replace_by(&mut self, object: &Object<'_>, wakes: &mut Vec<W>) {
        for keys in object.replaced_keys() {
            self.table.remove_within(keys, |key, value| object.replaces(key, value));
        }
        // The object's blocks may begin at the same numbers, and have other records.
        self.readers.values_mut().for_each(|reader| reader.place = None);
        self.drop_blocks(wakes);
    }
}
