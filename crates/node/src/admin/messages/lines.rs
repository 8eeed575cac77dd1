//! Messages as lines of JSON, to be saved in files and published again.
//!
//! ```text
//! {"exchange":"logs","routing_key":"a.b","properties":{"priority":3},"payload":"hello","payload_encoding":"string"}
//! ```
//!
//! JSON has fewer types than headers have. Where a message's properties would not be the same after they were read, its
//! content header follows in base64 as `properties_base64`, which is then read instead.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use posthouse_model::message::props::{CLASS_BASIC, HeaderView, Properties};
use posthouse_model::message::record::Record;
use posthouse_model::text::nearest;
use serde_json::{Map, Value, json};

use crate::admin::messages::browse;
use crate::admin::messages::properties::read_properties;

/// The fields of a line.
const FIELDS: [&str; 6] =
    ["exchange", "routing_key", "properties", "properties_base64", "payload", "payload_encoding"];

/// Limit of an exchange's name and of a routing key in bytes.
const SHORT_MAX: usize = 255;

/// A message that was read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Message {
    /// Exchange it was published to, empty if the line has none.
    pub exchange: String,
    /// Its routing key, if the line has one.
    pub routing_key: Option<String>,
    /// Its content header.
    pub header: Vec<u8>,
    /// Its body.
    pub body: Vec<u8>,
}

/// Appends a message and a line feed.
pub(crate) fn write(record: &Record<'_>, lines: &mut Vec<u8>) {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let ((exchange, key), body) = (record.exchange_and_key(), record.body());
    let properties = browse::properties(record.header());
    let is_exact = header_of(&properties, body.len()).is_some_and(|header| header == record.header());
    let (payload, encoding) = match str::from_utf8(body) {
        Ok(body) => (body.to_owned(), "string"),
        Err(_) => (STANDARD.encode(body), "base64"),
    };
    let mut line = json!({
        "exchange": text(exchange),
        "routing_key": text(key),
        "properties": properties,
        "payload": payload,
        "payload_encoding": encoding,
    });
    if !is_exact {
        line["properties_base64"] = STANDARD.encode(record.header()).into();
    }
    lines.extend_from_slice(line.to_string().as_bytes());
    lines.push(b'\n');
}

/// The content header that these properties become when they are read.
fn header_of(properties: &Value, body_bytes: usize) -> Option<Vec<u8>> {
    let read = read_properties(properties.as_object()?.clone()).ok()?;
    Some(encode(&read, body_bytes))
}

fn encode(properties: &Properties, body_bytes: usize) -> Vec<u8> {
    let mut header = Vec::new();
    properties.encode(body_bytes as u64, &mut header);
    header
}

/// Reads a line.
///
/// # Errors
/// The error states what was expected and what was found.
pub fn read(line: &[u8]) -> Result<Message, String> {
    let line = str::from_utf8(line).map_err(|problem| {
        format!("expected UTF-8, got something else after {} bytes", problem.valid_up_to())
    })?;
    let mut fields: Map<String, Value> = serde_json::from_str(line).map_err(|problem| {
        format!(
            "expected a message as a JSON object on one line, got an error at column {}",
            problem.column()
        )
    })?;
    if let Some(unknown) = fields.keys().find(|field| !FIELDS.contains(&field.as_str())) {
        let known = nearest::meant(unknown, FIELDS.iter()).map_or_else(
            || format!("there are {}", FIELDS.join(", ")),
            |meant| format!("the nearest is {meant:?}"),
        );
        return Err(format!("there is no field {unknown:?}; {known}"));
    }
    let mut text = |name: &str| match fields.remove(name) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(text)) => Ok(Some(text)),
        Some(got) => Err(format!("expected {name} to be a text, got {got}")),
    };
    let (exchange, routing_key) = (text("exchange")?.unwrap_or_default(), text("routing_key")?);
    for (name, given) in [("exchange", &exchange), ("routing_key", routing_key.as_ref().unwrap_or(&exchange))]
    {
        if given.len() > SHORT_MAX {
            return Err(format!("expected {name} of at most {SHORT_MAX} bytes, got {}", given.len()));
        }
    }
    let base64 = |name: &str, given: String| {
        STANDARD.decode(given).map_err(|problem| format!("expected {name} as base64: {problem}"))
    };
    let payload = text("payload")?.ok_or("expected a payload, got none")?;
    let body = match text("payload_encoding")?.as_deref() {
        None | Some("string") => payload.into_bytes(),
        Some("base64") => base64("payload", payload)?,
        Some(got) => return Err(format!("expected payload_encoding to be string or base64, got {got:?}")),
    };
    let whole = text("properties_base64")?;
    let header = match (whole, fields.remove("properties")) {
        (Some(whole), _) => whole_header(base64("properties_base64", whole)?, body.len())?,
        (None, None | Some(Value::Null)) => encode(&Properties::default(), body.len()),
        (None, Some(Value::Object(properties))) => encode(&read_properties(properties)?, body.len()),
        (None, Some(got)) => return Err(format!("expected properties to be an object, got {got}")),
    };
    Ok(Message { exchange, routing_key, header, body })
}

/// Validates a content header and sets its class and body size.
fn whole_header(mut header: Vec<u8>, body_bytes: usize) -> Result<Vec<u8>, String> {
    let view = HeaderView::parse(&header).map_err(|problem| format!("properties_base64: {problem}"))?;
    view.check_headers().map_err(|problem| format!("properties_base64: {problem}"))?;
    header[..2].copy_from_slice(&CLASS_BASIC.to_be_bytes());
    header[4..12].copy_from_slice(&(body_bytes as u64).to_be_bytes());
    Ok(header)
}

#[cfg(test)]
mod tests {
    use posthouse_model::field::{FieldTable, FieldValue};
    use posthouse_model::message::chunk::ChunkBuilder;
    use proptest::prelude::*;

    use super::*;

    /// Writes a message and reads it again, which must not change it.
    fn check(header: &[u8], body: &[u8]) -> String {
        let mut builder = ChunkBuilder::default();
        builder.push(0, 0, b"\x04logs\x03a.b", header, body);
        let (chunk, mut line) = (builder.finish(), Vec::new());
        write(&chunk.record_at(0).unwrap(), &mut line);
        let expected = Message {
            exchange: "logs".to_owned(),
            routing_key: Some("a.b".to_owned()),
            header: header.to_vec(),
            body: body.to_vec(),
        };
        assert_eq!(read(&line), Ok(expected), "{}", String::from_utf8_lossy(&line));
        String::from_utf8(line).unwrap()
    }

    #[test]
    fn all_types_of_headers_survive() {
        let exact = [
            FieldValue::I64(-1),
            FieldValue::string("x\n\u{0}\u{1f600}"),
            FieldValue::Bool(true),
            FieldValue::Void,
            FieldValue::F64(0.1),
        ];
        let others = [
            FieldValue::I32(1),
            FieldValue::U8(1),
            FieldValue::F32(0.1),
            FieldValue::F64(f64::NAN),
            FieldValue::Timestamp(1),
            FieldValue::Decimal { scale: 2, value: 3 },
            FieldValue::Bytes(vec![1]),
            FieldValue::LongStr(vec![0xff]),
            FieldValue::Array(vec![FieldValue::I16(1)]),
        ];
        let all = exact
            .into_iter()
            .map(|value| (value, true))
            .chain(others.into_iter().map(|value| (value, false)));
        for (value, is_exact) in all {
            let headers = Some(FieldTable(vec![("k".to_owned(), value)]));
            let properties = Properties { headers, priority: Some(3), ..Properties::default() };
            let line = check(&encode(&properties, 4), b"body");
            assert_eq!(line.contains("properties_base64"), !is_exact, "{line}");
        }
    }

    #[test]
    fn mistakes_are_named() {
        for (line, expected) in [
            ("[]", "expected a message as a JSON object on one line, got an error at column 0"),
            ("{}", "expected a payload, got none"),
            (r#"{"payload":1}"#, "expected payload to be a text, got 1"),
            (
                r#"{"payload":"","payload_encoding":"hex"}"#,
                "expected payload_encoding to be string or base64, got \"hex\"",
            ),
            (
                r#"{"payload":"","properties":{"priority":256}}"#,
                "priority: expected a number from 0 to 255, got 256",
            ),
            (
                r#"{"payload":"","propertys":{}}"#,
                "there is no field \"propertys\"; the nearest is \"properties\"",
            ),
            (
                r#"{"payload":"","properties_base64":"AAAA"}"#,
                "properties_base64: content header is cut short: expected at least 14 bytes, got 3",
            ),
        ] {
            assert_eq!(read(line.as_bytes()).unwrap_err(), expected, "{line}");
        }
    }

    proptest! {
        #[test]
        fn any_body_survives(
            body in prop::collection::vec(any::<u8>(), 0..50),
            id in prop::collection::vec(any::<u8>(), 0..9),
        ) {
            let plain = encode(&Properties::default(), body.len());
            let header = HeaderView::parse(&plain).unwrap();
            check(&header.with_short(posthouse_model::message::props::Property::MessageId, Some(&id)), &body);
        }

        #[test]
        fn any_line_is_parsed_or_refused_without_panic(
            line in prop::collection::vec(any::<u8>(), 0..200),
            header in prop::collection::vec(any::<u8>(), 0..40),
        ) {
            let _ = read(&line);
            let line = json!({"payload": "", "properties_base64": STANDARD.encode(header)});
            if let Ok(message) = read(line.to_string().as_bytes()) {
                prop_assert!(HeaderView::parse(&message.header).is_ok());
            }
        }
    }
}
