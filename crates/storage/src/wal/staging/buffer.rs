//! A buffer of staged records.

use std::sync::Arc;

use bytes::Bytes;
use posthouse_model::ids::{Lsn, QueueId, Seq};
use posthouse_model::message::chunk::{Chunk, Records};

use crate::segment::Packs;
use crate::wal::Content;
use crate::wal::log_format::{LogRecord, RaftHead, each_record, record_crc, record_length, set_record_crc};

/// A run of staged records. Shared payloads stay outside of `bytes`.
#[derive(Default)]
pub(in crate::wal) struct Buffer {
    pub(in crate::wal) bytes: Vec<u8>,
    pub(in crate::wal) shared: Vec<SharedPart>,
    /// The first record's position.
    pub(in crate::wal) first: Lsn,
    /// Holds something that must not wait for `settle_delay`.
    pub(super) urgent: bool,
    /// Holds something that must be synced as soon as it is written.
    pub(super) strict: bool,
    /// Holds something that need only be written.
    pub(super) relaxed: bool,
}

pub(in crate::wal) struct SharedPart {
    /// Where in `bytes` the shared bytes belong: at the end of a record's own bytes. A group may have many.
    pub(super) at: usize,
    pub(super) bytes: SharedBytes,
}

/// Bytes that a staged record refers to.
pub(super) enum SharedBytes {
    Chunk(Arc<Chunk>),
    /// A chunk with packs that enters one stream at this number.
    Packs(Arc<Chunk>, QueueId, Seq),
    Entry(Content),
    Value(Bytes),
}

impl SharedBytes {
    pub(super) fn get(&self) -> &[u8] {
        match self {
            Self::Chunk(chunk) | Self::Packs(chunk, ..) => chunk.bytes(),
            Self::Entry(bytes) => bytes,
            Self::Value(bytes) => bytes,
        }
    }
}

/// A place between two records of a buffer.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(in crate::wal) struct Cursor {
    pub(in crate::wal) at: usize,
    pub(in crate::wal) shared: usize,
    pub(in crate::wal) lsn: Lsn,
    pub(in crate::wal) records: u32,
}

impl Buffer {
    pub(in crate::wal) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Removes the records. The memory is reused unless a burst made it far larger than necessary.
    pub(in crate::wal) fn clear(&mut self) {
        if self.bytes.capacity() > 8 * 1024 * 1024 && self.bytes.len() < self.bytes.capacity() / 8 {
            self.bytes = Vec::new();
        }
        self.bytes.clear();
        self.shared.clear();
        (self.urgent, self.strict, self.relaxed) = (false, false, false);
    }

    /// Whether syncing may wait for `sync_delay`, because its records need only be written. Settlements alone are
    /// synced as soon as they are written, unless records before them are `unsynced`, too.
    pub(in crate::wal) fn may_stay_unsynced(&self, unsynced: bool) -> bool {
        !self.strict && (self.relaxed || unsynced)
    }

    pub(in crate::wal) fn start(&self) -> Cursor {
        Cursor { lsn: self.first, ..Cursor::default() }
    }

    /// Returns the place after as many records from `from` on as fit into `limit` bytes, but at least one.
    pub(in crate::wal) fn advance(&self, from: Cursor, limit: u64) -> Cursor {
        let mut cursor = Cursor { records: 0, ..from };
        while cursor.at < self.bytes.len() {
            let length = record_length(&self.bytes, cursor.at);
            if cursor.records > 0 && cursor.lsn + length as u64 - from.lsn > limit {
                break;
            }
            cursor = self.after(cursor, length);
        }
        cursor
    }

    /// Fills in the checksums of the records from `from` to `to`.
    pub(in crate::wal) fn seal(&mut self, from: Cursor, to: Cursor, salt: u64) {
        let mut cursor = from;
        while cursor.at < to.at {
            let next = self.after(cursor, record_length(&self.bytes, cursor.at));
            // The header is in the first piece.
            let mut pieces = self.pieces(cursor, next);
            let own = pieces.next().unwrap_or_default();
            let crc = match &self.shared[cursor.shared..next.shared] {
                [SharedPart { at, bytes: SharedBytes::Entry(content) }] if *at == next.at => {
                    drop(pieces);
                    content.crc_after(record_crc(own, [], salt, cursor.lsn))
                }
                _ => record_crc(own, pieces, salt, cursor.lsn),
            };
            set_record_crc(&mut self.bytes[cursor.at..], crc);
            cursor = next;
        }
    }

    /// Returns the place after the record at `from`, which has `length` bytes with its shared parts.
    fn after(&self, from: Cursor, length: usize) -> Cursor {
        let (mut at, mut shared) = (from.at + length, from.shared);
        // No part is empty, and one of a later record lies at least that record's header past this one's end.
        while let Some(part) = self.shared.get(shared).filter(|part| part.at < at) {
            at -= part.bytes.get().len();
            shared += 1;
        }
        Cursor { at, shared, lsn: from.lsn + length as u64, records: from.records + 1 }
    }

    /// Returns the shared chunks, each with its offset among the bytes of all records.
    pub(super) fn chunks(&self) -> Vec<(usize, Arc<Chunk>)> {
        let (mut chunks, mut shared_bytes) = (Vec::new(), 0);
        for part in &self.shared {
            if let SharedBytes::Chunk(chunk) | SharedBytes::Packs(chunk, ..) = &part.bytes {
                chunks.push((part.at + shared_bytes, chunk.clone()));
            }
            shared_bytes += part.bytes.get().len();
        }
        chunks
    }

    /// Returns the packs from `from` to `to` of which at least so many bytes enter a stream together, also within
    /// entries. Each comes with its offset among the bytes of these records.
    pub(in crate::wal) fn packs(
        &self,
        from: Cursor,
        to: Cursor,
        least_bytes: usize,
    ) -> Vec<(usize, Packs<'_>)> {
        let (mut found, mut shared_bytes) = (Vec::new(), 0);
        for part in &self.shared[from.shared..to.shared] {
            let (at, bytes) = (part.at - from.at + shared_bytes, part.bytes.get());
            shared_bytes += bytes.len();
            match part.bytes {
                _ if bytes.len() < least_bytes => {}
                SharedBytes::Packs(ref chunk, queue, first_seq) => {
                    found.push((at, Packs { queue, first_seq, count: chunk.count(), records: bytes }));
                }
                SharedBytes::Entry(_) => {
                    found.extend(
                        packs_of_entry(bytes, least_bytes).into_iter().map(|(within, it)| (at + within, it)),
                    );
                }
                SharedBytes::Chunk(_) | SharedBytes::Value(_) => {}
            }
        }
        found
    }

    /// Takes all records, in one piece; none when there are none. The next one will be at `next`.
    pub(in crate::wal) fn take_all(&mut self, next: Lsn) -> Option<Vec<u8>> {
        if self.is_empty() {
            return None;
        }
        let mut all = Vec::with_capacity((next - self.first) as usize);
        let end = self.advance(self.start(), u64::MAX);
        self.pieces(self.start(), end).for_each(|piece| all.extend_from_slice(piece));
        self.clear();
        self.first = next;
        Some(all)
    }

    /// Returns the memory of all records but those of replication groups, in order.
    pub(in crate::wal) fn of_queues(&self) -> impl Iterator<Item = &[u8]> {
        let next = |from: &Cursor| (from.at < self.bytes.len()).then(|| self.advance(*from, 0));
        let places = std::iter::successors(Some(self.start()), next);
        let is_of_queue =
            |from: &Cursor| self.bytes[from.at..].first_chunk().and_then(RaftHead::decode).is_none();
        let records = places.clone().zip(places.skip(1)).filter(move |(from, _)| is_of_queue(from));
        records.flat_map(|(from, to)| self.pieces(from, to))
    }

    /// Returns the memory of the records from `from` to `to`, in order.
    pub(in crate::wal) fn pieces(&self, from: Cursor, to: Cursor) -> impl Iterator<Item = &[u8]> {
        let parts = &self.shared[from.shared..to.shared];
        let mut at = from.at;
        let joined = parts.iter().flat_map(move |part| {
            let own = &self.bytes[at..part.at];
            at = part.at;
            [own, part.bytes.get()]
        });
        let tail = parts.last().map_or(from.at, |part| part.at);
        joined.chain(std::iter::once(&self.bytes[tail..to.at]))
    }
}

/// As [`Buffer::packs`], for the content of one entry.
fn packs_of_entry(content: &[u8], least_bytes: usize) -> Vec<(usize, Packs<'_>)> {
    let mut found = Vec::new();
    let Ok(_) = each_record::<std::convert::Infallible>(content, |record, end| {
        if let LogRecord::Enqueue(entered) = record
            && entered.records().len() >= least_bytes
            && let Some((queue, first_seq)) =
                entered.targets().next().filter(|_| entered.targets().len() == 1)
            && Records::new(entered.records()).next().is_some_and(|first| first.is_packed())
        {
            let at = end - entered.records().len();
            found.push((at, Packs { queue, first_seq, count: entered.count(), records: &content[at..end] }));
        }
        Ok(())
    });
    found
}
