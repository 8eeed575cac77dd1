//! The entries of a Publish frame:
//!
//! ```text
//! publish    publisher u8 | count u32 | count times: publishing id u64 | [filter value, in version 2] | entry
//! entry      size u32, below 2^31 | message
//! sub-entry  0x80 + (compression << 4) u8 | messages u16 | unpacked size u32 | size u32 | entries, compressed
//! ```

use posthouse_compression::{Compression, DecompressError};

use crate::FrameError;
use crate::wire::{Frame, Reader};

/// Marks the first byte of a sub-entry.
const SUB_ENTRY: u8 = 0x80;

/// The most bytes that the sub-entries of a batch may unpack to.
pub const UNPACKED_BYTES_MAX: usize = 128 << 20;

/// The most of those that may be in memory at once.
pub const HELD_BYTES_MAX: usize = 32 << 20;

/// What a message counts toward these beside its own bytes: its record, roughly.
const RECORD_BYTES: usize = 64;

/// A Publish frame whose lengths have been checked. It iterates over its entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Publish<'a> {
    /// The client's number for the publisher.
    pub publisher: u8,
    count: u32,
    has_filter_values: bool,
    unpacked_bytes: usize,
    entries: &'a [u8],
}

/// What has one publishing id, and gets one confirm.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Entry<'a> {
    /// Its publishing id.
    pub id: u64,
    /// The filter value of its messages.
    pub filter_value: Option<&'a [u8]>,
    packing: Option<Packing>,
    data: &'a [u8],
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Packing {
    compression: u8,
    messages: u16,
    unpacked_bytes: u32,
}

/// Why a sub-entry is refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the texts say it")]
pub enum SubEntryError {
    #[error("expected a compression from 0 to 4, got {0}")]
    UnknownCompression(u8),
    #[error("expected sub-entries that unpack to at most {0} bytes in a frame, got more")]
    TooLarge(usize),
    #[error("a sub-entry does not unpack to its stated size: {0}")]
    Damaged(#[from] DecompressError),
    #[error("expected a sub-entry of {0} messages, at least one, got other contents")]
    Count(u16),
    #[error("there is no memory to divide a sub-entry")]
    NoMemory,
}

impl<'a> Publish<'a> {
    /// Reads a frame with the key of Publish.
    #[inline]
    pub(crate) fn read(frame: Frame<'a>) -> Result<Self, FrameError> {
        let mut fields = Reader(frame.content);
        let (publisher, count) = (fields.u8()?, fields.u32()?);
        let mut publish = Self {
            publisher,
            count,
            has_filter_values: frame.version > 1,
            unpacked_bytes: 0,
            entries: fields.0,
        };
        for _ in 0..count {
            let entry = Entry::read(&mut fields, publish.has_filter_values)?;
            publish.unpacked_bytes = publish.unpacked_bytes.saturating_add(entry.unpacked_bytes());
        }
        if fields.0.is_empty() { Ok(publish) } else { Err(FrameError::Invalid("the end of the frame")) }
    }

    /// Returns its entries.
    #[inline]
    pub fn entries(&self) -> impl Iterator<Item = Entry<'a>> + use<'a> {
        let (mut fields, has_filter_values) = (Reader(self.entries), self.has_filter_values);
        (0..self.count).map_while(move |_| Entry::read(&mut fields, has_filter_values).ok())
    }

    /// Returns the most bytes that its sub-entries take at once when they are unpacked.
    pub fn unpacked_bytes(&self) -> usize {
        self.unpacked_bytes.min(HELD_BYTES_MAX)
    }

    /// Returns how many entries it has.
    pub fn count(&self) -> usize {
        self.count as usize
    }
}

impl<'a> Entry<'a> {
    /// Returns how many messages it states.
    #[inline]
    pub fn messages(&self) -> u16 {
        self.packing.map_or(1, |packing| packing.messages)
    }

    #[inline]
    pub(crate) fn simple(message: &'a [u8]) -> Self {
        Self { id: 0, filter_value: None, packing: None, data: message }
    }

    /// A sub-entry whose data decompresses to so many messages and bytes.
    pub(crate) fn compressed(compression: Compression, messages: u16, bytes: usize, data: &'a [u8]) -> Self {
        let packing = Packing { compression: compression as u8, messages, unpacked_bytes: bytes as u32 };
        Self { packing: Some(packing), ..Self::simple(data) }
    }

    /// Returns the size that it states, if it is a compressed sub-entry.
    #[inline]
    pub(crate) fn decompressed_bytes(&self) -> Option<usize> {
        self.packing.filter(|packing| packing.compression != 0).map(|packing| packing.unpacked_bytes as usize)
    }

    /// Returns the bytes that [`Self::write_stored`] appends.
    #[inline]
    pub(crate) fn stored_bytes(&self) -> usize {
        self.packing.map_or(0, |_| 7) + 4 + self.data.len()
    }

    /// Appends it as an entry of a chunk.
    #[inline]
    pub(crate) fn write_stored(&self, out: &mut Vec<u8>) {
        if let Some(Packing { compression, messages, unpacked_bytes }) = self.packing {
            out.push(SUB_ENTRY | compression << 4);
            out.extend_from_slice(&messages.to_be_bytes());
            out.extend_from_slice(&unpacked_bytes.to_be_bytes());
        }
        out.extend_from_slice(&(self.data.len() as u32).to_be_bytes());
        out.extend_from_slice(self.data);
    }

    /// Returns what it counts toward [`UNPACKED_BYTES_MAX`].
    #[inline]
    fn unpacked_bytes(&self) -> usize {
        let Some(Packing { compression, messages, unpacked_bytes }) = self.packing else { return 0 };
        // Each record has a copy of the filter value.
        let records =
            usize::from(messages).saturating_mul(RECORD_BYTES + self.filter_value.map_or(0, <[u8]>::len));
        records.saturating_add(if compression == 0 { 0 } else { unpacked_bytes as usize })
    }

    #[inline]
    fn read(fields: &mut Reader<'a>, has_filter_value: bool) -> Result<Self, FrameError> {
        let id = fields.u64()?;
        let filter_value = if has_filter_value { fields.nullable()? } else { None };
        Ok(Self { id, filter_value, ..Self::read_stored(fields)? })
    }

    /// Reads an entry of a chunk, which has neither an id nor a filter value.
    #[inline]
    pub(crate) fn read_stored(fields: &mut Reader<'a>) -> Result<Self, FrameError> {
        let packing = match fields.0.first() {
            Some(SUB_ENTRY..) => Some(Packing {
                compression: fields.u8()? >> 4 & 7,
                messages: fields.u16()?,
                unpacked_bytes: fields.u32()?,
            }),
            _ => None,
        };
        Ok(Self { id: 0, filter_value: None, packing, data: fields.bytes()? })
    }
}

/// Unpacks the entries of one batch.
#[derive(Debug)]
pub struct Unpacker {
    buffer: Vec<u8>,
    /// What counts toward `max_bytes` so far.
    unpacked_bytes: usize,
    max_bytes: usize,
}

impl Unpacker {
    /// Begins a batch whose sub-entries may unpack to so many bytes.
    pub fn up_to(max_bytes: usize) -> Self {
        Self { buffer: Vec::new(), unpacked_bytes: 0, max_bytes }
    }

    /// Gives the messages of an entry to `each`.
    ///
    /// # Errors
    /// A sub-entry is refused, possibly after some of its messages, or `each` fails.
    #[inline]
    pub fn unpack<E: From<SubEntryError>>(
        &mut self,
        entry: &Entry<'_>,
        mut each: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        match entry.packing {
            None => each(entry.data),
            Some(packing) => self.unpack_sub_entry(entry, packing, each),
        }
    }

    fn unpack_sub_entry<E: From<SubEntryError>>(
        &mut self,
        entry: &Entry<'_>,
        Packing { compression, messages, unpacked_bytes }: Packing,
        mut each: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.unpacked_bytes = self.unpacked_bytes.saturating_add(entry.unpacked_bytes());
        if self.unpacked_bytes > self.max_bytes {
            return Err(SubEntryError::TooLarge(self.max_bytes).into());
        }
        let mut left = messages;
        // Passes on the complete messages at the start of some bytes, and returns their size.
        let mut consume = |bytes: &[u8]| -> Result<usize, E> {
            let mut rest = bytes;
            while let Some((size, after)) = rest.split_first_chunk() {
                let size = u32::from_be_bytes(*size) as usize;
                if size > HELD_BYTES_MAX {
                    return Err(SubEntryError::TooLarge(HELD_BYTES_MAX).into());
                }
                let Some((message, after)) = after.split_at_checked(size) else { break };
                left = left.checked_sub(1).ok_or(SubEntryError::Count(messages))?;
                each(message)?;
                rest = after;
            }
            Ok(bytes.len() - rest.len())
        };
        let is_consumed = if compression == 0 {
            consume(entry.data)? == entry.data.len()
        } else {
            let known =
                Compression::from_code(compression).ok_or(SubEntryError::UnknownCompression(compression))?;
            let mut failure = None;
            let step = &mut |bytes: &[u8]| consume(bytes).map_err(|error| failure = Some(error)).ok();
            let result =
                known.decompress_in_steps(entry.data, unpacked_bytes as usize, &mut self.buffer, step);
            result.map_err(|error| failure.unwrap_or_else(|| SubEntryError::from(error).into()))?;
            consume(&self.buffer)? == self.buffer.len()
        };
        if is_consumed && left == 0 && messages > 0 {
            Ok(())
        } else {
            Err(SubEntryError::Count(messages).into())
        }
    }
}
