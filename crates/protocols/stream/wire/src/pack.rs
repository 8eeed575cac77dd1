//! Packs of entries. The body has the entries as a [chunk](crate::chunk) does, and [`EntryDetails`] has the rest.

use std::fmt::Display;
use std::iter::repeat_n;

use posthouse_model::message::chunk::{Chunk, ChunkBuilder};
use posthouse_model::message::entry_details::EntryDetails;
use posthouse_model::message::pack::{Pack, UNPACKED_BYTES_MAX, UnpackError};
use posthouse_model::message::record::{FLAG_PACKED, Record};

use crate::entry::Converter;
use crate::publish::{Entry, HELD_BYTES_MAX, SubEntryError, Unpacker};
use crate::wire::Reader;

/// Returns the messages that a pack stands for, as they would have been stored one by one.
///
/// # Errors
/// The record is no pack of entries, or is damaged.
pub fn unpack(record: &Record<'_>) -> Result<Chunk, UnpackError> {
    let read = Pack::of(record).and_then(|pack| Some((pack, EntryDetails::of(&pack)?)));
    let (pack, details) = read.ok_or_else(|| damaged("expected a pack of entries, got another record"))?;
    let mut values = details.filter_values().flat_map(|(value, messages)| repeat_n(value, messages.into()));
    let expected_bytes = u64::from(pack.unpacked_bytes) * u64::from(pack.span) / u64::from(pack.numbers);
    let mut records = ChunkBuilder::with_capacity(expected_bytes as usize);
    let (mut converter, mut unpacker) = (Converter::default(), Unpacker::up_to(HELD_BYTES_MAX));
    let (mut entries, wanted, mut place) = (Reader(pack.body), pack.places(), 0);
    while place < wanted.end {
        unpacker.unpack(&Entry::read_stored(&mut entries).map_err(damaged)?, |message| {
            let value = values.next().ok_or_else(|| damaged("it has more messages than it states"))?;
            if records.bytes().len() > UNPACKED_BYTES_MAX {
                return Err(damaged("it has more bytes than it states"));
            }
            if wanted.contains(&place) {
                let (header, body) = converter.read(message, value, record.received_ms()).map_err(damaged)?;
                records.push(
                    record.flags() & !FLAG_PACKED,
                    record.stamp(),
                    record.routes(),
                    header.payload(),
                    body,
                );
            }
            place += 1;
            Ok(())
        })?;
    }
    Ok(records.finish())
}

fn damaged(problem: impl Display) -> UnpackError {
    UnpackError(problem.to_string())
}

impl From<SubEntryError> for UnpackError {
    fn from(error: SubEntryError) -> Self {
        damaged(error)
    }
}
