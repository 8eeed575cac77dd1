//! Turns a message that a producer has sent into a content header and a body.

use std::fmt::Write;

use posthouse_message_format::types::{Descriptor, Writer};

use super::ids::write_id;
use super::values::{write_list, write_map};
use super::*;
use crate::fields::Reader;
use crate::primitives::{Primitive, read_map, read_stream};
use crate::{Message, MessageKind, Text, text};

impl Converter {
    /// Converts a message that arrived at `now_ms`, milliseconds since 1970. The `annotations` have names that begin
    /// with `x-`, and become headers that consumers of OpenWire do not see.
    ///
    /// The `user_id` is left out: a client repeats that of a message which it forwards.
    ///
    /// # Errors
    /// It is a blob or malformed, its properties are too large, or its body expands to more than `max_body_bytes`.
    pub fn incoming(
        &mut self,
        message: &Message<'_>,
        annotations: &[(&str, Value<'_>)],
        max_body_bytes: usize,
        now_ms: u64,
    ) -> Result<Incoming<'_>, ConvertError> {
        let Some(message_type) = number_of(&MESSAGE_KINDS, message.kind) else {
            return Err(ConvertError::Blob);
        };
        let mut content = message.content;
        if let Some(compressed) = content.filter(|_| message.is_compressed) {
            compression::expand(message.kind, compressed, max_body_bytes, &mut self.content)?;
            content = Some(&self.content);
        }
        self.payload.clear();
        let writer = &mut Writer::new(&mut self.payload);
        writer.composite(section::HEADER, |fields| {
            _ = fields.bool(message.is_persistent).ubyte(message.priority)
        });
        write_annotations(writer, message, message_type, annotations);
        write_properties(writer, message).map_err(ConvertError::Properties)?;
        write_body(writer, message.kind, content.unwrap_or_default()).map_err(ConvertError::Body)?;
        Ok(self.reader.read(&self.payload, now_ms)?)
    }
}

fn number_of<T: PartialEq>(kinds: &[T], kind: T) -> Option<Value<'static>> {
    kinds.iter().position(|other| *other == kind).map(|number| Value::Byte(number as i8))
}

fn write_annotations(
    writer: &mut Writer<'_>,
    message: &Message<'_>,
    message_type: Value<'_>,
    annotations: &[(&str, Value<'_>)],
) {
    let kind_of = |destination: &Destination<'_>| number_of(&DESTINATION_KINDS, destination.kind);
    let own = [
        (MESSAGE_TYPE, Some(message_type)),
        (DESTINATION_TYPE, kind_of(&message.destination)),
        (REPLY_TO_TYPE, message.reply_to.as_ref().and_then(kind_of)),
        (COMPRESSED, message.is_compressed.then_some(Value::Bool(true))),
    ];
    writer.descriptor(Descriptor::Code(section::ANNOTATIONS)).map(|map| {
        let own = own.into_iter().filter_map(|(name, value)| Some((name, value?)));
        for (name, value) in own.chain(annotations.iter().copied()) {
            map.symbol(name).value(value);
        }
    });
}

/// Writes the properties and the application properties.
fn write_properties(writer: &mut Writer<'_>, message: &Message<'_>) -> Result<(), WireError> {
    let entries = message.properties.filter(|bytes| !bytes.is_empty()).map(read_map).transpose()?;
    let (mut content_type, mut content_encoding) = (None, None);
    for entry in entries.into_iter().flatten() {
        match entry? {
            (name, Primitive::String(text)) if name == CONTENT_TYPE => content_type = Some(text),
            (name, Primitive::String(text)) if name == CONTENT_ENCODING => content_encoding = Some(text),
            _ => {}
        }
    }
    if message.kind == MessageKind::Object {
        content_type = Some(SERIALIZED_OBJECT.into());
    }
    let mut id = String::with_capacity(96);
    _ = write!(id, "{}", message.message_id);
    let time = |ms: i64| Some(ms).filter(|&ms| ms != 0);
    writer.composite(section::PROPERTIES, |fields| {
        fields.string(&id).null().string(&message.destination.name);
        fields.optional(message.jms_type.as_deref(), Writer::string);
        fields.optional(message.reply_to.as_ref().map(|reply_to| &*reply_to.name), Writer::string);
        match &message.correlation_id {
            Some(id) => write_id(fields, id),
            None => _ = fields.null(),
        }
        for symbol in [&content_type, &content_encoding] {
            fields.optional(symbol.as_deref().filter(|text: &&str| text.is_ascii()), Writer::symbol);
        }
        fields.optional(time(message.expiration), Writer::timestamp);
        fields.optional(time(message.timestamp), Writer::timestamp);
        fields.optional(message.group_id.as_deref(), Writer::string);
        fields.optional(Some(message.group_sequence.cast_unsigned()).filter(|&it| it != 0), Writer::uint);
    });
    match entries {
        Some(entries) => {
            write_map(writer.descriptor(Descriptor::Code(section::APPLICATION_PROPERTIES)), entries)
        }
        None => Ok(()),
    }
}

/// A text or an object that is null has no section.
fn write_body(writer: &mut Writer<'_>, kind: MessageKind, content: &[u8]) -> Result<(), WireError> {
    let [data, sequence, value] = [section::DATA, section::SEQUENCE, section::VALUE].map(Descriptor::Code);
    match kind {
        MessageKind::Bytes => _ = writer.descriptor(data).binary(content),
        MessageKind::Stream => write_list(writer.descriptor(sequence), read_stream(content))?,
        MessageKind::Map if content.is_empty() => _ = writer.descriptor(value).map(|_| {}),
        MessageKind::Map => write_map(writer.descriptor(value), read_map(content)?)?,
        MessageKind::Plain | MessageKind::Blob => {}
        _ if content.is_empty() => {}
        MessageKind::Object => _ = writer.descriptor(data).binary(content),
        MessageKind::Text if content == (-1i32).to_be_bytes() => {}
        MessageKind::Text => {
            let bytes = Reader::new(content).long_bytes()?;
            let plain = || String::from_utf8(text::to_plain(bytes)).map(Text::Owned);
            match str::from_utf8(bytes).map(Text::Borrowed).or_else(|_| plain()) {
                Ok(text) => writer.descriptor(value).string(&text),
                // Java's strings may have half a pair of surrogates, and those of AMQP 1.0 may not.
                Err(other) => writer.descriptor(data).binary(other.as_bytes()),
            };
        }
    }
    Ok(())
}
