//! Finds the values of an AMQP 1.0 message that its content header has in another form: timestamps, unsigned longs and
//! UUIDs. They are read from the publisher's own bytes in the record's [section].
//!
//! This needs no full decoder, because the upper half of a format code tells the size of any value.

use super::{Scope, Value};
use crate::field::raw_table::RawValue;
use crate::message::section;

/// The positions of the ids among a message's properties.
pub(super) const MESSAGE_ID: usize = 0;
pub(super) const CORRELATION_ID: usize = 5;

/// The numeric and the symbolic descriptor of a part of a message.
type Descriptor = (i64, &'static [u8]);
const PROPERTIES: Descriptor = (0x73, b"amqp:properties:list");
const APPLICATION_PROPERTIES: Descriptor = (0x74, b"amqp:application-properties:map");

const DESCRIBED: u8 = 0x00;
const ULONGS: [u8; 3] = [0x44, 0x53, 0x80];
const TIMESTAMP: u8 = 0x83;
const UUID: u8 = 0x98;

/// Returns an application property, if it differs from the header of its name.
pub(super) fn application_property<'a>(name: &str, scope: &Scope<'a>) -> Option<Value<'a>> {
    let original = || {
        let mut items = items_of(APPLICATION_PROPERTIES, scope)?;
        let mut pairs = std::iter::from_fn(|| items.next().zip(items.next()));
        pairs.find(|(key, _)| key.bytes == name.as_bytes())?.1.value()
    };
    match scope.header.headers()?.iter().find(|(known, _)| *known == name.as_bytes())?.1 {
        RawValue::Timestamp(seconds) => original().or(Some(Value::of_number(seconds.saturating_mul(1000)))),
        RawValue::I64(..0) => original(),
        RawValue::LongStr(text) if text.starts_with(b"urn:uuid:") => original(),
        _ => None,
    }
}

/// Returns an id, if it is a number or a UUID.
pub(super) fn id<'a>(position: usize, scope: &Scope<'a>) -> Option<Value<'a>> {
    // The broker gives a scheduled message another id than its publisher did.
    if position == MESSAGE_ID && field(section::SCHEDULED, scope).is_some() {
        return None;
    }
    items_of(PROPERTIES, scope)?.nth(position)?.value()
}

fn field<'a>(tag: u8, scope: &Scope<'a>) -> Option<&'a [u8]> {
    section::fields(scope.header).find(|(known, _)| *known == tag).map(|(_, bytes)| bytes)
}

/// Returns the items of the list or the map that has this descriptor.
fn items_of<'a>((code, name): Descriptor, scope: &Scope<'a>) -> Option<impl Iterator<Item = Encoded<'a>>> {
    field(section::PROTOCOL, scope).filter(|protocol| *protocol == section::AMQP10)?;
    let (mut rest, steps) = (field(section::AMQP10_PREFIX, scope)?, scope.steps);
    while steps.take(1) {
        rest = rest.strip_prefix(&[DESCRIBED])?;
        let (descriptor, part) = (Encoded::take(&mut rest)?, Encoded::take(&mut rest)?);
        if descriptor.bytes == name || descriptor.value() == Some(Value::Int(code)) {
            let count_bytes = if part.code >> 4 == 0xc { 1 } else { 4 };
            let mut items = part.bytes.get(count_bytes..)?;
            return Some(std::iter::from_fn(move || Encoded::take(&mut items).filter(|_| steps.take(1))));
        }
    }
    None
}

/// A value's format code, and its bytes without their size.
struct Encoded<'a> {
    code: u8,
    bytes: &'a [u8],
}

impl<'a> Encoded<'a> {
    /// Takes the next value, and skips its descriptors.
    fn take(rest: &mut &'a [u8]) -> Option<Self> {
        while let Some(described) = rest.strip_prefix(&[DESCRIBED]) {
            *rest = described;
            Self::take_plain(rest)?;
        }
        Self::take_plain(rest)
    }

    fn take_plain(rest: &mut &'a [u8]) -> Option<Self> {
        let code = *rest.split_off_first()?;
        let size = match code >> 4 {
            4 => 0,
            width @ 5..=9 => 1 << (width - 5),
            0xa | 0xc | 0xe => big_endian(rest.split_off(..1)?),
            0xb | 0xd | 0xf => big_endian(rest.split_off(..4)?),
            _ => return None,
        };
        Some(Self { code, bytes: rest.split_off(..size as usize)? })
    }

    fn value(&self) -> Option<Value<'a>> {
        match self.code {
            TIMESTAMP => Some(Value::Int(big_endian(self.bytes).cast_signed())),
            UUID => Some(Value::Text(self.bytes)),
            code => ULONGS.contains(&code).then(|| Value::of_number(big_endian(self.bytes))),
        }
    }
}

fn big_endian(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}
