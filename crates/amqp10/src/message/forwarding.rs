//! Prepares a payload for its next broker. Sections that need no change keep their bytes.

use posthouse_model::field::{FieldTable, FieldValue};

use super::MessageError;
use super::sections::{APPLICATION_PROPERTIES, DATA, HEADER, MESSAGE_ANNOTATIONS, PROPERTIES, code_of, map};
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
    /// Returns the changed payload. It has no delivery annotations, which are for one hop.
    ///
    /// # Errors
    /// A section before the body is malformed.
    pub fn apply(&self, payload: &[u8]) -> Result<Vec<u8>, MessageError> {
        let (mut rest, mut out) = (payload, Vec::with_capacity(payload.len()));
        for code in HEADER..DATA {
            let (section, bytes) = take_section(&mut rest, code)?.unzip();
            match code {
                MESSAGE_ANNOTATIONS | APPLICATION_PROPERTIES => {
                    let own =
                        section.map_or(Ok(Pairs::EMPTY), |section| map(&section, "a message section"))?;
                    let new = if code == MESSAGE_ANNOTATIONS {
                        &self.annotations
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
