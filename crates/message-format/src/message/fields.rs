//! Converts single values between the types of AMQP 1.0 and those of a headers table.

use std::collections::BTreeSet;

use posthouse_model::field::raw_table::RawValue;

use super::{MAX_METADATA_BYTES, MessageError};
use crate::types::{Value, Writer};

/// The most bytes in a short string, such as a header's name.
pub(super) const SHORT_MAX: usize = 255;

const URN: &[u8] = b"urn:uuid:";

/// The bytes of a UUID before which its text has a hyphen.
const HYPHENS: [usize; 4] = [4, 6, 8, 10];

/// The names in a table or map so far, because neither may have one twice. Few names need no allocation.
#[derive(Default)]
pub(super) struct Names<'a> {
    first: [&'a str; 24],
    count: usize,
    more: BTreeSet<&'a str>,
}

impl<'a> Names<'a> {
    /// Returns whether the name is new.
    pub(super) fn insert(&mut self, name: &'a str) -> bool {
        if self.first[..self.count].contains(&name) {
            return false;
        }
        let Some(free) = self.first.get_mut(self.count) else { return self.more.insert(name) };
        *free = name;
        self.count += 1;
        true
    }
}

/// Appends a short string of at most [`SHORT_MAX`] bytes.
#[inline]
pub(super) fn push_short(out: &mut Vec<u8>, text: &[u8]) {
    out.push(text.len() as u8);
    out.extend_from_slice(text);
}

/// Appends an entry of a table, unless its name is too long. The value must have been [checked](Value::check).
pub(super) fn push_entry(out: &mut Vec<u8>, name: &str, value: Value<'_>) -> Result<(), MessageError> {
    if name.len() > SHORT_MAX {
        return Ok(());
    }
    push_short(out, name.as_bytes());
    push_value(out, value)
}

fn push_value(out: &mut Vec<u8>, value: Value<'_>) -> Result<(), MessageError> {
    // An array of nulls takes much more room here than on the wire.
    if out.len() > MAX_METADATA_BYTES {
        return Err(MessageError::TooLarge(out.len()));
    }
    match value {
        Value::Null => out.push(b'V'),
        Value::Bool(flag) => push_fixed(out, b't', [flag.into()]),
        Value::Ubyte(number) => push_fixed(out, b'B', [number]),
        Value::Ushort(number) => push_fixed(out, b'u', number.to_be_bytes()),
        Value::Uint(number) => push_fixed(out, b'i', number.to_be_bytes()),
        Value::Ulong(number) => push_fixed(out, b'l', number.to_be_bytes()),
        Value::Byte(number) => push_fixed(out, b'b', number.to_be_bytes()),
        Value::Short(number) => push_fixed(out, b's', number.to_be_bytes()),
        Value::Int(number) => push_fixed(out, b'I', number.to_be_bytes()),
        Value::Long(number) => push_fixed(out, b'l', number.to_be_bytes()),
        Value::Float(number) => push_fixed(out, b'f', number.to_be_bytes()),
        Value::Double(number) => push_fixed(out, b'd', number.to_be_bytes()),
        Value::Timestamp(ms) => push_fixed(out, b'T', (ms.max(0) / 1000).to_be_bytes()),
        Value::Decimal32(bytes) => push_long(out, b'x', &bytes),
        Value::Decimal64(bytes) => push_long(out, b'x', &bytes),
        Value::Decimal128(bytes) => push_long(out, b'x', &bytes),
        Value::Char(letter) => push_long(out, b'S', letter.encode_utf8(&mut [0; 4]).as_bytes()),
        Value::Uuid(uuid) => push_long(out, b'S', &urn_of(uuid)),
        Value::Binary(bytes) => push_long(out, b'S', bytes),
        Value::String(text) | Value::Symbol(text) => push_long(out, b'S', text.as_bytes()),
        Value::Described(described) => push_value(out, described.value()?)?,
        Value::List(mut items) | Value::Array(mut items) => {
            out.push(b'A');
            push_sized(out, |out| items.try_for_each(|item| push_value(out, item?)))?;
        }
        Value::Map(mut pairs) => {
            out.push(b'F');
            push_sized(out, |out| {
                pairs.try_for_each(|pair| {
                    let (key, value) = pair?;
                    key.as_text().map_or(Ok(()), |name| push_entry(out, name, value))
                })
            })?;
        }
    }
    Ok(())
}

fn push_fixed<const N: usize>(out: &mut Vec<u8>, tag: u8, bytes: [u8; N]) {
    out.push(tag);
    out.extend_from_slice(&bytes);
}

pub(super) fn push_long(out: &mut Vec<u8>, tag: u8, bytes: &[u8]) {
    push_fixed(out, tag, (bytes.len() as u32).to_be_bytes());
    out.extend_from_slice(bytes);
}

/// Appends what `write` appends, after its length.
pub(super) fn push_sized<T>(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>) -> T) -> T {
    out.extend_from_slice(&[0; 4]);
    let start = out.len();
    let result = write(out);
    let length = (out.len() - start) as u32;
    out[start - 4..start].copy_from_slice(&length.to_be_bytes());
    result
}

/// Writes the value of a header. A stored table has a limited depth.
pub(super) fn write_value(writer: &mut Writer<'_>, value: RawValue<'_>) {
    match value {
        RawValue::Void => writer.null(),
        RawValue::Bool(flag) => writer.bool(flag),
        RawValue::I8(number) => writer.value(Value::Byte(number)),
        RawValue::U8(number) => writer.ubyte(number),
        RawValue::I16(number) => writer.value(Value::Short(number)),
        RawValue::U16(number) => writer.ushort(number),
        RawValue::I32(number) => writer.int(number),
        RawValue::U32(number) => writer.uint(number),
        RawValue::I64(number) => writer.long(number),
        RawValue::F32(number) => writer.value(Value::Float(number)),
        RawValue::F64(number) => writer.value(Value::Double(number)),
        RawValue::Decimal { scale, value } => {
            writer.value(Value::Double(f64::from(value) / 10f64.powi(scale.into())))
        }
        RawValue::LongStr(bytes) => writer.value(text_or_binary(bytes)),
        RawValue::Bytes(bytes) => writer.binary(bytes),
        RawValue::Timestamp(seconds) => writer.timestamp(milliseconds(seconds)),
        RawValue::Array(values) => {
            writer.list(|list| values.iter().for_each(|value| write_value(list, value)))
        }
        RawValue::Table(table) => writer.map(|map| {
            let mut names = Names::default();
            for (name, value) in table.iter() {
                if let Some(name) = str::from_utf8(name).ok().filter(|name| names.insert(name)) {
                    write_value(map.symbol(name), value);
                }
            }
        }),
    };
}

pub(super) fn text_or_binary(bytes: &[u8]) -> Value<'_> {
    str::from_utf8(bytes).map_or(Value::Binary(bytes), Value::String)
}

pub(super) fn milliseconds(seconds: u64) -> i64 {
    i64::try_from(seconds).unwrap_or(i64::MAX).saturating_mul(1000)
}

/// Returns `urn:uuid:` and the usual text of a UUID.
pub fn urn_of(uuid: [u8; 16]) -> [u8; 45] {
    let (mut text, mut at) = ([b'-'; 45], URN.len());
    text[..at].copy_from_slice(URN);
    for (index, byte) in uuid.into_iter().enumerate() {
        at += usize::from(HYPHENS.contains(&index));
        let digits = [byte >> 4, byte & 15].map(|digit| b"0123456789abcdef"[usize::from(digit)]);
        text[at..at + 2].copy_from_slice(&digits);
        at += 2;
    }
    text
}

/// Returns the UUID of which [`urn_of`] gives exactly this text, so that a reply's id matches its request's.
pub(super) fn uuid_of(urn: &[u8]) -> Option<[u8; 16]> {
    let text = urn.strip_prefix(URN).filter(|text| text.len() == 36)?;
    let digits = text.iter().filter_map(|&digit| char::from(digit).to_digit(16));
    let uuid = digits.fold(0, |number: u128, digit| number << 4 | u128::from(digit)).to_be_bytes();
    (urn_of(uuid) == urn).then_some(uuid)
}
