//! Adds entries of the broker to a publisher's headers table, and removes entries.

use std::borrow::Cow;

use crate::field::raw_table::{RawTable, RawValue};
use crate::field::{FieldTable, FieldValue};
use crate::message::props::HeaderView;

/// A copy of a content header whose headers table begins with these entries, 64-bit integers, which replace any of the
/// same names. All other bytes are unchanged. `None` for an invalid content header or table.
pub fn with_integers(header: &[u8], entries: &[(&str, u64)]) -> Option<Vec<u8>> {
    let added = entries.iter().map(|&(name, value)| (name.to_owned(), FieldValue::I64(value as i64)));
    with_entries(header, &FieldTable(added.collect()))
}

/// Like [`with_integers`], for entries of any type.
pub fn with_entries(header: &[u8], entries: &FieldTable) -> Option<Vec<u8>> {
    let view = HeaderView::parse(header).ok()?;
    let mut table = Vec::new();
    entries.encode(&mut table);
    if let Some(raw) = view.headers_bytes() {
        let (publishers, _) = RawTable::parse(raw).ok()?;
        let mut rest = publishers.iter();
        let mut before = rest.remainder();
        while let Some((name, _)) = rest.next_entry().ok()? {
            let after = rest.remainder();
            if !entries.0.iter().any(|(added, _)| added.as_bytes() == name) {
                table.extend_from_slice(&before[..before.len() - after.len()]);
            }
            before = after;
        }
        let length = u32::try_from(table.len() - 4).ok()?;
        table[..4].copy_from_slice(&length.to_be_bytes());
    }
    Some(view.with_headers(Some(&table)))
}

/// A copy of a content header of at most `most` bytes, without some of the entries of these names. They are removed in
/// order, and of an array only as many of its last values as needed. `None` when it would still be longer, and for an
/// invalid header.
pub fn shortened(header: &[u8], names: &[&str], most: usize) -> Option<Vec<u8>> {
    let view = HeaderView::parse(header).ok()?;
    let mut excess = header.len().saturating_sub(most);
    let mut entries = Vec::new();
    let mut walk = view.headers()?.iter();
    let mut before = walk.remainder();
    while let Some((name, value)) = walk.next_entry().ok()? {
        let after = walk.remainder();
        entries.push((name, value, Cow::Borrowed(&before[..before.len() - after.len()])));
        before = after;
    }
    for wanted in names {
        for (_, value, bytes) in entries.iter_mut().filter(|(name, ..)| *name == wanted.as_bytes()) {
            let left = if excess == 0 { break } else { without_last(wanted, *value, excess) };
            excess = excess.saturating_sub(bytes.len() - left.len());
            *bytes = Cow::Owned(left);
        }
    }
    let entries: Vec<u8> = entries.iter().flat_map(|(.., bytes)| bytes.iter().copied()).collect();
    let table = [&(entries.len() as u32).to_be_bytes()[..], &entries].concat();
    let shortened = view.with_headers((!entries.is_empty()).then_some(&table));
    (shortened.len() <= most).then_some(shortened)
}

/// An array's entry without its last values, of at least `excess` bytes; empty for other types, and when no value is
/// left.
fn without_last(name: &str, value: RawValue<'_>, excess: usize) -> Vec<u8> {
    let RawValue::Array(values) = value else { return Vec::new() };
    let mut walk = values.iter();
    let (all, mut kept) = (walk.remainder(), 0);
    while let Ok(Some(_)) = walk.next_value() {
        let end = all.len() - walk.remainder().len();
        if end + excess > all.len() {
            break;
        }
        kept = end;
    }
    match kept {
        0 => Vec::new(),
        _ => {
            [&[name.len() as u8], name.as_bytes(), b"A", &(kept as u32).to_be_bytes(), &all[..kept]].concat()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::props::Properties;

    fn header(properties: &Properties) -> Vec<u8> {
        let mut bytes = Vec::new();
        properties.encode(5, &mut bytes);
        bytes
    }

    fn table(entries: &[(&str, FieldValue)]) -> FieldTable {
        FieldTable(entries.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect())
    }

    #[test]
    fn entries_come_first_and_replace_those_of_their_names() {
        let mine =
            |table| Properties { message_id: Some("m".into()), headers: table, ..Properties::default() };
        let added = [("x-a", 3), ("x-b", u32::MAX.into())];
        let expected = [("x-a", FieldValue::I64(3)), ("x-b", FieldValue::I64(u32::MAX.into()))];
        let bare = with_integers(&header(&mine(None)), &added).unwrap();
        assert_eq!(bare, header(&mine(Some(table(&expected)))));
        let others =
            [("k", FieldValue::string("v")), ("x-b", FieldValue::Bool(true)), ("l", FieldValue::Void)];
        let merged = with_integers(&header(&mine(Some(table(&others)))), &added).unwrap();
        let expected = [&expected[..], &[others[0].clone(), others[2].clone()]].concat();
        assert_eq!(merged, header(&mine(Some(table(&expected)))));
    }

    #[test]
    fn malformed_headers_are_unchanged() {
        assert_eq!(with_integers(b"no header", &[("x-a", 1)]), None);
        let mut broken = header(&Properties {
            headers: Some(table(&[("k", FieldValue::I32(1))])),
            ..Properties::default()
        });
        let at = broken.len() - 5;
        broken[at] = b'?';
        assert_eq!(with_integers(&broken, &[("x-a", 1)]), None);
    }
}
