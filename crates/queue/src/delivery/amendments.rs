//! The [amendments](posthouse_model::message::headers::amendment) of a queue's messages. They stay in memory until
//! their messages are removed, and are logged and replicated as [notes](crate::notes).

use std::collections::BTreeMap;

use posthouse_model::ids::Seq;
use posthouse_model::message::headers::amendment::Amendment;
use posthouse_model::queue_record::delays::DelayRange;

use crate::notes::Note;

/// The most bytes that the amendments of a queue take. Each checkpoint has them all.
pub(super) const QUEUE_BYTES_MAX: usize = 16 << 20;

/// What each one takes besides its entries.
const ENTRY_BYTES: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct Amendments {
    pub(super) by_message: BTreeMap<Seq, Amendment>,
    bytes: usize,
    /// The changes that are not logged yet.
    pub(super) unlogged: Vec<Note>,
}

pub(super) fn bytes_of(amendment: &Amendment) -> usize {
    ENTRY_BYTES + amendment.bytes().len()
}

impl Amendments {
    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the notes for a checkpoint.
    pub(crate) fn notes(&self) -> impl Iterator<Item = Note> {
        self.by_message.iter().map(|(seq, amendment)| Note::amendment(*seq, amendment.bytes()))
    }

    /// Returns the messages that have a delivery time, in order.
    pub(crate) fn delays(&self) -> impl Iterator<Item = DelayRange> {
        let delay = |(&seq, amendment): (&Seq, &Amendment)| {
            Some(DelayRange { first: seq, last: seq, due_ms: amendment.delivery_time()? })
        };
        self.by_message.iter().filter_map(delay)
    }

    pub(super) fn insert(&mut self, seq: Seq, amendment: Amendment) {
        self.bytes += bytes_of(&amendment);
        self.bytes -= self.by_message.insert(seq, amendment).as_ref().map_or(0, bytes_of);
    }

    /// Returns false if there is no room.
    pub(super) fn add(&mut self, seq: Seq, amendment: &Amendment) -> bool {
        let earlier = self.by_message.get(&seq);
        let both = earlier.map_or_else(|| amendment.clone(), |earlier| amendment.after(earlier));
        let fits = self.bytes + bytes_of(&both) <= QUEUE_BYTES_MAX + earlier.map_or(0, bytes_of);
        if fits {
            self.unlogged.push(Note::amendment(seq, both.bytes()));
            self.insert(seq, both);
        }
        fits
    }

    #[cold]
    pub(super) fn forget(&mut self, first: Seq, last: Seq) {
        for (seq, amendment) in self.by_message.extract_if(first..=last, |_, _| true) {
            self.bytes -= bytes_of(&amendment);
            self.unlogged.push(Note::amendment(seq, &[]));
        }
    }
}
