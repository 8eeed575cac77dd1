//! How messages are printed.

use std::fmt::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use posthouse_admin::messages::lines;
use posthouse_vhosts::clock::now_ms;
use serde_json::{Map, Value, json};

use crate::output::one_line::{escaped, json_line};

/// A message that has arrived.
#[derive(Debug)]
pub(super) struct Arrived<'a> {
    /// Its topic, or its routing key where that is no topic.
    pub(super) topic: String,
    /// Its QoS, by MQTT.
    pub(super) qos: Option<u8>,
    /// Whether it was retained.
    pub(super) retain: bool,
    /// Whether it may have been delivered before.
    pub(super) redelivered: bool,
    /// Its exchange and routing key, by AMQP and HTTP.
    pub(super) route: Option<(String, String)>,
    /// The key, partition, offset and timestamp of a topic's record, as an object.
    pub(super) record: Option<Value>,
    /// Its properties by their names in AMQP.
    pub(super) properties: Map<String, Value>,
    /// Its content header, by AMQP.
    pub(super) header: Option<&'a [u8]>,
    /// Its payload.
    pub(super) payload: &'a [u8],
}

/// The output format of messages.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Format {
    /// The payload and nothing else.
    Raw,
    /// A line of JSON.
    Json,
    /// A line of these parts.
    Line(Vec<Part>),
}

/// A part of a line.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Part {
    Text(String),
    Topic,
    Payload,
    Hexadecimal,
    Length,
    Qos,
    Retain,
    Exchange,
    Key,
    Time,
    /// A field of a topic's record.
    OfRecord(&'static str),
    /// A property or header.
    Named(String),
}

/// Reads a format such as `%t %p\n`.
///
/// # Errors
/// The format has an unknown placeholder.
pub(super) fn read(text: &str) -> Result<Format, String> {
    let (mut parts, mut plain) = (Vec::new(), String::new());
    let mut rest = text.chars();
    while let Some(character) = rest.next() {
        let part = match character {
            '\\' => {
                plain.push(match rest.next() {
                    Some('n') => '\n',
                    Some('r') => '\r',
                    Some('t') => '\t',
                    Some('0') => '\0',
                    Some('\\') => '\\',
                    other => {
                        return Err(format!("expected \\n, \\r, \\t, \\0 or \\\\, got \\{}", shown(other)));
                    }
                });
                continue;
            }
            '%' => match rest.next() {
                Some('%') => {
                    plain.push('%');
                    continue;
                }
                Some('t') => Part::Topic,
                Some('p') => Part::Payload,
                Some('x') => Part::Hexadecimal,
                Some('l') => Part::Length,
                Some('q') => Part::Qos,
                Some('r') => Part::Retain,
                Some('e') => Part::Exchange,
                Some('k') => Part::Key,
                Some('o') => Part::OfRecord("offset"),
                Some('P') => Part::OfRecord("partition"),
                Some('T') => Part::OfRecord("timestamp"),
                Some('U') => Part::Time,
                Some('{') => match rest.as_str().split_once('}') {
                    Some((name, after)) => {
                        rest = after.chars();
                        Part::Named(name.replace('-', "_"))
                    }
                    None => return Err("expected } after %{".to_owned()),
                },
                other => {
                    let known = "%t %p %x %l %q %r %e %k %o %P %T %U %{NAME} or %%";
                    return Err(format!("expected {known}, got %{}", shown(other)));
                }
            },
            other => {
                plain.push(other);
                continue;
            }
        };
        if !plain.is_empty() {
            parts.push(Part::Text(std::mem::take(&mut plain)));
        }
        parts.push(part);
    }
    if !plain.is_empty() {
        parts.push(Part::Text(plain));
    }
    Ok(Format::Line(parts))
}

fn shown(character: Option<char>) -> String {
    character.map_or_else(|| "the end".to_owned(), String::from)
}

impl Format {
    /// Appends a message. For a terminal, control characters that the publisher has chosen are escaped.
    pub(super) fn write(&self, message: &Arrived<'_>, is_terminal: bool, out: &mut Vec<u8>) {
        match self {
            Self::Raw => out.extend_from_slice(message.payload),
            Self::Json => out.extend_from_slice(json_line(&message.to_json()).as_bytes()),
            Self::Line(parts) => {
                for part in parts {
                    match part {
                        Part::Text(text) => out.extend_from_slice(text.as_bytes()),
                        Part::Payload if !is_terminal => out.extend_from_slice(message.payload),
                        _ if !is_terminal => out.extend_from_slice(message.text(part).as_bytes()),
                        _ => put_printable(&message.text(part), out),
                    }
                }
                out.push(b'\n');
            }
        }
    }
}

/// Appends text, keeping line breaks and tabs but nothing else that moves the cursor.
fn put_printable(text: &str, out: &mut Vec<u8>) {
    for piece in text.split_inclusive(['\n', '\t']) {
        let plain = piece.trim_end_matches(['\n', '\t']);
        out.extend_from_slice(escaped(plain).as_bytes());
        out.extend_from_slice(&piece.as_bytes()[plain.len()..]);
    }
}

impl Arrived<'_> {
    fn text(&self, part: &Part) -> String {
        match part {
            Part::Text(text) => text.clone(),
            Part::Topic => self.topic.clone(),
            Part::Payload => String::from_utf8_lossy(self.payload).into_owned(),
            Part::Hexadecimal => self.payload.iter().fold(String::new(), |mut text, byte| {
                // Writing to a string does not fail.
                let _ = write!(text, "{byte:02x}");
                text
            }),
            Part::Length => self.payload.len().to_string(),
            Part::Qos => self.qos.map_or_else(String::new, |qos| qos.to_string()),
            Part::Retain => u8::from(self.retain).to_string(),
            Part::Exchange => self.route.as_ref().map_or_else(String::new, |(exchange, _)| exchange.clone()),
            Part::OfRecord(name) => match self.record.as_ref().map(|record| &record[name]) {
                None | Some(Value::Null) => String::new(),
                Some(Value::String(text)) => text.clone(),
                Some(other) => other.to_string(),
            },
            Part::Key if self.record.is_some() => self.text(&Part::OfRecord("key")),
            Part::Key => self.route.as_ref().map_or_else(String::new, |(_, key)| key.clone()),
            Part::Time => {
                let now_ms = now_ms();
                format!("{}.{:03}", now_ms / 1_000, now_ms % 1_000)
            }
            Part::Named(name) => match self.named(name) {
                None => String::new(),
                Some(Value::String(text)) => text.clone(),
                Some(other) => other.to_string(),
            },
        }
    }

    /// Returns a property, or else a header.
    fn named(&self, name: &str) -> Option<&Value> {
        let headers = self.properties.get("headers").and_then(Value::as_object);
        let header = |wanted: &str| {
            headers?.iter().find(|(known, _)| known.replace('-', "_") == wanted).map(|(_, value)| value)
        };
        self.properties.get(name).or_else(|| header(name))
    }

    /// Returns the fields of exported messages, plus the other known fields.
    fn to_json(&self) -> Value {
        let (payload, payload_encoding) = match str::from_utf8(self.payload) {
            Ok(text) => (text.to_owned(), "string"),
            Err(_) => (STANDARD.encode(self.payload), "base64"),
        };
        let mut fields = json!({
            "topic": self.topic,
            "redelivered": self.redelivered,
            "properties": self.properties,
            "payload": payload,
            "payload_encoding": payload_encoding,
        });
        let inexact = |header| lines::inexact_header(&fields["properties"], header, self.payload.len());
        if let Some(whole) = self.header.and_then(inexact) {
            fields["properties_base64"] = whole.into();
        }
        if let Some((exchange, key)) = &self.route {
            fields["exchange"] = exchange.as_str().into();
            fields["routing_key"] = key.as_str().into();
        }
        for (name, value) in self.record.iter().filter_map(Value::as_object).flatten() {
            fields[name] = value.clone();
        }
        if let Some(qos) = self.qos {
            fields["qos"] = qos.into();
            fields["retain"] = self.retain.into();
        }
        fields
    }
}

/// Reads a format, and writes a message in it that has the same text everywhere.
#[cfg(feature = "fuzzing")]
pub fn fuzz(text: &str) {
    let Ok(format) = read(text) else { return };
    let message = Arrived {
        topic: text.to_owned(),
        qos: Some(1),
        retain: false,
        redelivered: false,
        route: None,
        record: None,
        properties: Map::from_iter([("headers".to_owned(), json!({"a-b": text}))]),
        header: None,
        payload: text.as_bytes(),
    };
    for is_terminal in [false, true] {
        format.write(&message, is_terminal, &mut Vec::new());
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn message(payload: &[u8]) -> Arrived<'_> {
        let properties =
            json!({"content_type": "text/plain", "headers": {"room-name": "kitchen", "floor": 2}});
        Arrived {
            topic: "a/b".to_owned(),
            qos: Some(1),
            retain: true,
            header: None,
            redelivered: false,
            route: Some(("amq.topic".to_owned(), "a.b".to_owned())),
            record: None,
            properties: properties.as_object().cloned().unwrap(),
            payload,
        }
    }

    fn printed(format: &str, payload: &[u8], is_terminal: bool) -> String {
        let mut out = Vec::new();
        read(format).unwrap().write(&message(payload), is_terminal, &mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn placeholders_expand_to_parts_of_the_message() {
        let format = r"%t\t%p|%x|%l|%q%r|%e|%k|%{content-type}|%{room-name}|%{floor}|%{none}|100%%";
        let expected = "a/b\thi|6869|2|11|amq.topic|a.b|text/plain|kitchen|2||100%\n";
        assert_eq!(printed(format, b"hi", false), expected);
        for (bad, expected) in [
            ("%", "expected %t %p %x %l %q %r %e %k %o %P %T %U %{NAME} or %%, got %the end"),
            ("%{a", "expected } after %{"),
            ("\\x", "expected \\n, \\r, \\t, \\0 or \\\\, got \\x"),
        ] {
            assert_eq!(read(bad).unwrap_err(), expected);
        }
    }

    #[test]
    fn payload_cannot_control_a_terminal() {
        assert_eq!(printed("%p", b"a\n\x1b[31m\tb", true), "a\n\\u{1b}[31m\tb\n");
        assert_eq!(printed("%p", b"\x1b[31m", false), "\x1b[31m\n");
    }

    #[test]
    fn key_of_a_record_cannot_control_a_terminal() {
        let record = Arrived { record: Some(json!({"key": "\u{1b}c\u{9b}"})), ..message(b"") };
        let mut out = Vec::new();
        read("%k").unwrap().write(&record, true, &mut out);
        assert_eq!(out, b"\\u{1b}c\\u{9b}\n");
    }

    #[test]
    fn json_has_every_payload() {
        for (payload, expected) in [(&b"hi"[..], ("hi", "string")), (&[0xff], ("/w==", "base64"))] {
            let mut out = Vec::new();
            Format::Json.write(&message(payload), true, &mut out);
            let line: Value = serde_json::from_slice(&out).unwrap();
            assert_eq!(
                (&line["payload"], &line["payload_encoding"]),
                (&expected.0.into(), &expected.1.into())
            );
            assert_eq!((&line["topic"], &line["qos"]), (&"a/b".into(), &1.into()));
        }
    }

    proptest! {
        #[test]
        fn any_format_is_read_or_refused(text in any::<String>()) {
            if let Ok(format) = read(&text) {
                format.write(&message(b"x"), true, &mut Vec::new());
            }
        }
    }
}
