use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_model::message::chunk::{Chunk, ChunkBuilder};
use posthouse_model::message::props::{HeaderView, Properties};
use posthouse_model::message::section;

use super::*;
use crate::batch::{Headers, Record, write_header};

type Pairs<'a> = [(&'a str, Option<&'a str>)];

fn stored(header: &[u8], body: &[u8]) -> Chunk {
    let mut builder = ChunkBuilder::default();
    builder.push(0, 77, b"\x01e\x01k", header, body);
    builder.finish()
}

fn encoded(headers: &Pairs<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    headers
        .iter()
        .for_each(|(name, value)| write_header(&mut bytes, name.as_bytes(), value.map(str::as_bytes)));
    bytes
}

fn table(entries: &[(&str, FieldValue)]) -> Option<FieldTable> {
    Some(FieldTable(entries.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect()))
}

/// Checks that a record returns unchanged, and gives what other protocols see.
fn view_of(record: Record<'_>, headers: &Pairs<'_>) -> Properties {
    let bytes = encoded(headers);
    let record = Record { headers: Headers::read(headers.len() as i64, &bytes).unwrap(), ..record };
    let header = Incoming::default().header_of(&record, 4_096).to_vec();
    let chunk = stored(&header, record.value.unwrap_or_default());
    assert_eq!(Outgoing::default().record_of(&chunk.record_at(0).unwrap()), record);
    assert_eq!(time_of(&chunk.record_at(0).unwrap()), record.time_ms.max(0) as u64);
    Properties::from_header(HeaderView::parse(&section::without(&header)).unwrap()).unwrap()
}

#[test]
fn headers_beyond_a_frame_are_only_for_kafka() {
    let (large, record) = ("x".repeat(2_000), Record { value: Some(b"v"), ..Record::default() });
    let view = view_of(record, &[("a", Some(&large)), ("b", Some(&large)), ("c", None)]);
    assert_eq!(view, view_of(record, &[("a", Some(&large)), ("c", None)]));
    assert_eq!(view.headers.unwrap().0.len(), 2);
}

#[test]
fn stored_bytes_are_fixed() {
    let bytes = encoded(&[("CC", None)]);
    let headers = Headers::read(1, &bytes).unwrap();
    let record = Record { time_ms: 1_001, key: Some(b"k"), value: Some(b"v"), headers };
    let expected: [&[u8]; 6] = [
        b"\xff\x3c\0\0\0\0\0\0\0\0\0\x01\x30\x40",
        b"\0\0\0\x12\x0bx-kafka-keyS\0\0\0\x01k",
        b"\x02\0\0\0\0\0\0\0\x01",
        b"\x01\0\0\0\x05kafka",
        b"\x10\0\0\0\x08\0\0\0\0\0\0\x03\xe9",
        b"\x11\0\0\0\x08\0\0\0\x01\x04CC\x01",
    ];
    assert_eq!(Incoming::default().header_of(&record, 4_096), expected.concat());
}

#[test]
fn null_differs_from_empty() {
    let empty =
        view_of(Record { time_ms: 2_999, key: Some(b""), value: Some(b""), ..Record::default() }, &[]);
    assert_eq!(empty.headers, table(&[("x-kafka-key", FieldValue::string(""))]));
    assert_eq!((empty.timestamp, empty.delivery_mode), (Some(2), Some(2)));
    let null = view_of(Record { time_ms: -1, ..Record::default() }, &[("a", None), ("", Some(""))]);
    let seen = [
        ("x-kafka-tombstone", FieldValue::Bool(true)),
        ("a", FieldValue::Void),
        ("", FieldValue::string("")),
    ];
    assert_eq!((null.headers, null.timestamp), (table(&seen), None));
}

#[test]
fn repeated_long_and_reserved_headers_are_for_kafka_only() {
    let long = "n".repeat(256);
    for hidden in ["a", &long, "CC", "x-delay", "x-kafka-key", "x-kafka-tombstone"] {
        let view = view_of(
            Record { value: Some(b""), ..Record::default() },
            &[("a", Some("1")), (hidden, Some("2"))],
        );
        assert_eq!(view.headers, table(&[("a", FieldValue::string("1"))]), "{hidden}");
    }
}

#[test]
fn message_of_another_protocol_has_its_key_headers_and_route() {
    let headers = table(&[
        ("n", FieldValue::I32(-5)),
        ("x-kafka-key", FieldValue::string("key")),
        ("list", FieldValue::Array(Vec::new())),
        ("x-kafka-tombstone", FieldValue::Bool(true)),
    ]);
    let mut header = Vec::new();
    Properties { headers, content_type: Some("t".to_owned()), ..Properties::default() }
        .encode(0, &mut header);
    let bytes = encoded(&[
        ("n", Some("-5")),
        ("content-type", Some("t")),
        ("x-exchange", Some("e")),
        ("x-routing-key", Some("k")),
    ]);
    let expected =
        Record { time_ms: 77, key: Some(b"key"), value: None, headers: Headers::read(4, &bytes).unwrap() };
    assert_eq!(Outgoing::default().record_of(&stored(&header, b"").record_at(0).unwrap()), expected);
}
