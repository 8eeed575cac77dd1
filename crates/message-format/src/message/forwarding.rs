//! Prepares a payload for its next broker. Sections that need no change keep their bytes.

use std::borrow::Cow;

use posthouse_model::field::{FieldTable, FieldValue};

use super::sections::{APPLICATION_PROPERTIES, DATA, HEADER, MESSAGE_ANNOTATIONS, PROPERTIES, code_of, map};
use super::{MessageError, Sections};
use crate::tables::write_value;
use crate::types::{Described, Descriptor, Items, Pairs, Reader, Value, Writer};

/// The fields of the properties section in their order, by RabbitMQ's names.
const PROPERTY_NAMES: [&str; 13] = [
    "message_id",
    "user_id",
    "to",
    "subject",
    "reply_to",
    "correlation_id",
    "content_type",
    "content_encoding",
    "absolute_expiry_time",
    "creation_time",
    "group_id",
    "group_sequence",
    "reply_to_group_id",
];

const JMS_TYPE: &str = "x-opt-jms-msg-type";

/// Entries that replace those of a message, or are added to it.
#[derive(Clone, Debug, Default)]
pub struct Changes {
    /// Fields of the properties section, such as `message_id`: texts, or numbers within their ranges.
    pub properties: FieldTable,
    /// Application properties.
    pub application_properties: FieldTable,
    /// Message annotations.
    pub annotations: FieldTable,
    /// The names of message annotations and application properties that are left out.
    pub dropped: Vec<&'static str>,
}

impl Changes {
    /// Returns the changed payload at `now_ms`. It has no delivery annotations, which are for one hop.
    ///
    /// # Errors
    /// A section before the body is malformed.
    pub fn apply(&self, payload: &[u8], now_ms: u64) -> Result<Vec<u8>, MessageError> {
        let (mut rest, mut out) = (payload, Vec::with_capacity(payload.len()));
        let (sections, mut annotations) =
            (Sections::parse(payload).unwrap_or_default(), Cow::Borrowed(&self.annotations));
        if let Some(kind) = missing_jms_type(&sections).filter(|_| annotations.get(JMS_TYPE).is_none()) {
            annotations.to_mut().0.push((JMS_TYPE.to_owned(), FieldValue::I8(kind)));
        }
        let expiry_ms = sections.properties.absolute_expiry_time.and_then(|ms| u64::try_from(ms).ok());
        for code in HEADER..DATA {
            let (section, bytes) = take_section(&mut rest, code)?.unzip();
            match code {
                MESSAGE_ANNOTATIONS | APPLICATION_PROPERTIES => {
                    let own =
                        section.map_or(Ok(Pairs::EMPTY), |section| map(&section, "a message section"))?;
                    let new = if code == MESSAGE_ANNOTATIONS {
                        &*annotations
                    } else {
                        &self.application_properties
                    };
                    let mut names = own.flatten().filter_map(|(key, _)| key.as_text());
                    Value::Map(own).check()?;
                    if new.is_empty() && !names.any(|name| self.dropped.contains(&name)) {
                        out.extend_from_slice(bytes.unwrap_or_default());
                    } else {
                        write_map(&mut out, code, own, new, &self.dropped);
                    }
                }
                PROPERTIES if !self.properties.is_empty() => {
                    let own = section.map_or(Ok(Items::EMPTY), |section| section.fields("properties"))?;
                    self.write_properties(&mut out, own)?;
                }
                // A `ttl` has at most 49 days. ActiveMQ lets a longer one wrap around, which ends the message early.
                HEADER if expiry_ms.is_some_and(|ms| ms.saturating_sub(now_ms) > u32::MAX.into()) => {
                    let own = sections.header;
                    Writer::new(&mut out).composite(HEADER, |new| {
                        _ = new.bool(own.durable).optional(own.priority, Writer::ubyte)
                    });
                }
                HEADER | PROPERTIES => out.extend_from_slice(bytes.unwrap_or_default()),
                _ => {}
            }
        }
        out.extend_from_slice(rest);
        Ok(out)
    }

    fn write_properties(&self, out: &mut Vec<u8>, mut own: Items<'_>) -> Result<(), MessageError> {
        let mut values = [Value::Null; PROPERTY_NAMES.len()];
        for (value, name) in values.iter_mut().zip(PROPERTY_NAMES) {
            *value = self.properties.get(name).and_then(|new| property(name, new)).unwrap_or(own.field()?);
        }
        Writer::new(out)
            .composite(PROPERTIES, |fields| values.into_iter().for_each(|it| _ = fields.value(it)));
        Ok(())
    }
}

/// Returns the type of a JMS message that names none, as those that ActiveMQ has converted from OpenWire. Without it a
/// map or a stream would arrive as an object, and the default priority would not be that of JMS.
fn missing_jms_type(sections: &Sections<'_>) -> Option<i8> {
    let [plain, object, map, bytes, stream, text] = [0, 1, 2, 3, 4, 5];
    let has = |name| matches!(sections.annotations.get(name), Ok(Some(_)));
    if has(JMS_TYPE) || !has("x-opt-jms-dest") {
        return None;
    }
    let is_data = matches!(take_section(&mut { sections.body }, DATA), Ok(Some(_)));
    match (sections.value(), sections.properties.content_type) {
        (_, None) if sections.body.is_empty() => Some(plain),
        (_, None) if is_data => Some(bytes),
        (_, Some("application/x-java-serialized-object")) if is_data => Some(object),
        (Ok(Value::Map(pairs)), _) if pairs.flatten().all(|(key, _)| matches!(key, Value::String(_))) => {
            Some(map)
        }
        (Ok(Value::List(_)), _) => Some(stream),
        (Ok(Value::String(_)), _) => Some(text),
        _ => None,
    }
}

/// Takes the first section with its bytes, if it has this code.
fn take_section<'a>(
    rest: &mut &'a [u8],
    code: u64,
) -> Result<Option<(Described<'a>, &'a [u8])>, MessageError> {
    if rest.is_empty() {
        return Ok(None);
    }
    let mut reader = Reader::new(rest);
    let section = reader.described("a message section")?;
    if code_of(section.descriptor)? != code {
        return Ok(None);
    }
    Ok(rest.split_off(..rest.len() - reader.rest().len()).map(|bytes| (section, bytes)))
}

fn property<'a>(name: &str, value: &'a FieldValue) -> Option<Value<'a>> {
    Some(match (name, value.as_str()) {
        ("user_id", Some(text)) => Value::Binary(text.as_bytes()),
        ("content_type" | "content_encoding", Some(text)) => Value::Symbol(text),
        (_, Some(text)) => Value::String(text),
        ("group_sequence", None) => Value::Uint(value.as_int()?.try_into().ok()?),
        (_, None) => Value::Timestamp(value.as_int()?),
    })
}

fn write_map(out: &mut Vec<u8>, code: u64, own: Pairs<'_>, new: &FieldTable, dropped: &[&str]) {
    let stays = |name: &str| new.get(name).is_none() && !dropped.contains(&name);
    Writer::new(out).descriptor(Descriptor::Code(code)).map(|map| {
        for (key, value) in own.flatten().filter(|(key, _)| key.as_text().is_none_or(stays)) {
            map.value(key).value(value);
        }
        for (name, value) in &new.0 {
            write_value(if code == MESSAGE_ANNOTATIONS { map.symbol(name) } else { map.string(name) }, value);
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::sections::VALUE;

    #[test]
    fn map_of_openwire_gets_its_type_and_loses_its_delay_and_a_wrapped_ttl() {
        let mut payload = Vec::new();
        let mut writer = Writer::new(&mut payload);
        writer.composite(HEADER, |header| _ = header.bool(true).ubyte(7).uint(5));
        writer
            .descriptor(Descriptor::Code(MESSAGE_ANNOTATIONS))
            .map(|map| _ = map.symbol("x-opt-jms-dest").int(0));
        writer.composite(PROPERTIES, |fields| {
            _ = (0..8).fold(fields, |it, _| it.null()).timestamp((1 << 32) + 5)
        });
        writer.descriptor(Descriptor::Code(APPLICATION_PROPERTIES)).map(|map| _ = map.string("delay").int(9));
        writer.descriptor(Descriptor::Code(VALUE)).map(|map| _ = map.string("key").int(1));
        for (now_ms, ttl_ms) in [(0, None), (1 << 32, Some(5))] {
            let changed =
                Changes { dropped: vec!["delay"], ..Changes::default() }.apply(&payload, now_ms).unwrap();
            let Sections { header, annotations, application_properties, .. } =
                Sections::parse(&changed).unwrap();
            assert_eq!((header.durable, header.priority, header.ttl_ms), (true, Some(7), ttl_ms));
            assert_eq!(annotations.get(JMS_TYPE), Ok(Some(Value::Byte(2))));
            assert!(application_properties.is_empty());
        }
    }
}
