//! Makes a headers table of a message's annotations and application properties.

use posthouse_model::message::headers::amendment::{self, Amendment};
use posthouse_model::text::{long_keys, percent};

use super::fields::{Names, SHORT_MAX, push_entry, push_long, push_short};
use super::{MessageError, Sections, name};
use crate::types::{Pairs, Value};

/// Replies to this address reach the subscribers of MQTT.
const TO_TOPIC: &str = "/exchanges/amq.topic/";

/// What the annotations say besides.
#[derive(Clone, Copy, Default)]
pub(super) struct Annotated<'a> {
    /// The property `type`, as far as an annotation gives it.
    pub(super) basic_type: Option<&'a str>,
    pub(super) jms_destination: Option<u8>,
    /// Whether a JMS client has sent it.
    pub(super) is_of_jms: bool,
    /// Whether some of them are not [kept](is_kept).
    pub(super) has_unkept: bool,
    delay_ms: Option<u64>,
}

/// Whether an annotation is stored as it came. The broker writes the others itself, or may change their headers.
pub(super) fn is_kept(key: Value<'_>) -> bool {
    key.as_text().is_none_or(|name| {
        !name::is_of_broker(name)
            && name != "x-delay"
            && !name.starts_with("x-first-death-")
            && !name.starts_with("x-last-death-")
    })
}

/// Converts the [checked](Value::check) annotations of a `modified` outcome. Left out are names without `x-`, and those
/// that are the broker's or stand for a property. Returns none if nothing is left.
///
/// # Errors
/// They are too large.
pub fn amendment_of(annotations: Pairs<'_>) -> Result<Option<Amendment>, MessageError> {
    let mut entries = Vec::new();
    let (mut table, mut annotated) =
        (Table { out: &mut entries, names: Names::default() }, Annotated::default());
    for pair in annotations {
        let (key, value) = pair?;
        let is_free = |name: &&str| {
            is_kept(key)
                && !name::OF_PROPERTIES.contains(name)
                && ![name::CC, long_keys::WHOLE].contains(name)
        };
        if let Some(name) = key.as_text().filter(|name| name.starts_with("x-")).filter(is_free) {
            annotated.read(name, value, &mut table)?;
        }
    }
    match entries.len() {
        bytes if bytes > amendment::MAX_BYTES => Err(MessageError::LongAmendment(bytes)),
        _ => Ok(Amendment::new(&entries)),
    }
}

/// Whether [`push_entries`] may append any.
#[inline]
pub(super) fn are_needed(sections: &Sections<'_>) -> bool {
    let properties = &sections.properties;
    !sections.annotations.is_empty()
        || !sections.application_properties.is_empty()
        || properties.group_id.is_some()
        || properties.subject.is_some()
        || properties.reply_to.is_some()
        || properties.message_id.is_some_and(needs_header)
        || properties.correlation_id.is_some_and(needs_header)
}

/// Whether an id cannot be a short string.
fn needs_header(id: Value<'_>) -> bool {
    match id {
        Value::Binary(_) => true,
        Value::String(text) => text.len() > SHORT_MAX,
        _ => false,
    }
}

/// A headers table that is being written. The first entry of a name wins.
struct Table<'o, 'a> {
    out: &'o mut Vec<u8>,
    names: Names<'a>,
}

impl<'a> Table<'_, 'a> {
    fn push(&mut self, name: &'a str, value: Value<'_>) -> Result<(), MessageError> {
        if self.names.insert(name) { push_entry(self.out, name, value) } else { Ok(()) }
    }

    /// A binary id stays bytes, unlike other binary values, so that a reply has the type of its request's.
    fn push_id(&mut self, name: &'a str, id: Option<Value<'_>>) -> Result<(), MessageError> {
        let Some(Value::Binary(id)) = id else {
            return self.push_some(name, id.filter(|id| needs_header(*id)));
        };
        self.names.insert(name);
        push_short(self.out, name.as_bytes());
        push_long(self.out, b'x', id);
        Ok(())
    }

    fn push_some(&mut self, name: &'a str, value: Option<Value<'_>>) -> Result<(), MessageError> {
        value.map_or(Ok(()), |value| self.push(name, value))
    }
}

/// Appends the entries of the table, and checks all annotations and application properties on the way.
pub(super) fn push_entries<'a>(
    out: &mut Vec<u8>,
    sections: &Sections<'a>,
    added: Option<(&'a str, &[u8])>,
    now_ms: u64,
) -> Result<Annotated<'a>, MessageError> {
    let (mut table, properties) = (Table { out, names: Names::default() }, &sections.properties);
    if let Some((name, value)) = added {
        table.push(name, Value::Binary(value))?;
    }
    table.push_some(name::GROUP, properties.group_id.map(Value::String))?;
    table.push_id(name::MESSAGE_ID, properties.message_id)?;
    table.push_id(name::CORRELATION_ID, properties.correlation_id)?;
    if let Some(key) = properties.reply_to.and_then(|address| address.strip_prefix(TO_TOPIC)) {
        table.push(
            name::REPLY_TO_TOPIC,
            Value::String(&String::from_utf8_lossy(&percent::decode(key).bytes)),
        )?;
    }
    let mut annotated = Annotated::default();
    for pair in sections.annotations {
        let (key, value) = pair?;
        key.check().and(value.check())?;
        annotated.has_unkept |= !is_kept(key);
        if let Some(name) = key.as_text().filter(|name| name.starts_with("x-")) {
            annotated.read(name, value, &mut table)?;
        }
    }
    let due_ms = annotated.delay_ms.map(|delay_ms| now_ms.saturating_add(delay_ms).min(i64::MAX as u64));
    table.push_some(name::DELIVERY_TIME, due_ms.map(Value::Ulong))?;
    // Selectors prefer these headers to the properties, which lack the milliseconds or say something else.
    table.push_some(
        "JMSTimestamp",
        properties.creation_time.filter(|_| annotated.is_of_jms).map(Value::Long),
    )?;
    let subject =
        properties.subject.filter(|subject| sections.basic_type(&annotated) != Some(subject.as_bytes()));
    table.push_some("JMSType", subject.map(Value::String))?;
    for pair in sections.application_properties {
        let (key, value) = pair?;
        value.check()?;
        // These would route the message. Its publisher has `x-cc` for that.
        match key.as_text().ok_or_else(|| key.unexpected("the name of an application property", "string"))? {
            "CC" | "BCC" => {}
            name => table.push(name, value)?,
        }
    }
    Ok(annotated)
}

impl<'a> Annotated<'a> {
    fn read(
        &mut self,
        name: &'a str,
        value: Value<'a>,
        table: &mut Table<'_, 'a>,
    ) -> Result<(), MessageError> {
        match name {
            name::BASIC_TYPE => {
                self.basic_type = value.as_text().filter(|text| text.len() <= SHORT_MAX);
                return Ok(());
            }
            name::CC => return table.push("CC", value),
            // As a header, it would lose its milliseconds and its effect.
            name::DELIVERY_TIME => {
                let at_ms =
                    if let Value::Timestamp(at_ms) = value { Some(at_ms) } else { value.as_integer() };
                return table.push(name, at_ms.map_or(value, Value::Long));
            }
            "x-opt-delivery-delay" => self.delay_ms = value.as_integer().filter(|&delay_ms| delay_ms > 0),
            "x-opt-jms-dest" => self.jms_destination = value.as_integer(),
            "x-opt-jms-msg-type" => self.is_of_jms = true,
            _ if name::is_of_broker(name) => return Ok(()),
            _ => {}
        }
        table.push(name, value)
    }
}
