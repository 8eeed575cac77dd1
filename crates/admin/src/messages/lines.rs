//! Messages as lines of JSON, to be saved in files and published again.
//!
//! ```text
//! {"exchange":"logs","routing_key":"a.b","properties":{"priority":3},"payload":"hello","payload_encoding":"string"}
//! ```
//!
//! JSON has fewer types than headers have. Where a message's properties would not be the same after they were read, its
//! content header follows in base64 as `properties_base64`, which is then read instead. That includes its [`section`].
//!
//! What `sub --json` prints and the lists of messages that `get` and `browse_queue` give are read too.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use posthouse_model::message::props::{CLASS_BASIC, HeaderView, Properties};
use posthouse_model::message::record::Record;
use posthouse_model::message::section;
use posthouse_model::text::json::{self, JsonError, object_of};
use posthouse_model::text::{long_keys, nearest, topic_keys};
use posthouse_node::actions::messages::properties::read_properties;
use posthouse_node::actions::messages::send;
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};

use crate::messages::browse;

/// The fields of a line.
const FIELDS: [&str; 6] =
    ["exchange", "routing_key", "properties", "properties_base64", "payload", "payload_encoding"];

/// Further fields of `sub --json`.
const OF_SUBSCRIBERS: [&str; 4] = ["topic", "redelivered", "qos", "retain"];

/// The size of the whole body, in listings.
const SIZE: &str = "payload_bytes";

/// Fields by which a row of a listing is known. Its other fields describe the message's place in its queue.
const OF_LISTINGS: [&str; 3] = [SIZE, "message_count", "position"];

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
    let whole = inexact_header(&properties, record.header(), body.len());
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
    if let Some(whole) = whole {
        line["properties_base64"] = whole.into();
    }
    lines.extend_from_slice(line.to_string().as_bytes());
    lines.push(b'\n');
}

/// Returns `properties_base64`, unless the header is what `properties` become when they are read.
pub fn inexact_header(properties: &Value, header: &[u8], body_bytes: usize) -> Option<String> {
    let read = properties.as_object().and_then(|properties| read_properties(properties.clone()).ok());
    read.is_none_or(|read| send::header(&read, body_bytes) != header).then(|| STANDARD.encode(header))
}

/// Returns the messages of a line. It may have a JSON list of them, or a part of one that ends between two messages.
pub(crate) fn split(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = line;
    std::iter::from_fn(move || {
        rest = &rest[rest.iter().position(|byte| !b"[], \t\r".contains(byte))?..];
        let mut values = serde_json::Deserializer::from_slice(rest).into_iter::<&RawValue>();
        // What is no JSON is left for `read` to explain.
        let end = if let Some(Ok(_)) = values.next() { values.byte_offset() } else { rest.len() };
        rest.split_off(..end)
    })
}

/// Parses a message, and checks the names of its fields.
fn fields(line: &[u8]) -> Result<Map<String, Value>, String> {
    str::from_utf8(line).map_err(|problem| {
        format!("expected UTF-8, got something else after {} bytes", problem.valid_up_to())
    })?;
    let other = |got| format!("expected a message as a JSON object on one line, got {got}");
    let fields = match json::parse(line) {
        Ok(Value::Object(fields)) => fields,
        Ok(_) => return Err(other("another value".to_owned())),
        Err(JsonError::Invalid(problem)) => {
            return Err(other(format!("an error at column {}", problem.column())));
        }
        Err(limit) => return Err(limit.to_string()),
    };
    let is_row = OF_LISTINGS.iter().any(|field| fields.contains_key(*field));
    let is_known = |field: &str| FIELDS.contains(&field) || OF_SUBSCRIBERS.contains(&field);
    if let Some(unknown) = fields.keys().find(|field| !is_known(field)).filter(|_| !is_row) {
        let known = nearest::meant(unknown, FIELDS.iter()).map_or_else(
            || format!("there are {}", FIELDS.join(", ")),
            |meant| format!("the nearest is {meant:?}"),
        );
        return Err(format!("there is no field {unknown:?}; {known}"));
    }
    Ok(fields)
}

/// Gives a message that was received by MQTT a routing key, and turns overlong properties into headers.
fn adapt_mqtt(fields: &mut Map<String, Value>) {
    if fields.contains_key("routing_key") {
        return;
    }
    let Some(topic) = fields.get("topic").and_then(Value::as_str) else { return };
    let key = topic_keys::translate(topic);
    fields.insert("routing_key".to_owned(), long_keys::shorten(&key).into());
    let Value::Object(properties) = fields.entry("properties").or_insert_with(|| json!({})) else { return };
    properties.insert(long_keys::WHOLE.to_owned(), key.into());
    let is_long = |value: &Value| value.as_str().is_some_and(|text| text.len() > SHORT_MAX);
    let (long, short): (Map<_, _>, _) =
        std::mem::take(properties).into_iter().partition(|(_, value)| is_long(value));
    *properties = short;
    properties.remove(long_keys::WHOLE);
    if (!long.is_empty() || properties.contains_key("headers"))
        && let Value::Object(headers) = properties.entry("headers").or_insert_with(|| json!({}))
    {
        let all = std::mem::take(headers).into_iter().chain(long);
        *headers = object_of(all.map(|(name, value)| (long_keys::shorten(&name).into_owned(), value)));
    }
}

/// Reads a message.
///
/// # Errors
/// The error states what was expected and what was found.
pub fn read(line: &[u8]) -> Result<Message, String> {
    let mut fields = fields(line)?;
    adapt_mqtt(&mut fields);
    if fields.get("truncated") == Some(&Value::Bool(true)) {
        return Err("expected a whole payload, got a truncated one".to_owned());
    }
    let size = fields.get(SIZE).and_then(Value::as_u64).unwrap_or_default();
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
    if (body.len() as u64) < size {
        return Err(format!(
            "expected a payload of {size} bytes as {SIZE} says, got {}: it is truncated",
            body.len()
        ));
    }
    let whole = text("properties_base64")?;
    let header = match (whole, fields.remove("properties")) {
        (Some(whole), _) => whole_header(base64("properties_base64", whole)?, body.len())?,
        (None, None | Some(Value::Null)) => send::header(&Properties::default(), body.len()),
        (None, Some(Value::Object(properties))) => send::header(&read_properties(properties)?, body.len()),
        (None, Some(got)) => return Err(format!("expected properties to be an object, got {got}")),
    };
    Ok(Message { exchange, routing_key, header, body })
}

/// Validates a content header and sets its class and body size.
fn whole_header(mut header: Vec<u8>, body_bytes: usize) -> Result<Vec<u8>, String> {
    let view = HeaderView::parse(&header).map_err(|problem| format!("properties_base64: {problem}"))?;
    view.check_headers().map_err(|problem| format!("properties_base64: {problem}"))?;
    if !section::is_in(&header) {
        header[..2].copy_from_slice(&CLASS_BASIC.to_be_bytes());
    }
    header[4..12].copy_from_slice(&(body_bytes as u64).to_be_bytes());
    Ok(header)
}

#[cfg(test)]
mod tests {
    use posthouse_model::field::{FieldTable, FieldValue};
    use posthouse_model::message::chunk::ChunkBuilder;
    use posthouse_node::actions::messages::send::header as encode;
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
            ("[]", "expected a message as a JSON object on one line, got another value"),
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

    #[test]
    fn message_of_mqtt_keeps_what_is_too_long_for_amqp() {
        let long = "x".repeat(300);
        let line =
            json!({"topic": format!("a/{long}"), "qos": 1, "payload": "", "properties": {"reply_to": long}});
        let message = read(line.to_string().as_bytes()).unwrap();
        assert_eq!(message.routing_key.unwrap(), long_keys::shorten(&format!("a.{long}")));
        let headers = json!({"x-long-key": format!("a.{long}"), "reply_to": long});
        assert_eq!(browse::properties(&message.header), json!({"headers": headers}));
    }
}
