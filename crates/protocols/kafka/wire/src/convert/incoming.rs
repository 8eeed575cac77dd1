//! From a record of a producer to the content header that is stored.

use std::collections::HashSet;
use std::hash::BuildHasher;

use posthouse_model::message::props::{CLASS_BASIC, Property};
use posthouse_model::message::section::{self, push_field, push_field_with};

use super::{HEADERS, KEY_HEADER, PROTOCOL, TIME, TIME_KIND, TOMBSTONE_HEADER};
use crate::batch::{Record, TimeKind};

/// Headers that the broker acts on or writes itself. A producer's own of these names are for Kafka's consumers only.
const RESERVED: [&[u8]; 12] = [
    b"CC",
    b"BCC",
    b"x-delay",
    b"x-deliver-at",
    b"x-deliver-cron",
    b"x-deliver-every",
    b"x-deliver-repeat",
    b"x-opt-delivery-time",
    b"x-death",
    b"x-stream-offset",
    b"x-stream-publisher-reference",
    b"x-stream-publishing-id",
];

/// The beginnings of further such names.
const RESERVED_PREFIXES: [&[u8]; 4] = [b"x-kafka-", b"x-mqtt-", b"x-first-death-", b"x-last-death-"];

/// What the table leaves of a frame for the other properties, and for headers that the broker adds later.
const SPARE_BYTES: usize = 1_024;

/// The bytes of an entry beside its name and value.
const ENTRY_BYTES: usize = 6;

/// Converts the records of producers. It reuses its memory from one to the next.
#[derive(Debug, Default)]
pub struct Incoming {
    header: Vec<u8>,
    /// The hashes of the names in the table so far.
    names: HashSet<u64>,
    times: Option<TimeKind>,
}

impl Incoming {
    /// One whose messages say what their times mean.
    pub fn with_times(times: TimeKind) -> Self {
        Self { times: Some(times), ..Self::default() }
    }

    /// Returns true only if the header of a record with this key fits into a frame without its section.
    #[inline]
    pub fn surely_fits(key: &[u8], frame_bytes: usize) -> bool {
        key.len() + SPARE_BYTES <= frame_bytes
    }

    /// Returns about the bytes of a record's content header and body. It is more than the record takes in a batch.
    #[inline]
    pub(crate) fn message_bytes(record: &Record<'_>) -> usize {
        /// The properties with an empty table, and the section.
        const FIXED_BYTES: usize = 56;
        FIXED_BYTES
            + record.key.map_or(0, |key| ENTRY_BYTES + KEY_HEADER.len() + key.len())
            + record.value.map_or(ENTRY_BYTES + TOMBSTONE_HEADER.len(), <[u8]>::len)
            + record.headers.count as usize * ENTRY_BYTES
            + record.headers.bytes.len()
    }

    /// Returns the content header of a record. Its body is the value. Headers that do not fit into the
    /// `frame_bytes` of AMQP are only in the section.
    #[inline]
    pub fn header_of(&mut self, record: &Record<'_>, frame_bytes: usize) -> &[u8] {
        let has_table = record.key.is_some() || record.value.is_none() || record.headers.count > 0;
        let seconds = u64::try_from(record.time_ms).ok().map(|time_ms| time_ms / 1_000);
        let flags = 1 << Property::DeliveryMode as u16
            | u16::from(has_table) << Property::Headers as u16
            | u16::from(seconds.is_some()) << Property::Timestamp as u16;
        self.header.clear();
        self.header.extend_from_slice(&(u32::from(CLASS_BASIC) << 16).to_be_bytes());
        self.header.extend_from_slice(&(record.value.unwrap_or_default().len() as u64).to_be_bytes());
        self.header.extend_from_slice(&flags.to_be_bytes());
        let has_all_headers = !has_table || self.write_table(record, frame_bytes);
        let header = &mut self.header;
        header.push(2);
        if let Some(seconds) = seconds {
            header.extend_from_slice(&seconds.to_be_bytes());
        }
        push_field(header, section::PROTOCOL, PROTOCOL);
        push_field(header, TIME, &record.time_ms.to_be_bytes());
        if !has_all_headers {
            push_field_with(header, HEADERS, |header| {
                header.extend_from_slice(&record.headers.count.to_be_bytes());
                record.headers.write(header);
            });
        }
        if let Some(times) = self.times {
            push_field(header, TIME_KIND, &[u8::from(times == TimeKind::Appended)]);
        }
        header
    }

    /// Writes the headers table. Returns whether it has every header of the record.
    fn write_table(&mut self, record: &Record<'_>, frame_bytes: usize) -> bool {
        let Self { header, names, .. } = self;
        header.extend_from_slice(&[0; 4]);
        let start = header.len();
        if record.key.is_some() {
            write_entry(header, KEY_HEADER, record.key);
        }
        if record.value.is_none() {
            write_name(header, TOMBSTONE_HEADER);
            header.extend_from_slice(b"t\x01");
        }
        names.clear();
        let mut has_all = true;
        for (name, value) in record.headers.iter() {
            let bytes = ENTRY_BYTES + name.len() + value.map_or(0, <[u8]>::len);
            if header.len() + bytes + SPARE_BYTES <= frame_bytes
                && is_shown(name)
                && (record.headers.count == 1 || names.insert(names.hasher().hash_one(name)))
            {
                write_entry(header, name, value);
            } else {
                has_all = false;
            }
        }
        let length = (header.len() - start) as u32;
        header[start - 4..start].copy_from_slice(&length.to_be_bytes());
        has_all
    }
}

fn is_shown(name: &[u8]) -> bool {
    name.len() <= usize::from(u8::MAX)
        && !RESERVED.contains(&name)
        && !RESERVED_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

fn write_name(table: &mut Vec<u8>, name: &[u8]) {
    table.push(name.len() as u8);
    table.extend_from_slice(name);
}

fn write_entry(table: &mut Vec<u8>, name: &[u8], value: Option<&[u8]>) {
    write_name(table, name);
    let Some(value) = value else { return table.push(b'V') };
    table.push(b'S');
    table.extend_from_slice(&(value.len() as u32).to_be_bytes());
    table.extend_from_slice(value);
}
