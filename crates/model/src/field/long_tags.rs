//! The type tag `L` in the headers of messages: py-amqp writes it for large integers, and clients in Java, .NET and Go
//! end their connection over it.
//!
//! It means the same as `l`, which all of them know and RabbitMQ delivers instead. So one octet is changed in place:
//! when a message arrives, or when one is read from disk whose record does not have the flag that this was done
//! ([`FLAG_NO_LONG_TAGS`]).
//!
//! [`FLAG_NO_LONG_TAGS`]: crate::message::record::FLAG_NO_LONG_TAGS

use crate::field::MAX_DEPTH;
use crate::field::raw_table::take_value;
use crate::message::props::HeaderView;

/// Changes `L` to `l` in the headers of a content header. Bytes that cannot be read stay as they are.
pub fn replace(header: &mut [u8]) {
    let Ok(view) = HeaderView::parse(header) else { return };
    let table = view.headers_span();
    if let Some(entries) = header.get_mut(table.start + 4..table.end) {
        replace_in(entries, true, 1);
    }
}

/// The same in the entries of a table, or in the values of an array, which have no names.
fn replace_in(bytes: &mut [u8], have_names: bool, depth: usize) {
    let mut at = 0;
    while depth <= MAX_DEPTH && at < bytes.len() {
        let tag = at + if have_names { 1 + usize::from(bytes[at]) } else { 0 };
        let Some(mut rest) = bytes.get(tag..) else { return };
        if take_value(&mut rest).is_err() {
            return;
        }
        let end = bytes.len() - rest.len();
        match bytes[tag] {
            b'L' => bytes[tag] = b'l',
            // The length of the contents comes first.
            b'F' => replace_in(&mut bytes[tag + 5..end], true, depth + 1),
            b'A' => replace_in(&mut bytes[tag + 5..end], false, depth + 1),
            _ => {}
        }
        at = end;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::field::tests::any_table;
    use crate::field::{FieldTable, FieldValue};
    use crate::message::props::Properties;

    fn header(headers: Option<FieldTable>) -> Vec<u8> {
        let mut header = Vec::new();
        let (content_type, app_id) = (Some("Ll".to_owned()), Some("LL".to_owned()));
        Properties { content_type, headers, app_id, ..Properties::default() }.encode(0, &mut header);
        header
    }

    /// Returns the places of the tags of 64-bit integers: where another value of theirs makes another octet, eight
    /// before it.
    fn as_sent(table: &FieldTable) -> Vec<u8> {
        let mut sent = header(Some(table.clone()));
        let changed =
            header(Some(FieldTable(table.0.iter().map(|(k, v)| (k.clone(), flipped(v))).collect())));
        for at in 0..sent.len() - 8 {
            if sent[at + 1..at + 9].iter().zip(&changed[at + 1..at + 9]).all(|(a, b)| *a == !*b) {
                assert_eq!(sent[at], b'l');
                sent[at] = b'L';
            }
        }
        sent
    }

    fn flipped(value: &FieldValue) -> FieldValue {
        match value {
            FieldValue::I64(number) => FieldValue::I64(!number),
            FieldValue::Array(values) => FieldValue::Array(values.iter().map(flipped).collect()),
            FieldValue::Table(table) => {
                FieldValue::Table(FieldTable(table.0.iter().map(|(k, v)| (k.clone(), flipped(v))).collect()))
            }
            other => other.clone(),
        }
    }

    proptest! {
        #[test]
        fn long_tags_change_at_any_depth_and_nothing_else(table in any_table()) {
            let (expected, mut sent) = (header(Some(table.clone())), as_sent(&table));
            let has_any = HeaderView::parse(&sent).unwrap().check_headers();
            prop_assert_eq!(has_any, Ok(sent != expected));
            replace(&mut sent);
            prop_assert_eq!(sent, expected);
        }

        #[test]
        fn never_panics(mut bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            replace(&mut bytes);
            replace_in(&mut bytes, true, 1);
        }
    }

    #[test]
    fn texts_and_names_keep_their_letters() {
        let inner = FieldTable(vec![("L".into(), FieldValue::I64(1 << 40))]);
        let values = vec![FieldValue::I64(i64::from_be_bytes(*b"LLLLLLLL")), FieldValue::Table(inner)];
        let table = FieldTable(vec![
            ("LLL".into(), FieldValue::string("L\0\0\0\0\0\0\0\x01")),
            ("L".into(), FieldValue::Bytes(b"\x01LL\0\0\0\0\0\0\0\x01".to_vec())),
            ("deep".into(), FieldValue::Array(values)),
        ]);
        let mut sent = as_sent(&table);
        let expected = header(Some(table));
        assert_eq!(sent.iter().zip(&expected).filter(|(a, b)| a != b).count(), 2);
        replace(&mut sent);
        assert_eq!(sent, expected);
        let mut without = header(None);
        replace(&mut without);
        assert_eq!(without, header(None));
    }
}
