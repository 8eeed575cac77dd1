//! Writing batches, without compression and without a producer.

use std::ops::Range;

use super::{
    APPEND_TIME, CONTROL, CRC_END, FORMAT, HEAD_BYTES, Headers, LENGTH_END, NO_LEADER_EPOCH, Record,
    TRANSACTIONAL,
};
use crate::writer::put_unsigned_varint;

/// What the times of a topic's records mean.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeKind {
    /// When the producer made the record.
    Created,
    /// When the broker got it. All records of such a batch have the same time.
    Appended,
}

impl TimeKind {
    /// Returns the kind of a topic or a batch.
    pub fn of(has_append_time: bool) -> Self {
        if has_append_time { Self::Appended } else { Self::Created }
    }
}

/// Appends records to a buffer, as one batch or as few as their offsets and times allow. It must be
/// [finished](Self::finish).
#[derive(Debug)]
pub struct BatchWriter<'a> {
    out: &'a mut Vec<u8>,
    attributes: i16,
    open: Option<OpenBatch>,
}

#[derive(Debug)]
struct OpenBatch {
    start: usize,
    first_offset: u64,
    last_offset: u64,
    first_time_ms: i64,
    greatest_time_ms: i64,
    count: i32,
}

impl<'a> BatchWriter<'a> {
    /// Begins at the end of `out`.
    pub fn new(out: &'a mut Vec<u8>, times: TimeKind) -> Self {
        Self { out, attributes: if times == TimeKind::Appended { APPEND_TIME } else { 0 }, open: None }
    }

    /// Appends a record. Offsets must rise, and may have gaps.
    #[inline]
    pub fn push(&mut self, offset: u64, record: &Record<'_>) {
        let Record { time_ms, key, value, headers } = *record;
        let is_beyond = |open: &OpenBatch| {
            offset - open.first_offset > i32::MAX as u64
                || self.attributes & APPEND_TIME != 0 && time_ms != open.first_time_ms
        };
        if self.open.as_ref().is_some_and(is_beyond) {
            self.close();
        }
        let out = &mut *self.out;
        let open = self.open.get_or_insert_with(|| {
            let start = out.len();
            out.resize(start + HEAD_BYTES, 0);
            let (first_time_ms, greatest_time_ms) = (time_ms, time_ms);
            OpenBatch {
                start,
                first_offset: offset,
                last_offset: offset,
                first_time_ms,
                greatest_time_ms,
                count: 0,
            }
        });
        (open.last_offset, open.greatest_time_ms) = (offset, open.greatest_time_ms.max(time_ms));
        open.count += 1;
        let deltas = [time_ms.wrapping_sub(open.first_time_ms), (offset - open.first_offset) as i64];
        let length = 1
            + varint_size(deltas[0])
            + varint_size(deltas[1])
            + bytes_size(key)
            + bytes_size(value)
            + varint_size(headers.count.into())
            + headers.bytes.len();
        put_varint(out, length as i64);
        out.push(0);
        put_varint(out, deltas[0]);
        put_varint(out, deltas[1]);
        put_bytes(out, key);
        put_bytes(out, value);
        put_varint(out, headers.count.into());
        out.extend_from_slice(headers.bytes);
    }

    /// Says what the times of the next records mean.
    #[inline]
    pub fn set_times(&mut self, times: TimeKind) {
        if times != TimeKind::of(self.attributes & APPEND_TIME != 0) {
            self.close();
            self.attributes ^= APPEND_TIME;
        }
    }

    /// Completes its batch, and returns the buffer so that another can be appended.
    pub fn between_batches(&mut self) -> &mut Vec<u8> {
        self.close();
        self.out
    }

    /// The bytes in the buffer, including those that it had before.
    pub fn written(&self) -> usize {
        self.out.len()
    }

    /// Completes the last batch.
    pub fn finish(mut self) {
        self.close();
    }

    fn close(&mut self) {
        let Some(open) = self.open.take() else { return };
        let batch = &mut self.out[open.start..];
        // Consumers expect a marker to have a producer.
        let producer: i64 = if self.attributes & CONTROL != 0 { 0 } else { -1 };
        let fields: [&[u8]; 13] = [
            &open.first_offset.to_be_bytes(),
            &((batch.len() - LENGTH_END) as u32).to_be_bytes(),
            &NO_LEADER_EPOCH.to_be_bytes(),
            &FORMAT.to_be_bytes(),
            &[0; 4],
            &self.attributes.to_be_bytes(),
            &(open.last_offset.wrapping_sub(open.first_offset) as u32).to_be_bytes(),
            &open.first_time_ms.to_be_bytes(),
            &open.greatest_time_ms.to_be_bytes(),
            &producer.to_be_bytes(),
            &(producer as i16).to_be_bytes(),
            &(-1i32).to_be_bytes(),
            &open.count.to_be_bytes(),
        ];
        let mut at = 0;
        for field in fields {
            batch[at..at + field.len()].copy_from_slice(field);
            at += field.len();
        }
        let crc = crc32c::crc32c(&batch[CRC_END..]);
        batch[CRC_END - 4..CRC_END].copy_from_slice(&crc.to_be_bytes());
    }
}

/// The marker of a committed transaction, which moves a consumer over a gap without giving it a record. An empty batch
/// would not do: KafkaJS fetches it again and again, and kafka-go goes back to the offset 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marker {
    /// That of its record. `u64::MAX` is -1.
    offset: u64,
    /// Where its batch ends.
    last_offset: u64,
}

impl Marker {
    /// Returns the marker for a gap that ends the response to a Fetch of this version, which has `asked` for an offset.
    ///
    /// kafka-go's reader, which stops at version 10, takes markers for records. It skips one that lies before the
    /// offset that it asked for, and goes on behind its batch, like any consumer of a compacted topic.
    pub fn over(gap: Range<u64>, asked: u64, version: i16) -> Option<Self> {
        let last_offset = gap.clone().next_back()?;
        if version > 10 {
            return Some(Self { offset: last_offset, last_offset });
        }
        let fits = gap.start == asked && gap.end - asked <= i32::MAX as u64;
        fits.then_some(Self { offset: asked.wrapping_sub(1), last_offset })
    }

    /// Appends it as a batch.
    pub fn write(self, out: &mut Vec<u8>) {
        // Version 0 and the type "commit"; version 0 and the epoch of the coordinator.
        let (key, value) = (Some(&[0, 0, 0, 1][..]), Some(&[0; 6][..]));
        let mut writer = BatchWriter { out, attributes: CONTROL | TRANSACTIONAL, open: None };
        writer.push(self.offset, &Record { time_ms: 0, key, value, headers: Headers::default() });
        writer.open.iter_mut().for_each(|open| open.last_offset = self.last_offset);
        writer.finish();
    }
}

/// Appends one header, as [`Headers::read`] reads them.
pub fn write_header(out: &mut Vec<u8>, name: &[u8], value: Option<&[u8]>) {
    put_bytes(out, Some(name));
    put_bytes(out, value);
}

#[inline]
fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)) as u64
}

#[inline]
fn put_varint(out: &mut Vec<u8>, value: i64) {
    put_unsigned_varint(out, zigzag(value));
}

#[inline]
fn varint_size(value: i64) -> usize {
    (zigzag(value) | 1).ilog2() as usize / 7 + 1
}

#[inline]
fn put_bytes(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    put_varint(out, bytes.map_or(-1, |bytes| bytes.len() as i64));
    out.extend_from_slice(bytes.unwrap_or_default());
}

#[inline]
fn bytes_size(bytes: Option<&[u8]>) -> usize {
    bytes.map_or(1, |bytes| varint_size(bytes.len() as i64) + bytes.len())
}
