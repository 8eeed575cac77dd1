//! Writes a message that another protocol has published, from its content header.

use posthouse_model::field::raw_table::{RawTable, RawValue};
use posthouse_model::message::props::Property;
use posthouse_model::message::reply_to::{ReplyTo, TOPIC_EXCHANGE};
use posthouse_model::message::section;

use super::fields::{Names, milliseconds, text_or_binary, uuid_of, write_value};
use super::outgoing::{Outgoing, Rest};
use super::sections::{APPLICATION_PROPERTIES, DATA, PROPERTIES, VALUE};
use super::{ENCODED_BODY, Sections, annotations, name};
use crate::types::{Descriptor, Value, Writer};

/// The format codes of bytes and of a string, with a size of one byte.
const BINARY: u8 = 0xa0;
const STRING: u8 = 0xa1;

/// Added to them for a size of four bytes.
const WIDE: u8 = 0x10;

/// The flags of the properties that the header section has.
const OF_HEADER: u16 =
    1 << Property::DeliveryMode as u8 | 1 << Property::Priority as u8 | 1 << Property::Expiration as u8;

/// The headers that matter to other sections than their own.
#[derive(Default)]
struct KnownHeaders<'a> {
    message_id: Option<Value<'a>>,
    correlation_id: Option<Value<'a>>,
    group: Option<&'a str>,
    reply_key: Option<&'a [u8]>,
    /// Whether an MQTT client has declared the body to be UTF-8.
    is_text: bool,
    has_application_properties: bool,
}

/// Appends the sections after the header section, up to the body's content.
pub(super) fn write<'a>(out: &mut Vec<u8>, message: &Outgoing<'_, 'a>) -> Rest<'a> {
    let (header, body) = (message.header, message.record.body());
    if header.flags() & !OF_HEADER == 0 {
        message.write_annotations(out, |_| {});
        return write_data(out, body);
    }
    let is_encoded = header.message_type() == Some(ENCODED_BODY) && is_encoded_body(body);
    let (table, mut known) =
        (header.headers().unwrap_or(RawTable::from_entries(&[])), KnownHeaders::default());
    message.write_annotations(out, |map| {
        let mut names = Names::default();
        if let Some(basic_type) = header.message_type().filter(|_| !is_encoded) {
            names.insert(name::BASIC_TYPE);
            map.symbol(name::BASIC_TYPE).value(text_or_binary(basic_type));
        }
        for (name, value) in table.iter() {
            let name = if name == b"CC" { name::CC.as_bytes() } else { name };
            if !name.starts_with(b"x-") {
                known.has_application_properties |= is_simple(value);
            } else if let Some(name) = str::from_utf8(name).ok().filter(|name| names.insert(name)) {
                known.note(name, value);
                annotations::write_header(map, message.record, name, value);
            }
        }
    });
    write_properties(out, message, &known);
    if known.has_application_properties {
        write_application_properties(out, table);
    }
    if is_encoded {
        Rest { body, footer: &[] }
    } else if known.is_text && str::from_utf8(body).is_ok() {
        write_body(out, VALUE, STRING, body)
    } else {
        write_data(out, body)
    }
}

/// Appends the head of a data section.
#[inline]
pub(super) fn write_data<'a>(out: &mut Vec<u8>, body: &'a [u8]) -> Rest<'a> {
    write_body(out, DATA, BINARY, body)
}

#[inline]
fn write_body<'a>(out: &mut Vec<u8>, section: u64, format: u8, body: &'a [u8]) -> Rest<'a> {
    write_size(Writer::new(out).descriptor(Descriptor::Code(section)), format, body.len());
    Rest { body, footer: &[] }
}

/// Begins a value whose bytes follow.
#[inline]
fn write_size(writer: &mut Writer<'_>, format: u8, size: usize) {
    match u8::try_from(size) {
        Ok(size) => writer.encoded(1, &[format, size]),
        Err(_) => writer.encoded(1, &[format | WIDE]).encoded(0, &(size as u32).to_be_bytes()),
    };
}

/// Whether the bytes are body sections and at most a footer. Any other section could claim another user.
fn is_encoded_body(bytes: &[u8]) -> bool {
    Sections::parse(bytes)
        .is_ok_and(|it| !it.body.is_empty() && it.body.len() + it.footer.len() == bytes.len())
}

/// Whether an application property may have the value.
fn is_simple(value: RawValue<'_>) -> bool {
    !matches!(value, RawValue::Array(_) | RawValue::Table(_))
}

impl<'a> KnownHeaders<'a> {
    fn note(&mut self, name: &str, value: RawValue<'a>) {
        match (name, value) {
            (name::MESSAGE_ID, RawValue::LongStr(id)) => self.message_id = Some(text_or_binary(id)),
            (name::MESSAGE_ID, RawValue::Bytes(id)) => self.message_id = Some(Value::Binary(id)),
            (name::CORRELATION_ID, RawValue::LongStr(id)) => self.correlation_id = Some(text_or_binary(id)),
            (name::CORRELATION_ID, RawValue::Bytes(id)) => self.correlation_id = Some(Value::Binary(id)),
            (name::GROUP, RawValue::LongStr(group)) => self.group = str::from_utf8(group).ok(),
            (name::REPLY_TO_TOPIC, RawValue::LongStr(key)) => self.reply_key = Some(key),
            ("x-mqtt-utf8", RawValue::Bool(is_text)) => self.is_text = is_text,
            _ => {}
        }
    }
}

fn write_properties<'a>(out: &mut Vec<u8>, message: &Outgoing<'_, 'a>, known: &KnownHeaders<'a>) {
    let (header, start) = (message.header, out.len());
    let id = |id: &'a [u8]| uuid_of(id).map_or_else(|| text_or_binary(id), Value::Uuid);
    let text = |bytes: Option<&'a [u8]>| bytes.and_then(|bytes| str::from_utf8(bytes).ok());
    let symbol = |bytes| text(bytes).filter(|text| text.is_ascii());
    Writer::new(out).composite(PROPERTIES, |fields| {
        fields.optional(header.message_id().map(id).or(known.message_id), Writer::value);
        // Neither `to` nor `subject` has a counterpart.
        fields.optional(header.user_id(), Writer::binary).null().null();
        write_reply_to(fields, message, known);
        fields.optional(header.correlation_id().map(id).or(known.correlation_id), Writer::value);
        fields.optional(symbol(header.content_type()), Writer::symbol);
        fields.optional(symbol(header.content_encoding()), Writer::symbol).null();
        fields.optional(header.timestamp().map(milliseconds), Writer::timestamp);
        fields.optional(known.group.or(text(header.app_id())), Writer::string);
    });
    // The descriptor and an empty list.
    if out.len() == start + 4 {
        out.truncate(start);
    }
}

fn write_reply_to(fields: &mut Writer<'_>, message: &Outgoing<'_, '_>, known: &KnownHeaders<'_>) {
    let to = ReplyTo::of(message.header);
    let lazy = to
        .as_ref()
        .filter(|to| message.delivery.habits.makes_reply_queues && to.is_made_by_use(message.header));
    if let Some(queue) = lazy.and_then(|to| str::from_utf8(&to.key).ok()) {
        fields.string(&format!("queue://{queue}"));
        return;
    }
    match (to, known.reply_key) {
        (Some(to), _) if to.exchange.is_empty() => write_address(fields, b"/queues", &[&to.key]),
        (Some(to), _) if to.key.is_empty() => write_address(fields, b"/exchanges", &[&to.exchange]),
        (Some(to), _) => write_address(fields, b"/exchanges", &[&to.exchange, &to.key]),
        (_, Some(key)) => {
            // An MQTT client has published to the exchange of its topics, whose name is a setting.
            let exchange = message.record.exchange_and_key().0;
            // The exchange of a record of Kafka is its super stream.
            let is_of_kafka =
                section::fields(message.header).any(|it| matches!(it, (section::PROTOCOL, b"kafka")));
            let is_of_topics = !exchange.is_empty() && !is_of_kafka && !message.record.has_deaths();
            write_address(
                fields,
                b"/exchanges",
                &[if is_of_topics { exchange } else { TOPIC_EXCHANGE }, key],
            );
        }
        _ => _ = fields.null(),
    }
}

/// Writes a string with each name after a slash, percent-encoded.
fn write_address(writer: &mut Writer<'_>, kind: &[u8], names: &[&[u8]]) {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"-._~".contains(byte);
    let size_of = |name: &&[u8]| 1 + name.len() + 2 * name.iter().filter(|byte| !is_plain(byte)).count();
    write_size(writer, STRING, kind.len() + names.iter().map(size_of).sum::<usize>());
    writer.encoded(0, kind);
    for name in names {
        writer.encoded(0, b"/");
        for byte in *name {
            let digit = |digit: u8| b"0123456789ABCDEF"[usize::from(digit)];
            let escaped = [b'%', digit(byte >> 4), digit(byte & 15)];
            writer.encoded(0, if is_plain(byte) { std::slice::from_ref(byte) } else { &escaped });
        }
    }
}

fn write_application_properties(out: &mut Vec<u8>, table: RawTable<'_>) {
    Writer::new(out).descriptor(Descriptor::Code(APPLICATION_PROPERTIES)).map(|map| {
        let mut names = Names::default();
        for (name, value) in
            table.iter().filter(|(name, value)| !name.starts_with(b"x-") && is_simple(*value))
        {
            if let Some(name) = str::from_utf8(name).ok().filter(|name| names.insert(name)) {
                write_value(map.string(name), value);
            }
        }
    });
}
