//! Deliver frames. Each has one chunk of consecutive messages, which is built for its subscription:
//!
//! ```text
//! deliver  subscription u8 | [id of the last chunk u64, in version 2] | chunk
//! chunk    0x50 | type 0 | entries u16 | messages u32 | time i64 | epoch u64 | first offset u64 | CRC-32 u32 |
//!          bytes of the entries u32 | 8 zeros | entries
//! entry    size u32 | message
//! ```

use std::ops::Range;

use posthouse_model::message::record::Record;

use crate::wire::{Frame, Reader, Writer};
use crate::{FrameError, entry, key};

/// The magic number and the version of a chunk, and the type of one with messages.
const MAGIC: [u8; 2] = [0x50, 0];

const HEAD_BYTES: usize = 48;

/// Clients give each message the time of its chunk, so the messages of a chunk have arrived within this time.
const SPAN_MS: u64 = 1_000;

/// What the chunks of one delivery have in common.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    /// The client's number for the subscription.
    pub subscription: u8,
    /// The offset of the stream's last message, for a client that knows version 2.
    pub last_offset: Option<u64>,
    /// Rises with each leader of the stream.
    pub epoch: u64,
    /// The size of the largest frame. A message that exceeds it alone gets a frame all the same.
    pub frame_max: u32,
}

/// A Deliver frame that is being appended to an output. It must be [finished](Self::finish), with a message at least.
#[derive(Debug)]
pub struct Chunk<'o> {
    out: &'o mut Vec<u8>,
    terms: Terms,
    /// Where the frame begins in the output, and the head of its chunk.
    start: usize,
    head: usize,
    first_offset: u64,
    first_ms: u64,
    count: u16,
}

impl<'o> Chunk<'o> {
    /// Begins a frame.
    pub fn new(out: &'o mut Vec<u8>, terms: Terms) -> Self {
        let start = out.len();
        let mut fields = Writer::of_version(out, key::DELIVER, 1 + u16::from(terms.last_offset.is_some()));
        fields.u8(terms.subscription);
        if let Some(last_offset) = terms.last_offset {
            fields.u64(last_offset);
        }
        fields.raw(&[0; HEAD_BYTES]);
        drop(fields);
        Self { head: out.len() - HEAD_BYTES, out, terms, start, first_offset: 0, first_ms: 0, count: 0 }
    }

    /// Adds a message, or returns false if it must begin the next chunk. Clients count offsets from a chunk's first, so
    /// every gap ends one.
    #[inline]
    pub fn push(&mut self, offset: u64, record: &Record<'_>) -> bool {
        if self.count == 0 {
            (self.first_offset, self.first_ms) = (offset, record.received_ms());
        } else if offset != self.first_offset + u64::from(self.count)
            || self.count == u16::MAX
            || record.received_ms().abs_diff(self.first_ms) >= SPAN_MS
        {
            return false;
        }
        let at = self.out.len();
        self.out.extend_from_slice(&[0; 4]);
        entry::write(self.out, record);
        if self.count > 0 && self.out.len() - self.start > self.terms.frame_max as usize {
            self.out.truncate(at);
            return false;
        }
        let size = (self.out.len() - at - 4) as u32;
        self.out[at..at + 4].copy_from_slice(&size.to_be_bytes());
        self.count += 1;
        true
    }

    /// Completes the frame. Returns the offsets of its messages.
    pub fn finish(self) -> Range<u64> {
        let size = (self.out.len() - self.start - 4) as u32;
        self.out[self.start..self.start + 4].copy_from_slice(&size.to_be_bytes());
        let (head, entries) = self.out[self.head..].split_at_mut(HEAD_BYTES);
        head[..2].copy_from_slice(&MAGIC);
        head[2..4].copy_from_slice(&self.count.to_be_bytes());
        head[4..8].copy_from_slice(&u32::from(self.count).to_be_bytes());
        head[8..16].copy_from_slice(&self.first_ms.to_be_bytes());
        head[16..24].copy_from_slice(&self.terms.epoch.to_be_bytes());
        head[24..32].copy_from_slice(&self.first_offset.to_be_bytes());
        head[32..36].copy_from_slice(&crc32fast::hash(entries).to_be_bytes());
        head[36..40].copy_from_slice(&(entries.len() as u32).to_be_bytes());
        self.first_offset..self.first_offset + u64::from(self.count)
    }
}

/// A Deliver frame as a client reads it, if it has no sub-entries.
#[derive(Clone, Copy, Debug)]
pub struct Delivered<'a> {
    /// The offset of its first message.
    pub first_offset: u64,
    /// How many messages it has.
    pub count: u16,
    /// Its messages, each to be read with [`Reader::bytes`].
    pub messages: Reader<'a>,
}

impl<'a> Delivered<'a> {
    /// Reads a frame with the key of Deliver.
    ///
    /// # Errors
    /// It is cut short, or its checksum is wrong.
    pub fn read(frame: Frame<'a>) -> Result<Self, FrameError> {
        let mut fields = Reader(frame.content);
        fields.take(if frame.version > 1 { 9 } else { 1 } + MAGIC.len())?;
        let (count, _, first_offset) = (fields.u16()?, fields.take(20)?, fields.u64()?);
        let (checksum, bytes, _) = (fields.u32()?, fields.u32()?, fields.take(8)?);
        let entries = fields.take(bytes as usize)?;
        match crc32fast::hash(entries) == checksum {
            true => Ok(Self { first_offset, count, messages: Reader(entries) }),
            false => Err(FrameError::Invalid("the checksum of a chunk")),
        }
    }
}
