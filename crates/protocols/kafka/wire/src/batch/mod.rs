//! Record batches, in which Produce and Fetch carry records. This is Kafka's format 2; older ones are refused.
//!
//! ```text
//!  0 i64 first offset | 8 i32 length of the rest | 12 i32 leader epoch | 16 i8 format | 17 u32 CRC-32C of the rest
//! 21 i16 attributes | 23 i32 last offset less the first | 27 i64 first time | 35 i64 greatest time
//! 43 i64 producer id | 51 i16 producer epoch | 53 i32 first sequence | 57 i32 count | 61 records, possibly compressed
//!
//! record = length | i8 0 | time less the first | offset less the first | key | value | count of headers | headers
//! header = name | value
//! ```
//!
//! The numbers of a record are signed varints. Keys, names and values have such a length, which is -1 for null.

mod read;
mod records;
#[cfg(test)]
mod tests;
mod write;

pub use read::{Batch, MAX_RECORDS, Producer, with_buffer};
pub use records::{Headers, MAX_HEADERS, Records};
pub use write::{BatchWriter, Marker, TimeKind, write_header};

use crate::ErrorCode;

pub(crate) const FORMAT: i8 = 2;
pub(crate) const HEAD_BYTES: usize = 61;
pub(crate) const LENGTH_END: usize = 12;
pub(crate) const CRC_START: usize = 17;
pub(crate) const CRC_END: usize = 21;
pub(crate) const GREATEST_TIME_START: usize = 35;
const PRODUCER_START: usize = 43;

/// Consumers use the epoch of a leader only to find records that were lost, and they see none of those.
pub(crate) const NO_LEADER_EPOCH: i32 = -1;

const COMPRESSION: i16 = 0b111;
pub(crate) const APPEND_TIME: i16 = 1 << 3;
const TRANSACTIONAL: i16 = 1 << 4;
const CONTROL: i16 = 1 << 5;

/// The head of a batch from its checksum on. What precedes that follows from the batch's place and size.
pub(crate) type Head = [u8; HEAD_BYTES - CRC_START];

/// One record, without its offset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Record<'a> {
    /// Milliseconds since the Unix epoch, or -1.
    pub time_ms: i64,
    /// The key, or null.
    pub key: Option<&'a [u8]>,
    /// The value. It is null in a tombstone.
    pub value: Option<&'a [u8]>,
    /// The headers.
    pub headers: Headers<'a>,
}

/// Why a batch is not stored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Refusal {
    /// What the client acts on.
    pub code: ErrorCode,
    /// What its user reads.
    pub text: String,
    /// The records that are to blame: their places in the batch, and what is wrong with each.
    pub records: Vec<(u32, String)>,
}

impl Refusal {
    /// A refusal with this code and text.
    #[cold]
    pub fn new(code: ErrorCode, text: impl ToString) -> Self {
        Self { code, text: text.to_string(), records: Vec::new() }
    }

    /// The same, with the place of the record that is to blame in its text.
    #[cold]
    #[must_use]
    pub fn of_record(&self, place: u32) -> Self {
        Self::new(self.code, format!("record {place} of the batch: {self}"))
    }
}
