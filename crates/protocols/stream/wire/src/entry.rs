//! Turns the message of an entry into a record, and any record into such a message. What a client of this protocol has
//! published returns byte for byte.
//!
//! An entry is usually a message of AMQP 1.0, which [`posthouse_message_format`] converts. Two kinds need no more than
//! their body, and have a [section] of this protocol:
//!
//! ```text
//!  1 protocol  "stream"   alone: the entry is the body in one data section, encoded in the shortest way
//! 16 raw       empty      the entry is the body itself, because it is no message of AMQP 1.0
//! ```

use posthouse_message_format::message as amqp10;
use posthouse_model::message::props::{FIXED_BYTES, HeaderError, HeaderView, Property};
use posthouse_model::message::record::Record;
use posthouse_model::message::section::{self, FIRST_OF_PROTOCOL, push_field};

const PROTOCOL: &[u8] = b"stream";
const RAW: u8 = FIRST_OF_PROTOCOL;

/// The header in which streams look for a filter value.
pub(crate) const FILTER_VALUE: &str = "x-stream-filter-value";

/// The content header of a lone data section without a filter value, from its flags on.
const PLAIN_TAIL: &[u8] = b"\0\0\x01\0\0\0\x06stream";

/// Converts the entries of one connection. Its buffers are reused.
#[derive(Debug, Default)]
pub struct Converter {
    header: Vec<u8>,
    amqp10: amqp10::Reader,
}

impl Converter {
    /// Returns the content header and the body for a message that arrived at `now_ms`, milliseconds since 1970.
    ///
    /// # Errors
    /// None is expected: they are those of reading the header that was just written.
    #[inline]
    pub fn read<'a>(
        &'a mut self,
        message: &'a [u8],
        filter_value: Option<&'a [u8]>,
        now_ms: u64,
    ) -> Result<(HeaderView<'a>, &'a [u8]), HeaderError> {
        let data = lone_data(message);
        let header = filter_value.map(|value| (FILTER_VALUE, value));
        if data.is_none()
            && let Ok(read) = self.amqp10.read_entry(message, header, now_ms)
        {
            return Ok((read.header, read.body));
        }
        let (out, body) = (&mut self.header, data.unwrap_or(message));
        // As a property, it is checked like that of any message.
        let user = if data.is_none() { amqp10::claimed_user(message) } else { None };
        let flags = u16::from(filter_value.is_some()) << Property::Headers as u8
            | u16::from(user.is_some()) << Property::UserId as u8;
        let mut fixed = [0; FIXED_BYTES];
        fixed[4..12].copy_from_slice(&(body.len() as u64).to_be_bytes());
        fixed[12..].copy_from_slice(&flags.to_be_bytes());
        out.clear();
        out.extend_from_slice(&fixed);
        if let Some(value) = filter_value {
            out.extend_from_slice(&((1 + FILTER_VALUE.len() + 5 + value.len()) as u32).to_be_bytes());
            out.push(FILTER_VALUE.len() as u8);
            out.extend_from_slice(FILTER_VALUE.as_bytes());
            out.push(b'S');
            out.extend_from_slice(&(value.len() as u32).to_be_bytes());
            out.extend_from_slice(value);
        }
        if let Some(user) = user {
            out.push(user.len() as u8);
            out.extend_from_slice(user);
        }
        push_field(out, section::PROTOCOL, PROTOCOL);
        if data.is_none() {
            push_field(out, RAW, &[]);
        }
        Ok((HeaderView::parse(out)?, body))
    }
}

/// Returns the size of the content header that a lone data section gets.
#[inline]
pub(crate) fn plain_header_bytes(filter_value: Option<&[u8]>) -> usize {
    let table_bytes = filter_value.map_or(0, |value| 4 + 1 + FILTER_VALUE.len() + 5 + value.len());
    FIXED_BYTES - 2 + PLAIN_TAIL.len() + table_bytes
}

/// Returns the data of a message that [`write_data`] would write.
#[inline]
pub fn lone_data(message: &[u8]) -> Option<&[u8]> {
    match message {
        [0, 0x53, 0x75, 0xa0, size, data @ ..] if usize::from(*size) == data.len() => Some(data),
        [0, 0x53, 0x75, 0xb0, a, b, c, d, data @ ..]
            if data.len() > 255 && u32::from_be_bytes([*a, *b, *c, *d]) as usize == data.len() =>
        {
            Some(data)
        }
        _ => None,
    }
}

/// Appends a message of AMQP 1.0 that is one data section.
#[inline]
pub fn write_data(out: &mut Vec<u8>, data: &[u8]) {
    match u8::try_from(data.len()) {
        Ok(size) => out.extend_from_slice(&[0, 0x53, 0x75, 0xa0, size]),
        Err(_) => {
            let [a, b, c, d] = (data.len() as u32).to_be_bytes();
            out.extend_from_slice(&[0, 0x53, 0x75, 0xb0, a, b, c, d]);
        }
    }
    out.extend_from_slice(data);
}

/// Appends the message of a record.
#[inline]
pub fn write(out: &mut Vec<u8>, record: &Record<'_>) {
    match record.header().get(FIXED_BYTES - 2..) {
        Some(PLAIN_TAIL) => write_data(out, record.body()),
        _ => write_other(out, record),
    }
}

fn write_other(out: &mut Vec<u8>, record: &Record<'_>) {
    let (mut is_ours, mut is_raw, mut is_imported) = (false, false, false);
    let header = HeaderView::parse(record.header()).ok();
    for (tag, bytes) in header.into_iter().flat_map(section::fields) {
        match tag {
            section::PROTOCOL if bytes != PROTOCOL => break,
            section::PROTOCOL => is_ours = true,
            section::IMPORTED => is_imported = true,
            RAW => is_raw = true,
            _ => {}
        }
    }
    // In a file, the body may have been edited to name another user than the one that was checked.
    let agrees = || {
        amqp10::claimed_user(record.body())
            .is_none_or(|user| header.and_then(|it| it.user_id()) == Some(user))
    };
    match is_ours {
        true if is_raw && (!is_imported || agrees()) => out.extend_from_slice(record.body()),
        true if !record.has_deaths() => write_data(out, record.body()),
        _ => amqp10::write_entry(out, record),
    }
}
