//! Converts arguments of queues, exchanges and bindings between JSON and field tables. JSON has fewer types: numbers
//! become 64-bit integers or doubles, texts become long strings, as in RabbitMQ.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use posthouse_model::field::{FieldTable, FieldValue, MAX_DEPTH};
use posthouse_model::text::json::object_of;
use serde_json::{Map, Value};

/// Limit of an argument's name in bytes: that of a short string.
const KEY_MAX: usize = 255;

/// Converts arguments.
///
/// # Errors
/// When a name is too long, a number too large, or tables and arrays are nested too deep.
pub fn to_table(fields: Map<String, Value>) -> Result<FieldTable, String> {
    table(fields, 1)
}

fn table(fields: Map<String, Value>, depth: usize) -> Result<FieldTable, String> {
    if depth > MAX_DEPTH {
        return Err(format!("expected at most {MAX_DEPTH} levels of arguments"));
    }
    let mut entries = Vec::with_capacity(fields.len());
    for (key, value) in fields {
        if key.len() > KEY_MAX {
            return Err(format!("expected names of arguments of at most {KEY_MAX} bytes, got {}", key.len()));
        }
        let value = field(value, depth).map_err(|problem| format!("argument '{key}': {problem}"))?;
        entries.push((key, value));
    }
    Ok(FieldTable(entries))
}

fn field(value: Value, depth: usize) -> Result<FieldValue, String> {
    Ok(match value {
        Value::Null => FieldValue::Void,
        Value::Bool(flag) => FieldValue::Bool(flag),
        Value::Number(number) => match (number.as_i64(), number.as_f64()) {
            (Some(whole), _) => FieldValue::I64(whole),
            (None, Some(real)) if number.is_f64() => FieldValue::F64(real),
            _ => return Err(format!("expected a signed integer of 64 bits, got {number}")),
        },
        Value::String(text) => FieldValue::LongStr(text.into_bytes()),
        Value::Array(values) => {
            if depth >= MAX_DEPTH {
                return Err(format!("expected at most {MAX_DEPTH} levels of arguments"));
            }
            let values = values.into_iter().map(|value| field(value, depth + 1));
            FieldValue::Array(values.collect::<Result<_, _>>()?)
        }
        Value::Object(fields) => FieldValue::Table(table(fields, depth + 1)?),
    })
}

/// A field table as JSON; types that JSON does not have become text.
pub fn table_value(table: &FieldTable) -> Value {
    Value::Object(object_of(table.0.iter().map(|(name, value)| (name.clone(), field_value(value)))))
}

fn field_value(value: &FieldValue) -> Value {
    match value {
        FieldValue::Bool(flag) => Value::from(*flag),
        FieldValue::F32(number) => Value::from(*number),
        FieldValue::F64(number) => Value::from(*number),
        FieldValue::U8(number) => Value::from(*number),
        FieldValue::U16(number) => Value::from(*number),
        FieldValue::U32(number) => Value::from(*number),
        FieldValue::I8(number) => Value::from(*number),
        FieldValue::I16(number) => Value::from(*number),
        FieldValue::I32(number) => Value::from(*number),
        FieldValue::I64(number) => Value::from(*number),
        FieldValue::Timestamp(seconds) => Value::from(*seconds),
        FieldValue::Decimal { scale, value } => Value::from(format!("{value}e-{scale}")),
        FieldValue::LongStr(bytes) | FieldValue::Bytes(bytes) => match std::str::from_utf8(bytes) {
            Ok(text) => Value::from(text),
            Err(_) => Value::from(STANDARD.encode(bytes)),
        },
        FieldValue::Array(values) => values.iter().map(field_value).collect(),
        FieldValue::Table(table) => table_value(table),
        FieldValue::Void => Value::Null,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(value: Value) -> Result<FieldTable, String> {
        let Value::Object(fields) = value else { panic!("expected an object, got {value}") };
        to_table(fields)
    }

    #[test]
    fn arguments_survive_conversion_to_a_table_and_back() {
        let value =
            json!({"n": -5, "f": 1.5, "b": true, "s": "x", "a": [1, ["y"]], "t": {"k": {}}, "v": null});
        let table = read(value.clone()).unwrap();
        assert_eq!(table.get("n"), Some(&FieldValue::I64(-5)));
        assert_eq!(table.get("f"), Some(&FieldValue::F64(1.5)));
        assert_eq!(table.get("s"), Some(&FieldValue::string("x")));
        assert_eq!(table_value(&table), value);
    }

    #[test]
    fn arguments_that_no_table_can_have_are_refused() {
        let error = read(json!({"k".repeat(256): 1})).unwrap_err();
        assert_eq!(error, "expected names of arguments of at most 255 bytes, got 256");
        let error = read(json!({"n": u64::MAX})).unwrap_err();
        assert_eq!(error, "argument 'n': expected a signed integer of 64 bits, got 18446744073709551615");
        let nested = |depth: usize| (1..depth).fold(json!({}), |inner, _| json!({"k": inner}));
        assert!(read(nested(MAX_DEPTH)).is_ok());
        assert!(
            read(nested(MAX_DEPTH + 1)).unwrap_err().ends_with("expected at most 64 levels of arguments")
        );
        let arrays = |depth: usize| json!({"k": (1..depth).fold(json!([]), |inner, _| json!([inner]))});
        assert!(read(arrays(MAX_DEPTH - 1)).is_ok());
        assert!(read(arrays(MAX_DEPTH)).is_err());
    }
}
