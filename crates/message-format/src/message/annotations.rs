//! The message annotations that the broker gives a delivery.

use posthouse_model::field::raw_table::{RawArray, RawTable, RawValue};
use posthouse_model::message::record::Record;
use posthouse_model::text::long_keys;

use super::fields::{Names, milliseconds, push_entry, push_sized, write_value};
use super::name;
use super::original::Original;
use super::outgoing::{Delivery, Outgoing};
use super::sections::{APPLICATION_PROPERTIES, code_of, map};
use crate::types::{Reader, Value, Writer};

/// The format codes of an array and its elements, all with sizes of four bytes.
const ARRAY: u8 = 0xf0;
const MAP: u8 = 0xd1;
const STRING: u8 = 0xb1;

/// Writes the entries that say where the message comes from, and how often it was delivered.
#[inline]
pub(super) fn write_of_delivery(map: &mut Writer<'_>, record: &Record<'_>, delivery: Delivery) {
    map.symbol(name::EXCHANGE).string(&String::from_utf8_lossy(record.exchange_and_key().0));
    map.symbol(name::ROUTING_KEY).string(&record.whole_key());
    if let Some(offset) = delivery.stream_offset {
        map.symbol(name::STREAM_OFFSET).long(offset.cast_signed());
    }
    if delivery.attempts.are_reported() {
        let (counts, known) = delivery.attempts.headers();
        for (name, count) in &counts[..known] {
            map.symbol(name).long(count.cast_signed());
        }
    }
}

/// Writes the entries for the headers that the broker has added to a message of AMQP 1.0, or has changed. Of an
/// amended message it also writes the annotations that are left.
#[cold]
pub(super) fn write_added(entries: &mut Writer<'_>, message: &Outgoing<'_, '_>, original: &Original<'_>) {
    let mut names = Names::default();
    let (mut annotations, headers) = (Reader::new(original.annotations), message.header.headers());
    while let (Ok(key), Ok(value)) = (annotations.value(), annotations.value()) {
        let name = key.as_text().unwrap_or_default();
        if !original.is_amended {
            names.insert(name);
        } else if !is_replaced(name, value, headers) {
            names.insert(name);
            entries.value(key).value(value);
        }
    }
    let mut prefix = Reader::new(original.prefix);
    while let Ok(section) = prefix.described("a message section") {
        let is_wanted = code_of(section.descriptor) == Ok(APPLICATION_PROPERTIES);
        for (key, _) in map(&section, "").into_iter().filter(|_| is_wanted).flatten().flatten() {
            names.insert(key.as_text().unwrap_or_default());
        }
    }
    for (name, value) in headers.iter().flat_map(RawTable::iter) {
        let Ok(name) = str::from_utf8(name) else { continue };
        // Unless a consumer has set it, it may stand for `x-opt-delivery-delay`.
        let is_derived =
            name::OF_PROPERTIES.contains(&name) || name == name::DELIVERY_TIME && !original.is_amended;
        if name.starts_with("x-") && !is_derived && names.insert(name) {
            write_header(entries, message.record, name, value);
        }
    }
}

/// Whether the header of an annotation's name is no longer what the annotation was converted to.
fn is_replaced(name: &str, value: Value<'_>, headers: Option<RawTable<'_>>) -> bool {
    let is_own = name.starts_with("x-") && !name::OF_PROPERTIES.contains(&name);
    let Some(header) = headers.filter(|_| is_own).and_then(|headers| headers.get(name.as_bytes())) else {
        return false;
    };
    let mut entry = Vec::new();
    push_entry(&mut entry, name, value).is_ok()
        && RawTable::from_entries(&entry).get(name.as_bytes()) != Some(header)
}

/// Writes the entry for a header whose name begins with `x-`, unless the delivery says the same in another way.
pub(super) fn write_header(map: &mut Writer<'_>, record: &Record<'_>, name: &str, value: RawValue<'_>) {
    match (name, value) {
        ("x-death", RawValue::Array(deaths)) => write_deaths(map, deaths, record),
        _ if name::is_of_broker(name) || name == long_keys::WHOLE => {}
        _ => write_value(map.symbol(name), value),
    }
}

/// Reads the property `expiration`. A `ttl` has at most 49 days.
pub(super) fn ttl_ms(expiration: &[u8]) -> Option<u32> {
    let ttl_ms: u64 = str::from_utf8(expiration).ok()?.parse().ok()?;
    Some(u32::try_from(ttl_ms).unwrap_or(u32::MAX))
}

#[cold]
fn write_deaths(map: &mut Writer<'_>, deaths: RawArray<'_>, record: &Record<'_>) {
    let tables =
        deaths.iter().filter_map(|death| if let RawValue::Table(it) = death { Some(it) } else { None });
    let tables = tables.filter(|death| death.get(b"queue").is_some());
    // Only the time of each entry's first death is stored, but the message has arrived with its last.
    let mut arrival_ms = record.has_deaths().then(|| record.received_ms().cast_signed());
    write_array(map.symbol(name::DEATHS), MAP, tables.map(|death| encode_death(death, arrival_ms.take())));
}

/// Returns the count and the entries of a death's map.
fn encode_death(death: RawTable<'_>, last_ms: Option<i64>) -> Vec<u8> {
    let text = |name: &str| death.get(name.as_bytes()).and_then(text_of).unwrap_or_default();
    let count = if let Some(RawValue::I64(count)) = death.get(b"count") { count.max(1) } else { 1 };
    let first_ms = if let Some(RawValue::Timestamp(at)) = death.get(b"time") { milliseconds(at) } else { 0 };
    let last_ms = last_ms.filter(|_| count > 1).map_or(first_ms, |last_ms| last_ms.max(first_ms));
    let keys = if let Some(RawValue::Array(keys)) = death.get(b"routing-keys") { Some(keys) } else { None };
    let ttl_ms = ttl_ms(text("original-expiration").as_bytes());
    let mut bytes = (2 * (7 + u32::from(ttl_ms.is_some()))).to_be_bytes().to_vec();
    let mut map = Writer::new(&mut bytes);
    if let Some(ttl_ms) = ttl_ms {
        map.symbol("ttl").uint(ttl_ms);
    }
    map.symbol("queue").string(&text("queue")).symbol("reason").symbol(&text("reason"));
    map.symbol("count").ulong(count.cast_unsigned());
    map.symbol("first-time").timestamp(first_ms).symbol("last-time").timestamp(last_ms);
    map.symbol("exchange").string(&text("exchange"));
    let keys = keys.iter().flat_map(RawArray::iter).filter_map(text_of);
    write_array(map.symbol("routing-keys"), STRING, keys.map(String::into_bytes));
    bytes
}

fn text_of(value: RawValue<'_>) -> Option<String> {
    if let RawValue::LongStr(text) = value { Some(String::from_utf8_lossy(text).into_owned()) } else { None }
}

/// Writes an array. Its elements come without their sizes.
fn write_array(writer: &mut Writer<'_>, format: u8, elements: impl Iterator<Item = Vec<u8>>) {
    let (elements, mut array) = (Vec::from_iter(elements), vec![ARRAY]);
    push_sized(&mut array, |out| {
        out.extend_from_slice(&(elements.len() as u32).to_be_bytes());
        out.push(format);
        for element in elements {
            push_sized(out, |out| out.extend(element));
        }
    });
    writer.encoded(1, &array);
}
