//! Deliver frames. Each has one chunk of consecutive messages, made of packs as they are stored and of records:
//!
//! ```text
//! deliver  subscription u8 | [id of the last chunk u64, in version 2] | chunk
//! chunk    0x50 | type 0 | entries u16 | messages u32 | time i64 | epoch u64 | first offset u64 | CRC-32 u32 |
//!          bytes of the entries u32 | 8 zeros | entries
//! entry    size u32 | message, or a sub-entry as it was published
//! ```

use std::ops::Range;

use crc32fast::Hasher;
use posthouse_model::message::entry_details::EntryDetails;
use posthouse_model::message::pack::{Pack, UNPACKED_BYTES_MAX};
use posthouse_model::message::record::Record;

use crate::wire::{Frame, Reader, Writer};
use crate::{FrameError, entry, key};

/// The magic number and the version of a chunk, and the type of one with messages.
const MAGIC: [u8; 2] = [0x50, 0];

const HEAD_BYTES: usize = 48;

/// The most bytes that a frame has beside its entries.
pub const OVERHEAD_BYTES: usize = 17 + HEAD_BYTES;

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

/// A Deliver frame that is being appended to an output, which all calls share. It must be [finished](Self::finish),
/// with a message at least.
#[derive(Debug)]
pub struct Chunk {
    terms: Terms,
    /// Where the frame begins in the output, and the head of its chunk.
    start: usize,
    head: usize,
    first_offset: u64,
    first_ms: u64,
    entries: u16,
    messages: u16,
    /// The bytes of the packs that are sent by reference, and so are not in the output.
    referred_bytes: usize,
    /// What its packs unpack to, which a client may hold for each credit.
    unpacked_bytes: usize,
    /// Covers the entries before `hashed_to` in the output.
    checksum: Hasher,
    hashed_to: usize,
}

impl Chunk {
    /// Begins a frame.
    pub fn new(out: &mut Vec<u8>, terms: Terms) -> Self {
        let start = out.len();
        let mut fields = Writer::of_version(out, key::DELIVER, 1 + u16::from(terms.last_offset.is_some()));
        fields.u8(terms.subscription);
        if let Some(last_offset) = terms.last_offset {
            fields.u64(last_offset);
        }
        fields.raw(&[0; HEAD_BYTES]);
        drop(fields);
        Self {
            terms,
            start,
            head: out.len() - HEAD_BYTES,
            first_offset: 0,
            first_ms: 0,
            entries: 0,
            messages: 0,
            referred_bytes: 0,
            unpacked_bytes: 0,
            checksum: Hasher::new(),
            hashed_to: out.len(),
        }
    }

    /// Adds a message, or returns false if it must begin the next chunk.
    #[inline]
    pub fn push(&mut self, out: &mut Vec<u8>, offset: u64, record: &Record<'_>) -> bool {
        if !self.continues_with(offset, record.received_ms(), 1) {
            return false;
        }
        let at = out.len();
        out.extend_from_slice(&[0; 4]);
        entry::write(out, record);
        if !self.may_end_at(out.len()) {
            out.truncate(at);
            return false;
        }
        let size = (out.len() - at - 4) as u32;
        out[at..at + 4].copy_from_slice(&size.to_be_bytes());
        self.entries += 1;
        self.messages += 1;
        true
    }

    /// Adds a whole pack with its offset and time of arrival, or returns false if it must begin the next chunk. If it
    /// `is_referred`, its body is not read: the caller sends that after the output so far.
    pub fn push_pack(
        &mut self,
        out: &mut Vec<u8>,
        (offset, received_ms): (u64, u64),
        (pack, details): (&Pack<'_>, &EntryDetails<'_>),
        is_referred: bool,
    ) -> bool {
        let unpacked_bytes = self.unpacked_bytes + pack.unpacked_bytes as usize;
        if !self.continues_with(offset, received_ms, pack.span)
            || !self.may_end_at(out.len() + pack.body.len())
            || unpacked_bytes > UNPACKED_BYTES_MAX
        {
            return false;
        }
        if is_referred {
            self.checksum.update(&out[self.hashed_to..]);
            self.checksum.combine(&Hasher::new_with_initial_len(details.checksum, pack.body.len() as u64));
            self.hashed_to = out.len();
            self.referred_bytes += pack.body.len();
        } else {
            out.extend_from_slice(pack.body);
        }
        self.unpacked_bytes = unpacked_bytes;
        self.entries += details.entries;
        self.messages += pack.span as u16;
        true
    }

    /// Clients count offsets from a chunk's first, so every gap ends one.
    #[inline]
    fn continues_with(&mut self, offset: u64, received_ms: u64, messages: u32) -> bool {
        if self.messages == 0 {
            (self.first_offset, self.first_ms) = (offset, received_ms);
            return true;
        }
        offset == self.first_offset + u64::from(self.messages)
            && messages <= u32::from(u16::MAX - self.messages)
            && received_ms.abs_diff(self.first_ms) < SPAN_MS
    }

    #[inline]
    fn may_end_at(&self, end: usize) -> bool {
        self.messages == 0 || end - self.start + self.referred_bytes <= self.terms.frame_max as usize
    }

    /// Completes the frame. Returns the offsets of its messages.
    pub fn finish(mut self, out: &mut [u8]) -> Range<u64> {
        let end = out.len() + self.referred_bytes;
        self.checksum.update(&out[self.hashed_to..]);
        out[self.start..self.start + 4].copy_from_slice(&((end - self.start - 4) as u32).to_be_bytes());
        let head = &mut out[self.head..self.head + HEAD_BYTES];
        head[..2].copy_from_slice(&MAGIC);
        head[2..4].copy_from_slice(&self.entries.to_be_bytes());
        head[4..8].copy_from_slice(&u32::from(self.messages).to_be_bytes());
        head[8..16].copy_from_slice(&self.first_ms.to_be_bytes());
        head[16..24].copy_from_slice(&self.terms.epoch.to_be_bytes());
        head[24..32].copy_from_slice(&self.first_offset.to_be_bytes());
        head[32..36].copy_from_slice(&self.checksum.finalize().to_be_bytes());
        head[36..40].copy_from_slice(&((end - self.head - HEAD_BYTES) as u32).to_be_bytes());
        self.first_offset..self.first_offset + u64::from(self.messages)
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
