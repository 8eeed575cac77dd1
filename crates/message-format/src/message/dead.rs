//! Takes the time of expiry from a dead letter, as ActiveMQ does. A JMS client would discard the message unseen.

use super::scheduled::{ABSOLUTE_EXPIRY_TIME, take_section};
use super::sections::{APPLICATION_PROPERTIES, PROPERTIES, map};
use crate::types::{Descriptor, Value, Writer};

/// The application property in which ActiveMQ keeps that time.
const ORIGINAL_EXPIRATION: &str = "originalExpiration";

/// Returns the bare message up to the record's body; none if it has no time of expiry.
#[cold]
pub(super) fn prefix(mut published: &[u8]) -> Option<Vec<u8>> {
    let properties = take_section(&mut published, PROPERTIES)?.fields("").ok()?;
    let mut fields: Vec<Value<'_>> = properties.map_while(Result::ok).collect();
    let expiry = std::mem::replace(fields.get_mut(ABSOLUTE_EXPIRY_TIME)?, Value::Null);
    let Value::Timestamp(expiry_ms @ 1..) = expiry else { return None };
    let pairs =
        take_section(&mut published, APPLICATION_PROPERTIES).and_then(|section| map(&section, "").ok());
    let mut prefix = Vec::new();
    let mut writer = Writer::new(&mut prefix);
    writer.composite(PROPERTIES, |list| fields.iter().for_each(|field| _ = list.value(*field)));
    writer.descriptor(Descriptor::Code(APPLICATION_PROPERTIES)).map(|map| {
        let mut has_original = false;
        for (key, value) in pairs.unwrap_or_default().map_while(Result::ok) {
            has_original |= key.as_text() == Some(ORIGINAL_EXPIRATION);
            map.value(key).value(value);
        }
        if !has_original {
            map.string(ORIGINAL_EXPIRATION).value(Value::Long(expiry_ms));
        }
    });
    prefix.extend_from_slice(published);
    Some(prefix)
}
