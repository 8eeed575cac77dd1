//! The optional section of a record: what its publisher's protocol can express and a content header cannot.
//!
//! The section follows the last property of the stored content header, which then has [`CLASS`] in place of the class
//! `basic`. So it travels wherever the header does, and a change of properties keeps it, known fields or not
//! ([`HeaderView::with_headers`] and its relatives). AMQP 0-9-1 clients cannot send that class, and get the header
//! [`without`] the section. Big-endian:
//!
//! ```text
//! class u16 = 0xff3c | weight | body size | flags | properties | field | field | ...
//! field = tag u8 | length u32 | bytes
//! ```
//!
//! Tags below [`FIRST_OF_PROTOCOL`] mean the same in every section. Readers skip the fields that they do not know.
//!
//! This is version 3 of the [record format](crate::message::record). Earlier releases would send such a header to
//! consumers as it is, so a broker first makes them refuse its directory and its cluster.

use std::borrow::Cow;

use crate::field::raw_table::RawTable;
use crate::message::props::{CLASS_BASIC, HeaderView};

/// The class of a content header that has a section.
pub const CLASS: u16 = 0xff00 | CLASS_BASIC;

/// The tag of the name of the publisher's protocol.
pub const PROTOCOL: u8 = 1;

/// The tag of an empty field: the section came from a file, so nobody has checked that it agrees with the properties
/// and the body.
pub const IMPORTED: u8 = 2;

/// The tag of properties that a content header lacks or has in a coarser form, for selectors: the entries of a field
/// table, by the names in [`more`].
pub const MORE_PROPERTIES: u8 = 3;

/// The tag of an empty field: a consumer has [amended](crate::message::headers::amendment) the headers, which count
/// wherever they contradict the section.
pub const AMENDED: u8 = 4;

/// The tag of an empty field: the broker has [scheduled](crate::message::headers::recurrence) the message and removed
/// the headers that asked for it. The message id and the time to live of the content header override the section.
pub const SCHEDULED: u8 = 5;

/// The tag of `number u64 | name of the publisher`, by which any queue stores a resent message once.
pub const NUMBERED: u8 = 6;

/// The names of [`MORE_PROPERTIES`]. Times are milliseconds since the Unix epoch.
#[expect(missing_docs, reason = "the names of AMQP 1.0")]
pub mod more {
    pub const TO: &str = "to";
    pub const REPLY_TO: &str = "reply";
    pub const ABSOLUTE_EXPIRY_TIME: &str = "expiry";
    pub const CREATION_TIME: &str = "created";
    pub const GROUP_SEQUENCE: &str = "sequence";
    pub const REPLY_TO_GROUP_ID: &str = "reply-group";
}

/// The first of the tags whose meaning the publisher's protocol defines.
pub const FIRST_OF_PROTOCOL: u8 = 16;

/// The [`PROTOCOL`] of AMQP 1.0.
pub const AMQP10: &[u8] = b"amqp1";

/// In a section of [`AMQP10`], the tag of the bare message up to its body.
pub const AMQP10_PREFIX: u8 = FIRST_OF_PROTOCOL + 1;

/// Returns whether a stored content header has a section.
#[inline]
pub fn is_in(header: &[u8]) -> bool {
    header.starts_with(&CLASS.to_be_bytes())
}

/// Returns a stored content header as AMQP 0-9-1 has it.
pub fn without(header: &[u8]) -> Cow<'_, [u8]> {
    let Some(view) = is_in(header).then(|| HeaderView::parse(header).ok()).flatten() else {
        return header.into();
    };
    let mut plain = header[..header.len() - view.section().len()].to_vec();
    plain[..2].copy_from_slice(&CLASS_BASIC.to_be_bytes());
    plain.into()
}

/// Appends a field to a content header. The first field makes it one with a section.
#[inline]
pub fn push_field(header: &mut Vec<u8>, tag: u8, bytes: &[u8]) {
    push_field_with(header, tag, |header| header.extend_from_slice(bytes));
}

/// Like [`push_field`], for the bytes that `write` appends: less than 4 GiB.
#[inline]
pub fn push_field_with(header: &mut Vec<u8>, tag: u8, write: impl FnOnce(&mut Vec<u8>)) {
    header[..2].copy_from_slice(&CLASS.to_be_bytes());
    header.extend_from_slice(&[tag, 0, 0, 0, 0]);
    let start = header.len();
    write(header);
    let length = (header.len() - start) as u32;
    header[start - 4..start].copy_from_slice(&length.to_be_bytes());
}

/// Gives a content header that was encoded anew the section of the one that it replaces, if that has any.
pub fn carry_over(former: HeaderView<'_>, header: &mut Vec<u8>) {
    if is_in(former.payload()) {
        header[..2].copy_from_slice(&CLASS.to_be_bytes());
        header.extend_from_slice(former.section());
    }
}

/// Returns a copy of a content header whose section, if it has one, begins with the field [`IMPORTED`].
pub fn as_imported(header: HeaderView<'_>) -> Vec<u8> {
    let (payload, section) = (header.payload(), header.section());
    let mut marked = payload[..payload.len() - section.len()].to_vec();
    if is_in(payload) && fields(header).next().is_none_or(|(tag, _)| tag != IMPORTED) {
        push_field(&mut marked, IMPORTED, &[]);
    }
    marked.extend_from_slice(section);
    marked
}

/// Returns the tags and bytes of the section's fields, up to the first that is cut short.
#[inline]
pub fn fields(header: HeaderView<'_>) -> impl Iterator<Item = (u8, &[u8])> {
    let mut rest = header.section();
    std::iter::from_fn(move || {
        let (&[tag, length @ ..], after) = rest.split_first_chunk::<5>()?;
        let (bytes, after) = after.split_at_checked(u32::from_be_bytes(length) as usize)?;
        rest = after;
        Some((tag, bytes))
    })
}

/// Appends the field [`NUMBERED`] to a content header that has a section.
#[inline]
pub fn push_number(header: &mut Vec<u8>, publisher: &[u8], number: u64) {
    push_field_with(header, NUMBERED, |field| {
        field.extend_from_slice(&number.to_be_bytes());
        field.extend_from_slice(publisher);
    });
}

/// Returns the publisher and the number in the field [`NUMBERED`]. An imported message has none.
pub fn number_of(header: HeaderView<'_>) -> Option<(&[u8], u64)> {
    let (_, field) =
        fields(header).take_while(|(tag, _)| *tag != IMPORTED).find(|(tag, _)| *tag == NUMBERED)?;
    let (number, publisher) = field.split_first_chunk()?;
    Some((publisher, u64::from_be_bytes(*number)))
}

/// Returns the [`MORE_PROPERTIES`] of a content header.
pub fn more_properties(header: HeaderView<'_>) -> Option<RawTable<'_>> {
    fields(header)
        .find(|(tag, _)| *tag == MORE_PROPERTIES)
        .map(|(_, entries)| RawTable::from_entries(entries))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::field::{FieldTable, FieldValue};
    use crate::message::headers::deaths::{Death, after_death};
    use crate::message::headers::{delay, entries};
    use crate::message::props::{Properties, Property};

    fn view(header: &[u8]) -> HeaderView<'_> {
        HeaderView::parse(header).unwrap()
    }

    fn encoded(properties: &Properties) -> Vec<u8> {
        let mut header = Vec::new();
        properties.encode(5, &mut header);
        header
    }

    #[test]
    fn version_3_bytes_are_fixed() {
        let plain = encoded(&Properties { delivery_mode: Some(2), ..Properties::default() });
        let mut header = plain.clone();
        push_field(&mut header, PROTOCOL, b"p");
        push_field(&mut header, 200, b"");
        assert_eq!(header, b"\xff\x3c\0\0\0\0\0\0\0\0\0\x05\x10\0\x02\x01\0\0\0\x01p\xc8\0\0\0\0");
        assert_eq!(fields(view(&header)).collect::<Vec<_>>(), [(PROTOCOL, &b"p"[..]), (200, b"")]);
        assert!(view(&header).is_persistent());
        assert_eq!((&*without(&header), &*without(&plain)), (&plain[..], &plain[..]));
        assert_eq!(fields(view(&plain)).count(), 0);
    }

    #[test]
    fn class_of_clients_has_no_section() {
        let mut header = encoded(&Properties::default());
        push_field(&mut header, PROTOCOL, b"p");
        header[..2].copy_from_slice(&CLASS_BASIC.to_be_bytes());
        assert!(HeaderView::parse(&header).is_err());
    }

    #[test]
    fn every_change_of_properties_keeps_unknown_fields() {
        let headers = vec![("x-delay".to_owned(), FieldValue::I32(5)), ("k".to_owned(), FieldValue::Void)];
        let (headers, expiration) = (Some(FieldTable(headers)), Some("9".to_owned()));
        let plain = encoded(&Properties { headers, expiration, ..Properties::default() });
        let mut header = plain.clone();
        push_field(&mut header, 200, b"unknown");
        let (exchange, routing_key) = (&b""[..], &b"q"[..]);
        let death =
            Death { queue: "q", reason: "expired", exchange, routing_key, one_key: false, seconds: 1 };
        type Change<'c> = &'c dyn Fn(HeaderView<'_>) -> Vec<u8>;
        let changes: [Change<'_>; 8] = [
            &|header| after_death(header, false, &death),
            &|header| delay::with_delay_negated(header).unwrap(),
            &|header| entries::with_integers(header.payload(), &[("n", 1)]).unwrap(),
            &|header| header.without_header(b"k").unwrap().unwrap(),
            &|header| header.with_short(Property::ClusterId, Some(b"last")),
            &|header| header.with_headers(None),
            &|header| header.persistent_by_default(),
            &|header| {
                let mut anew = encoded(&Properties::from_header(header).unwrap());
                carry_over(header, &mut anew);
                anew
            },
        ];
        for (number, change) in changes.iter().enumerate() {
            let changed = change(view(&header));
            assert_eq!(fields(view(&changed)).collect::<Vec<_>>(), [(200, &b"unknown"[..])], "{number}");
            assert_eq!(without(&changed), change(view(&plain)), "{number}");
        }
    }

    #[test]
    fn import_marks_a_section_once_and_before_any_damage() {
        let plain = encoded(&Properties::default());
        assert_eq!(as_imported(view(&plain)), plain);
        let mut header = plain;
        push_field(&mut header, PROTOCOL, b"p");
        header.extend_from_slice(&[9, 0, 0, 0, 5]);
        let marked = as_imported(view(&header));
        assert_eq!(fields(view(&marked)).collect::<Vec<_>>(), [(IMPORTED, &b""[..]), (PROTOCOL, b"p")]);
        assert_eq!(as_imported(view(&marked)), marked);
    }
}
