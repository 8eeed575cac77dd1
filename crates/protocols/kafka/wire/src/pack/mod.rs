//! A record batch as a [pack](posthouse_model::message::pack). Its body is the batch's records, compressed as they
//! are. The head is apart from them, so that it can be corrected without a copy of them. These are the details:
//!
//! ```text
//! 0 u32 the bytes of an AMQP frame when it was stored, big-endian | 4 the batch's head from its checksum on
//! ```
//!
//! The size of a frame decides which headers other protocols see, and every replica must come to the same result.

pub(crate) mod head;
mod storing;
#[cfg(test)]
mod tests;
mod thinning;

pub use head::write_head;
use posthouse_model::message::chunk::{Chunk, ChunkBuilder};
use posthouse_model::message::pack::{Form, Pack, UNPACKED_BYTES_MAX, UnpackError};
use posthouse_model::message::record::{FLAG_PACKED, Record as Stored};
pub use storing::{Checked, Part, Storing};
pub use thinning::{compression_of, thin};

use crate::batch::{Batch, Refusal, TimeKind, with_buffer};
use crate::convert::Incoming;

impl From<Refusal> for UnpackError {
    fn from(refusal: Refusal) -> Self {
        Self(refusal.text)
    }
}

/// Returns the messages that a pack of this form stands for. Their deltas count from its first number.
///
/// # Errors
/// It is no such pack, or it is damaged.
pub fn unpack(stored: &Stored<'_>) -> Result<Chunk, UnpackError> {
    let pack = Pack::of(stored).ok_or_else(malformed)?;
    let (batch, frame_bytes) = batch_of(&pack)?;
    let mut incoming = Incoming::with_times(TimeKind::of(batch.append_time_ms.is_some()));
    let share = u64::from(pack.unpacked_bytes) * u64::from(pack.span) / u64::from(pack.numbers);
    let mut chunk = ChunkBuilder::with_capacity(share as usize);
    let (flags, stamp) = (stored.flags() & !FLAG_PACKED, stored.stamp());
    with_buffer(|buffer| {
        let mut records = batch.records(buffer, UNPACKED_BYTES_MAX)?;
        while let Some(record) = records.next_record()? {
            // Compaction leaves gaps between the places.
            match u32::try_from(records.place()).map_err(|_| malformed())?.checked_sub(pack.skipped) {
                None => continue,
                Some(delta) if delta >= pack.span => break,
                Some(delta) if delta < chunk.end_delta() => return Err(malformed()),
                Some(delta) => chunk.skip_to(delta),
            }
            let header = incoming.header_of(&record, frame_bytes as usize);
            chunk.push(flags, stamp, stored.routes(), header, record.value.unwrap_or_default());
        }
        Ok(chunk.finish())
    })
}

/// Returns the batch of a pack, and its bytes of a frame.
pub(crate) fn batch_of<'a>(pack: &Pack<'a>) -> Result<(Batch<'a>, u32), UnpackError> {
    let details = pack.details.split_first_chunk().filter(|_| pack.form == Form::Kafka);
    let (frame_bytes, head) = details.ok_or_else(malformed)?;
    let batch = Batch::of_parts(0, head.try_into().map_err(|_| malformed())?, pack.body)?;
    Ok((batch, u32::from_be_bytes(*frame_bytes)))
}

fn malformed() -> UnpackError {
    UnpackError("expected a record batch of Kafka, got something else".to_owned())
}
