//! Converts single values between the types of Java and those of AMQP 1.0.

use posthouse_message_format::message::urn_of;
use posthouse_message_format::types::{Items, Pairs, Value, Writer};

use crate::WireError;
use crate::primitives::{Entries, LIST, MAP, MAX_DEPTH, MapWriter, Primitive, Values};

/// Writes a value in the encoding of AMQP 1.0.
fn write_value(writer: &mut Writer<'_>, value: &Primitive<'_>) -> Result<(), WireError> {
    writer.value(match *value {
        Primitive::Null => Value::Null,
        Primitive::Bool(flag) => Value::Bool(flag),
        Primitive::Byte(number) => Value::Byte(number),
        Primitive::Char(unit) => {
            Value::Char(char::from_u32(unit.into()).unwrap_or(char::REPLACEMENT_CHARACTER))
        }
        Primitive::Short(number) => Value::Short(number),
        Primitive::Int(number) => Value::Int(number),
        Primitive::Long(number) => Value::Long(number),
        Primitive::Double(number) => Value::Double(number),
        Primitive::Float(number) => Value::Float(number),
        Primitive::String(ref text) => Value::String(text),
        Primitive::Bytes(bytes) => Value::Binary(bytes),
        Primitive::Map(entries) => return write_map(writer, entries),
        Primitive::List(values) => return write_list(writer, values),
    });
    Ok(())
}

pub(super) fn write_map(writer: &mut Writer<'_>, mut entries: Entries<'_>) -> Result<(), WireError> {
    let mut result = Ok(());
    writer.map(|map| {
        result = entries
            .try_for_each(|entry| entry.and_then(|(name, value)| write_value(map.string(&name), &value)));
    });
    result
}

pub(super) fn write_list(writer: &mut Writer<'_>, mut values: Values<'_>) -> Result<(), WireError> {
    let mut result = Ok(());
    writer.list(|list| result = values.try_for_each(|value| write_value(list, &value?)));
    result
}

/// What is left of the limits on a conversion from AMQP 1.0. Its methods return none at a limit, or for a malformed
/// value, and leave their output undefined then.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    levels: usize,
    /// An array of nulls takes no room in AMQP 1.0, and a byte for each here.
    max_bytes: usize,
}

impl Limits {
    /// For values that have so many bytes in AMQP 1.0. A zero takes one byte there, and nine here.
    pub(super) fn of(bytes: usize) -> Self {
        Self { levels: MAX_DEPTH, max_bytes: bytes.saturating_mul(9).saturating_add(1 << 10) }
    }

    /// Appends the nearest value of Java. An unsigned number gets the smallest type that has all of its type's values.
    pub(super) fn push_value(self, out: &mut Vec<u8>, value: Value<'_>) -> Option<()> {
        let below = || Some(Self { levels: self.levels.checked_sub(1)?, ..self });
        let primitive = match value {
            _ if out.len() > self.max_bytes => return None,
            Value::Null => Primitive::Null,
            Value::Bool(flag) => Primitive::Bool(flag),
            Value::Byte(number) => Primitive::Byte(number),
            Value::Ubyte(number) => Primitive::Short(number.into()),
            Value::Short(number) => Primitive::Short(number),
            Value::Ushort(number) => Primitive::Int(number.into()),
            Value::Int(number) => Primitive::Int(number),
            Value::Uint(number) => Primitive::Long(number.into()),
            Value::Long(number) | Value::Timestamp(number) => Primitive::Long(number),
            Value::Ulong(number) => Primitive::Long(number.cast_signed()),
            Value::Float(number) => Primitive::Float(number),
            Value::Double(number) => Primitive::Double(number),
            Value::Decimal32(ref bytes) => Primitive::Bytes(bytes),
            Value::Decimal64(ref bytes) => Primitive::Bytes(bytes),
            Value::Decimal128(ref bytes) => Primitive::Bytes(bytes),
            Value::Char(letter) => u16::try_from(letter)
                .map_or_else(|_| Primitive::String(letter.to_string().into()), Primitive::Char),
            Value::Uuid(uuid) => {
                Primitive::String(String::from_utf8_lossy(&urn_of(uuid)).into_owned().into())
            }
            Value::Binary(bytes) => Primitive::Bytes(bytes),
            Value::String(text) | Value::Symbol(text) => Primitive::String(text.into()),
            Value::Described(described) => return below()?.push_value(out, described.value().ok()?),
            Value::List(items) | Value::Array(items) => {
                out.push(LIST);
                out.extend_from_slice(&(items.len() as u32).to_be_bytes());
                return below()?.push_items(out, items);
            }
            Value::Map(pairs) => {
                out.push(MAP);
                return below()?.push_pairs(&mut MapWriter::new(out), pairs);
            }
        };
        primitive.write(out);
        Some(())
    }

    pub(super) fn push_items(self, out: &mut Vec<u8>, mut items: Items<'_>) -> Option<()> {
        items.try_for_each(|item| self.push_value(out, item.ok()?))
    }

    /// Java's maps have only texts as keys, so a map with any other key is not converted.
    pub(super) fn push_pairs(self, map: &mut MapWriter<'_>, mut pairs: Pairs<'_>) -> Option<()> {
        pairs.try_for_each(|pair| {
            let (key, value) = pair.ok()?;
            self.push_value(map.begin(key.as_text()?), value)
        })
    }
}
