//! Stores the original parts of a message in its record's section, and finds them there. The parent module draws the
//! fields.

use posthouse_model::message::props::HeaderView;
use posthouse_model::message::section::{self, FIRST_OF_PROTOCOL, more, push_field, push_field_with};

use super::fields::push_entry;
use super::headers::is_kept;
use super::sections::{Content, data_of};
use super::{MessageError, Properties, Sections};
use crate::types::{DecodeError, Pairs, Reader, Value, Writer};

const PROTOCOL: &[u8] = section::AMQP10;

const ANNOTATIONS: u8 = FIRST_OF_PROTOCOL;
const PREFIX: u8 = section::AMQP10_PREFIX;
const DATA_HEADS: u8 = FIRST_OF_PROTOCOL + 2;
const FOOTER: u8 = FIRST_OF_PROTOCOL + 3;
const ENTRY: u8 = FIRST_OF_PROTOCOL + 4;

/// What became of a message's annotations.
#[derive(Clone, Copy)]
pub(super) struct Annotations {
    pub(super) has_unkept: bool,
    /// The size of the headers table. While a record has the same, the broker has added no header.
    pub(super) table_bytes: usize,
}

/// Appends the section to a content header, and returns the record's body.
#[inline]
pub(super) fn store<'a>(
    header: &mut Vec<u8>,
    sections: &Sections<'a>,
    annotations: Annotations,
    joined: &'a mut Vec<u8>,
) -> Result<&'a [u8], MessageError> {
    push_field(header, section::PROTOCOL, PROTOCOL);
    push_more_properties(header, &sections.properties)?;
    if annotations.table_bytes > 0 || !sections.annotations.is_empty() {
        push_field_with(header, ANNOTATIONS, |out| push_annotations(out, sections.annotations, annotations));
    }
    let (head, body) = match sections.content {
        Content::None | Content::Encoded => (&[][..], sections.body),
        Content::Plain(content) => sections.body.split_at(sections.body.len() - content.len()),
        Content::Pieces(_) => {
            let mut result = Ok(());
            push_field_with(header, DATA_HEADS, |heads| result = join(sections.body, heads, joined));
            result.map(|()| (&[][..], &joined[..]))?
        }
    };
    if !sections.prefix.is_empty() || !head.is_empty() {
        push_field_with(header, PREFIX, |out| {
            out.extend_from_slice(sections.prefix);
            out.extend_from_slice(head);
        });
    }
    if !sections.footer.is_empty() {
        push_field(header, FOOTER, sections.footer);
    }
    Ok(body)
}

/// Adds to the section what only the clients of the stream protocol get back.
pub(super) fn store_entry(header: &mut Vec<u8>, payload: &[u8], sections: &Sections<'_>) {
    let bare_bytes = sections.prefix.len() + sections.body.len() + sections.footer.len();
    push_field(header, ENTRY, &payload[..payload.len() - bare_bytes]);
}

#[inline]
fn push_more_properties(header: &mut Vec<u8>, properties: &Properties<'_>) -> Result<(), MessageError> {
    let entries = [
        (more::TO, properties.to.map(Value::String)),
        (more::REPLY_TO, properties.reply_to.map(Value::String)),
        (more::ABSOLUTE_EXPIRY_TIME, properties.absolute_expiry_time.map(Value::Long)),
        (more::CREATION_TIME, properties.creation_time.map(Value::Long)),
        (more::GROUP_SEQUENCE, properties.group_sequence.map(Value::Uint)),
        (more::REPLY_TO_GROUP_ID, properties.reply_to_group_id.map(Value::String)),
    ];
    let mut result = Ok(());
    if entries.iter().any(|(_, value)| value.is_some()) {
        let mut present = entries.iter().filter_map(|(name, value)| Some((*name, (*value)?)));
        push_field_with(header, section::MORE_PROPERTIES, |out| {
            result = present.try_for_each(|(name, value)| push_entry(out, name, value));
        });
    }
    result
}

/// The pairs have been checked.
fn push_annotations(
    out: &mut Vec<u8>,
    pairs: Pairs<'_>,
    Annotations { has_unkept, table_bytes }: Annotations,
) {
    if !has_unkept {
        out.extend_from_slice(&(table_bytes as u32).to_be_bytes());
        out.extend_from_slice(&(pairs.len() as u32).to_be_bytes());
        out.extend_from_slice(pairs.items().encoded());
        return;
    }
    // With a size of 0, a delivery takes what is missing from the table.
    let kept = pairs.flatten().filter(|(key, _)| is_kept(*key));
    out.extend_from_slice(&[0; 4]);
    out.extend_from_slice(&(kept.clone().count() as u32).to_be_bytes());
    let mut writer = Writer::new(out);
    for (key, value) in kept {
        writer.value(key).value(value);
    }
}

/// Separates data sections into their heads and their data.
fn join(sections: &[u8], heads: &mut Vec<u8>, joined: &mut Vec<u8>) -> Result<(), DecodeError> {
    joined.clear();
    let mut reader = Reader::new(sections);
    while !reader.is_empty() {
        let before = reader.rest();
        let data = data_of(&reader.described("data")?)?;
        let head = &before[..before.len() - reader.rest().len() - data.len()];
        heads.push(head.len() as u8);
        heads.extend_from_slice(&(data.len() as u32).to_be_bytes());
        heads.extend_from_slice(head);
        joined.extend_from_slice(data);
    }
    Ok(())
}

/// The section of a message that was published by AMQP 1.0.
#[derive(Clone, Copy, Default)]
pub(super) struct Original<'a> {
    /// See [`section::IMPORTED`].
    pub(super) is_imported: bool,
    /// See [`section::AMENDED`].
    pub(super) is_amended: bool,
    /// See [`section::SCHEDULED`].
    pub(super) is_scheduled: bool,
    /// See [`Annotations::table_bytes`].
    pub(super) table_bytes: usize,
    /// How many annotations there are.
    pub(super) annotation_count: u32,
    /// Their keys and values.
    pub(super) annotations: &'a [u8],
    pub(super) prefix: &'a [u8],
    pub(super) data_heads: &'a [u8],
    pub(super) footer: &'a [u8],
    /// The sections before the bare message, if it came by the stream protocol.
    pub(super) entry: Option<&'a [u8]>,
}

impl<'a> Original<'a> {
    /// Returns none for a message of another protocol.
    #[inline]
    pub(super) fn of(header: HeaderView<'a>) -> Option<Self> {
        let (mut original, mut is_ours) = (Self::default(), false);
        for (tag, bytes) in section::fields(header) {
            match tag {
                section::PROTOCOL => is_ours = bytes == PROTOCOL,
                section::IMPORTED => original.is_imported = true,
                section::AMENDED => original.is_amended = true,
                section::SCHEDULED => original.is_scheduled = true,
                ANNOTATIONS => {
                    let (table_bytes, rest) = bytes.split_first_chunk()?;
                    let (count, rest) = rest.split_first_chunk()?;
                    original.table_bytes = u32::from_be_bytes(*table_bytes) as usize;
                    original.annotation_count = u32::from_be_bytes(*count).min(rest.len() as u32);
                    original.annotations = rest;
                }
                PREFIX => original.prefix = bytes,
                DATA_HEADS => original.data_heads = bytes,
                FOOTER => original.footer = bytes,
                ENTRY => original.entry = Some(bytes),
                _ => {}
            }
        }
        is_ours.then_some(original)
    }

    /// Appends the data sections that the body was joined from, as far as it has their bytes.
    pub(super) fn write_data(&self, out: &mut Vec<u8>, mut body: &[u8]) {
        let mut heads = self.data_heads;
        while let Some(&[head_bytes, data_bytes @ ..]) =
            heads.split_off(..5).and_then(<[u8]>::first_chunk::<5>)
            && let Some(head) = heads.split_off(..usize::from(head_bytes))
            && let Some(data) = body.split_off(..u32::from_be_bytes(data_bytes) as usize)
        {
            out.extend_from_slice(head);
            out.extend_from_slice(data);
        }
    }
}
