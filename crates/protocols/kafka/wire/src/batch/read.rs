//! Reading a batch in place.

use std::cell::Cell;

use posthouse_compression::{Compression, DecompressError};

use super::{
    APPEND_TIME, COMPRESSION, CONTROL, CRC_END, CRC_START, FORMAT, Head, LENGTH_END, PRODUCER_START, Records,
    Refusal, TRANSACTIONAL,
};
use crate::{ErrorCode, Reader, WireError};

/// The most records in a batch: more than fit into Kafka's default size of a batch without compression.
pub const MAX_RECORDS: u32 = 200_000;

/// A batch whose checksum is right. Its records are checked as they are read.
#[derive(Clone, Copy, Debug)]
pub struct Batch<'a> {
    /// The offset of its first record. Producers send 0.
    pub first_offset: i64,
    /// The offset at which a consumer goes on.
    pub next_offset: i64,
    /// Its producer, if that is idempotent.
    pub producer: Option<Producer>,
    /// The number of its records, from 1 to [`MAX_RECORDS`].
    pub count: u32,
    /// Whether it has a marker of a transaction in place of records.
    pub is_control: bool,
    /// How its records are compressed.
    pub compression: Option<Compression>,
    /// The time of all its records, if a broker has given them one.
    pub append_time_ms: Option<i64>,
    first_time_ms: i64,
    pub(crate) head: &'a Head,
    pub(crate) records: &'a [u8],
}

/// The idempotent producer of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Producer {
    /// What InitProducerId gave it.
    pub id: u64,
    /// Rises when a successor takes the id.
    pub epoch: u16,
    /// The number of the first record among those of the producer for this partition.
    pub first_sequence: u32,
    /// Whether the batch is part of a transaction.
    pub is_transactional: bool,
}

pub(super) fn invalid(text: impl ToString) -> Refusal {
    Refusal::new(ErrorCode::InvalidRecord, text)
}

impl From<WireError> for Refusal {
    #[cold]
    fn from(error: WireError) -> Self {
        invalid(format!("the record batch is malformed: {error}"))
    }
}

impl<'a> Batch<'a> {
    /// Reads what a producer has sent for a partition.
    ///
    /// # Errors
    /// Those of [`Self::read`], or the bytes are not exactly one batch of records.
    pub fn of_producer(bytes: &'a [u8]) -> Result<Self, Refusal> {
        match Self::read(bytes)? {
            (_, [_, ..]) => Err(invalid("expected one record batch for a partition, got more")),
            (batch, _) if batch.is_control => Err(invalid("expected records, got a control batch")),
            (Self { first_offset, .. }, _) if first_offset != 0 => {
                Err(invalid(format!("expected a batch that begins at offset 0, got {first_offset}")))
            }
            (batch, _) if batch.next_offset.wrapping_sub(batch.first_offset) != i64::from(batch.count) => {
                Err(invalid(format!("expected offsets for {} records, got others", batch.count)))
            }
            // Only the topic decides what times mean.
            (batch, _) => Ok(Self { append_time_ms: None, ..batch }),
        }
    }

    /// Whether the batch at the start of `bytes` says that it is compressed. Nothing is checked.
    pub fn is_compressed(bytes: &[u8]) -> bool {
        bytes.get(CRC_END + 1).is_some_and(|attributes| i16::from(*attributes) & COMPRESSION != 0)
    }

    /// Whether it says that it is transactional, likewise.
    pub fn is_transactional(bytes: &[u8]) -> bool {
        bytes.get(CRC_END + 1).is_some_and(|attributes| i16::from(*attributes) & TRANSACTIONAL != 0)
    }

    /// The producer that the batch at the start of `bytes` names. The rest is not checked.
    pub fn producer_of(bytes: &[u8]) -> Option<Producer> {
        let attributes = i16::from(*bytes.get(CRC_END + 1)?);
        read_producer(&mut Reader::new(bytes.get(PRODUCER_START..)?, 0, false), attributes).ok()?
    }

    /// Reads the batch at the start of `bytes`, and returns what follows it too.
    ///
    /// # Errors
    /// It is cut short, damaged or of an older format, or has no records or too many.
    pub fn read(bytes: &'a [u8]) -> Result<(Self, &'a [u8]), Refusal> {
        let mut all = Reader::new(bytes, 0, false);
        let (first_offset, batch) = (all.i64()?, all.bytes()?);
        let mut head = Reader::new(batch, 0, false);
        let (_leader_epoch, format, crc) = (head.i32()?, head.i8()?, head.i32()? as u32);
        if format != FORMAT {
            let text = format!("expected records of format {FORMAT} (Kafka 0.11 and later), got {format}");
            let code = match format {
                0 | 1 => ErrorCode::UnsupportedForMessageFormat,
                _ => ErrorCode::CorruptMessage,
            };
            return Err(Refusal::new(code, text));
        }
        let actual = crc32c::crc32c(&batch[CRC_END - LENGTH_END..]);
        if actual != crc {
            let text =
                format!("expected a record batch with the checksum {crc:#x}, got one with {actual:#x}");
            return Err(Refusal::new(ErrorCode::CorruptMessage, text));
        }
        let parts = batch[CRC_START - LENGTH_END..].split_first_chunk();
        let (head, records) = parts.ok_or_else(|| invalid("the record batch ends inside its head"))?;
        Ok((Self::of_parts(first_offset, head, records)?, all.rest()))
    }

    /// Reads a batch whose checksum is known to be right.
    pub(crate) fn of_parts(first_offset: i64, fields: &'a Head, records: &'a [u8]) -> Result<Self, Refusal> {
        let mut head = Reader::new(&fields[CRC_END - CRC_START..], 0, false);
        let (attributes, last_delta, first_time_ms, greatest_time_ms) =
            (head.i16()?, head.i32()?, head.i64()?, head.i64()?);
        Ok(Self {
            first_offset,
            next_offset: first_offset.wrapping_add(i64::from(last_delta) + 1),
            producer: read_producer(&mut head, attributes)?,
            count: check_count(head.i32()?)?,
            is_control: attributes & CONTROL != 0,
            compression: compression_of(attributes)?,
            first_time_ms,
            append_time_ms: (attributes & APPEND_TIME != 0).then_some(greatest_time_ms),
            head: fields,
            records,
        })
    }

    /// Returns its records. Compressed ones are put into `buffer`, up to `max_bytes`.
    ///
    /// # Errors
    /// They cannot be decompressed within that size.
    pub fn records<'b>(&self, buffer: &'b mut Vec<u8>, max_bytes: usize) -> Result<Records<'b>, Refusal>
    where
        'a: 'b,
    {
        let bytes = match self.compression {
            None => self.records,
            Some(compression) => match compression.decompress(self.records, max_bytes, buffer) {
                Ok(()) => buffer,
                Err(error @ DecompressError::TooLarge { .. }) => {
                    return Err(Refusal::new(ErrorCode::MessageTooLarge, error));
                }
                Err(error) => return Err(invalid(error)),
            },
        };
        Ok(Records::new(bytes, self.count, self.first_time_ms, self.append_time_ms))
    }
}

fn read_producer(head: &mut Reader<'_>, attributes: i16) -> Result<Option<Producer>, Refusal> {
    let (id, epoch, sequence) = (head.i64()?, head.i16()?, head.i32()?);
    let is_transactional = attributes & TRANSACTIONAL != 0;
    match (u64::try_from(id), u16::try_from(epoch), u32::try_from(sequence)) {
        _ if attributes & CONTROL != 0 => Ok(None),
        (Ok(id), Ok(epoch), Ok(first_sequence)) => {
            Ok(Some(Producer { id, epoch, first_sequence, is_transactional }))
        }
        (Err(_), ..) if !is_transactional => Ok(None),
        _ => Err(invalid(format!(
            "expected a producer id, epoch and sequence of 0 or more, got {id}, {epoch} and {sequence}"
        ))),
    }
}

fn check_count(count: i32) -> Result<u32, Refusal> {
    let text = || format!("expected 1 to {MAX_RECORDS} records in a batch, got {count}");
    match u32::try_from(count) {
        Ok(count @ 1..=MAX_RECORDS) => Ok(count),
        Ok(0) | Err(_) => Err(invalid(text())),
        // Java's producer splits the batch after this code.
        Ok(_) => Err(Refusal::new(ErrorCode::MessageTooLarge, text())),
    }
}

fn compression_of(attributes: i16) -> Result<Option<Compression>, Refusal> {
    match (attributes & COMPRESSION) as u8 {
        0 => Ok(None),
        code => Compression::from_code(code).map(Some).ok_or_else(|| {
            let text = format!("expected a compression from 0 to 4, got {code}");
            Refusal::new(ErrorCode::UnsupportedCompressionType, text)
        }),
    }
}

/// Lends the thread's buffer for [`Batch::records`]. A new one for each batch would cost a page fault for every 4 KiB.
pub fn with_buffer<T>(read: impl FnOnce(&mut Vec<u8>) -> T) -> T {
    /// Batches have up to 1 MB by default, and a buffer grows by doubling.
    const KEPT_BYTES: usize = 2 << 20;
    thread_local! {
        static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
    }
    let mut buffer = BUFFER.take();
    let result = read(&mut buffer);
    buffer.truncate(KEPT_BYTES);
    buffer.shrink_to(KEPT_BYTES);
    BUFFER.set(buffer);
    result
}
