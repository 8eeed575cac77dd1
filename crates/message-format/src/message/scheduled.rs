//! Changes a message that the broker has [scheduled](posthouse_model::message::section::SCHEDULED), as ActiveMQ does.
//! It loses what would schedule it again, expires as from its arrival in its queue, and as a copy has its own id.

use posthouse_model::field::raw_table::RawValue;
use posthouse_model::message::headers::recurrence::{ACTIVEMQ_ID, Dialect, ID, is_instruction};

use super::fields::write_value;
use super::outgoing::Outgoing;
use super::sections::{APPLICATION_PROPERTIES, PROPERTIES, code_of, map};
use crate::types::{Described, Descriptor, Items, Pairs, Reader, Value, Writer};

/// Positions in the properties section.
const MESSAGE_ID: usize = 0;
pub(super) const ABSOLUTE_EXPIRY_TIME: usize = 8;

/// Whether the publisher's annotation or application property still holds. If not, a header may replace it.
fn is_current(key: Value<'_>) -> bool {
    key.as_text().is_none_or(|name| {
        !is_instruction(name.as_bytes(), Dialect::ActiveMq)
            && ![ID, ACTIVEMQ_ID, "x-delay", "x-deduplication-header"].contains(&name)
    })
}

/// Returns the number of the annotations that are left, and their keys and values.
pub(super) fn annotations(published: &[u8]) -> (u32, Vec<u8>) {
    let (mut reader, mut count, mut left) = (Reader::new(published), 0, Vec::new());
    while let (Ok(key), Ok(value)) = (reader.value(), reader.value()) {
        if is_current(key) {
            Writer::new(&mut left).value(key).value(value);
            count += 1;
        }
    }
    (count, left)
}

/// Returns the bare message up to the record's body.
pub(super) fn prefix(message: &Outgoing<'_, '_>, mut published: &[u8]) -> Vec<u8> {
    let properties = take_section(&mut published, PROPERTIES).and_then(|section| section.fields("").ok());
    let pairs =
        take_section(&mut published, APPLICATION_PROPERTIES).and_then(|section| map(&section, "").ok());
    let mut prefix = Vec::new();
    write_properties(&mut prefix, message, properties);
    write_application_properties(&mut prefix, message, pairs.unwrap_or_default());
    prefix.extend_from_slice(published);
    prefix
}

pub(super) fn take_section<'a>(bytes: &mut &'a [u8], code: u64) -> Option<Described<'a>> {
    let mut reader = Reader::new(bytes);
    let section = reader.described("").ok().filter(|section| code_of(section.descriptor) == Ok(code))?;
    *bytes = reader.rest();
    Some(section)
}

fn header<'a>(message: &Outgoing<'_, 'a>, name: &str) -> Option<RawValue<'a>> {
    message.header.headers()?.get(name.as_bytes())
}

fn write_properties(out: &mut Vec<u8>, message: &Outgoing<'_, '_>, published: Option<Items<'_>>) {
    let text = |bytes| str::from_utf8(bytes).ok();
    let mut fields: Vec<Value<'_>> = published.into_iter().flatten().map_while(Result::ok).collect();
    fields.resize(fields.len().max(ABSOLUTE_EXPIRY_TIME + 1), Value::Null);
    if let Some(id) = header(message, ID).and(message.header.message_id()).and_then(text) {
        fields[MESSAGE_ID] = Value::String(id);
    }
    if let Value::Timestamp(1..) = fields[ABSOLUTE_EXPIRY_TIME] {
        let ttl_ms = message.header.expiration().and_then(text).and_then(|ttl_ms| ttl_ms.parse::<i64>().ok());
        let end_ms = ttl_ms.map(|ttl_ms| ttl_ms.saturating_add_unsigned(message.record.received_ms()));
        fields[ABSOLUTE_EXPIRY_TIME] = end_ms.map_or(Value::Null, Value::Timestamp);
    }
    Writer::new(out).composite(PROPERTIES, |list| fields.iter().for_each(|field| _ = list.value(*field)));
}

fn write_application_properties(out: &mut Vec<u8>, message: &Outgoing<'_, '_>, published: Pairs<'_>) {
    Writer::new(out).descriptor(Descriptor::Code(APPLICATION_PROPERTIES)).map(|map| {
        let mut replaced = vec![ACTIVEMQ_ID];
        for (key, value) in published.map_while(Result::ok) {
            if is_current(key) {
                map.value(key).value(value);
            } else {
                replaced.extend(key.as_text().filter(|name| !replaced.contains(name)));
            }
        }
        for (name, value) in replaced.into_iter().filter_map(|name| Some((name, header(message, name)?))) {
            write_value(map.string(name), value);
        }
    });
}
