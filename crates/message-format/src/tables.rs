//! Maps as the broker's field tables and back: the arguments of declarations, and the properties of clients.

use posthouse_model::field::{FieldTable, FieldValue};

use crate::types::{DecodeError, Pairs, Value, Writer};

/// The most bytes of a key in a field table.
const KEY_BYTES_MAX: usize = 255;

/// Converts a map that has been [checked](Value::check).
///
/// # Errors
/// A key is no short text, or a field table has no type for a value.
pub fn read(pairs: Pairs<'_>) -> Result<FieldTable, DecodeError> {
    pairs.map(|pair| entry(pair?)).collect::<Result<_, _>>().map(FieldTable)
}

/// Like [`read`], without the entries that cannot be converted.
pub fn read_lossy(pairs: Pairs<'_>) -> FieldTable {
    FieldTable(pairs.flatten().flat_map(entry).collect())
}

fn entry((key, value): (Value<'_>, Value<'_>)) -> Result<(String, FieldValue), DecodeError> {
    let name = key.as_text().filter(|name| name.len() <= KEY_BYTES_MAX);
    let name =
        name.ok_or_else(|| key.unexpected("the name of an argument", "a text of at most 255 bytes"))?;
    Ok((name.to_owned(), read_value(value)?))
}

/// Converts a value that has been [checked](Value::check).
///
/// # Errors
/// A field table has no type for it.
pub fn read_value(value: Value<'_>) -> Result<FieldValue, DecodeError> {
    let unconvertible = || value.unexpected("an argument", "a type that AMQP 0-9-1 has too");
    Ok(match value {
        Value::Null => FieldValue::Void,
        Value::Bool(flag) => FieldValue::Bool(flag),
        Value::Ubyte(number) => FieldValue::U8(number),
        Value::Ushort(number) => FieldValue::U16(number),
        Value::Uint(number) => FieldValue::U32(number),
        Value::Ulong(number) => FieldValue::I64(number.try_into().map_err(|_| unconvertible())?),
        Value::Byte(number) => FieldValue::I8(number),
        Value::Short(number) => FieldValue::I16(number),
        Value::Int(number) => FieldValue::I32(number),
        Value::Long(number) => FieldValue::I64(number),
        Value::Float(number) => FieldValue::F32(number),
        Value::Double(number) => FieldValue::F64(number),
        Value::Timestamp(ms) => FieldValue::Timestamp(ms.max(0).unsigned_abs() / 1000),
        Value::Binary(bytes) => FieldValue::Bytes(bytes.to_vec()),
        Value::String(text) | Value::Symbol(text) => FieldValue::string(text),
        // Elements without bytes would take far more memory than their frame.
        Value::Array(items) if items.len() > items.encoded().len() => return Err(unconvertible()),
        Value::List(items) | Value::Array(items) => {
            FieldValue::Array(items.map(|item| read_value(item?)).collect::<Result<_, _>>()?)
        }
        Value::Map(pairs) => FieldValue::Table(read(pairs)?),
        _ => return Err(unconvertible()),
    })
}

/// Writes a table as a map whose keys are strings.
pub fn write(writer: &mut Writer<'_>, table: &FieldTable) {
    writer.map(|map| table.0.iter().for_each(|(key, value)| write_value(map.string(key), value)));
}

pub(crate) fn write_value(writer: &mut Writer<'_>, value: &FieldValue) {
    let value = match *value {
        FieldValue::Void => Value::Null,
        FieldValue::Bool(flag) => Value::Bool(flag),
        FieldValue::U8(number) => Value::Ubyte(number),
        FieldValue::U16(number) => Value::Ushort(number),
        FieldValue::U32(number) => Value::Uint(number),
        FieldValue::I8(number) => Value::Byte(number),
        FieldValue::I16(number) => Value::Short(number),
        FieldValue::I32(number) => Value::Int(number),
        FieldValue::I64(number) => Value::Long(number),
        FieldValue::F32(number) => Value::Float(number),
        FieldValue::F64(number) => Value::Double(number),
        FieldValue::Decimal { scale, value } => Value::Double(f64::from(value) / 10f64.powi(scale.into())),
        FieldValue::Timestamp(seconds) => {
            Value::Timestamp(seconds.saturating_mul(1000).try_into().unwrap_or(i64::MAX))
        }
        FieldValue::LongStr(ref bytes) => str::from_utf8(bytes).map_or(Value::Binary(bytes), Value::String),
        FieldValue::Bytes(ref bytes) => Value::Binary(bytes),
        FieldValue::Table(ref table) => return write(writer, table),
        FieldValue::Array(ref values) => {
            writer.list(|list| values.iter().for_each(|value| write_value(list, value)));
            return;
        }
    };
    writer.value(value);
}
