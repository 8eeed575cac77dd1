//! Messages are built with the writer of types, and compared as text or as decoded properties.

mod incoming;
mod outgoing;
mod properties;

use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_model::message::props::{HeaderView, Properties as Basic};
use posthouse_model::message::record::{Record, append_head};

use super::*;
use crate::types::{self, Descriptor, Value, Writer};

const NOW_MS: u64 = 1_800_000_000_000;

fn section(code: u64, write: impl FnOnce(&mut Writer<'_>)) -> Vec<u8> {
    let mut bytes = Vec::new();
    write(Writer::new(&mut bytes).descriptor(Descriptor::Code(code)));
    bytes
}

fn list(code: u64, fields: &[Value<'_>]) -> Vec<u8> {
    section(code, |out| _ = out.list(|list| fields.iter().for_each(|field| _ = list.value(*field))))
}

/// A properties section with some of its fields, by their positions.
fn properties(given: &[(usize, Value<'_>)]) -> Vec<u8> {
    let mut fields = [Value::Null; 13];
    given.iter().for_each(|&(position, value)| fields[position] = value);
    list(0x73, &fields)
}

fn annotations(entries: &[(&str, Value<'_>)]) -> Vec<u8> {
    section(0x72, |out| {
        _ = out.map(|map| entries.iter().for_each(|(name, it)| _ = map.symbol(name).value(*it)))
    })
}

fn application(entries: &[(&str, Value<'_>)]) -> Vec<u8> {
    section(0x74, |out| {
        _ = out.map(|map| entries.iter().for_each(|(name, it)| _ = map.string(name).value(*it)))
    })
}

fn data(bytes: &[u8]) -> Vec<u8> {
    section(0x75, |out| _ = out.binary(bytes))
}

fn value(value: Value<'_>) -> Vec<u8> {
    section(0x77, |out| _ = out.value(value))
}

fn table(entries: &[(&str, FieldValue)]) -> Option<FieldTable> {
    Some(FieldTable(entries.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect()))
}

fn text(text: &str) -> Option<String> {
    Some(text.to_owned())
}

/// Returns the content header and the body that are stored.
fn stored(sections: &[Vec<u8>]) -> (Vec<u8>, Vec<u8>) {
    let (payload, mut reader) = (sections.concat(), Reader::default());
    let read = reader.read(&payload, NOW_MS).unwrap();
    (read.header.payload().to_vec(), read.body.to_vec())
}

/// Returns the properties that other protocols see.
fn view(sections: &[Vec<u8>]) -> Basic {
    Basic::from_header(HeaderView::parse(&stored(sections).0).unwrap()).unwrap()
}

fn deliver(flags: u16, (header, body): &(Vec<u8>, Vec<u8>), delivery: Delivery) -> Vec<u8> {
    let (mut record, mut payload) = (Vec::new(), Vec::new());
    append_head(&mut record, 0, flags, NOW_MS, b"\x02ex\x03key", header, body.len());
    record.extend_from_slice(body);
    write(&mut payload, &Record::parse(&record).unwrap(), delivery);
    payload
}

/// Returns each section as a line.
fn shown(payload: &[u8]) -> Vec<String> {
    let mut reader = types::Reader::new(payload);
    std::iter::from_fn(|| (!reader.is_empty()).then(|| show(reader.value().unwrap()))).collect()
}

fn show(value: Value<'_>) -> String {
    let all = |items: types::Items<'_>| items.map(|item| show(item.unwrap())).collect::<Vec<_>>().join(" ");
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => format!("'{text}'"),
        Value::Symbol(text) => text.to_owned(),
        Value::Bool(flag) => flag.to_string(),
        Value::List(items) => format!("[{}]", all(items)),
        Value::Array(items) => format!("<{}>", all(items)),
        Value::Map(pairs) => format!("{{{}}}", all(pairs.items())),
        Value::Described(it) => format!("{} {}", it.descriptor, show(it.value().unwrap())),
        other => format!("{other:?}"),
    }
}
