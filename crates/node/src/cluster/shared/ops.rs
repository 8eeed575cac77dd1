//! Changes of definitions as nodes send them to each other. Little-endian:
//!
//! ```text
//! (length u8 | table | length u32 | key | present u8 | length u32 | value) x changes |
//! ```
//!
//! Tables are named as on disk, keys and values are those of `vhosts/src/definitions/records/mod.rs`. A value that is
//! absent was deleted.

use posthouse_storage::meta::{MetaOp, MetaTable};

/// A definition's table and key.
pub(crate) type Key = (MetaTable, Vec<u8>);

/// Encodes changes.
pub(super) fn encode<'a>(ops: impl IntoIterator<Item = &'a MetaOp>) -> Vec<u8> {
    let mut out = Vec::new();
    for op in ops {
        let (table, key, value) = match op {
            MetaOp::Put { table, key, value } => (table, key, Some(value)),
            MetaOp::Delete { table, key } => (table, key, None),
        };
        put(&mut out, *table, key, value.map(|value| &value[..]));
    }
    out
}

/// Adds one change.
pub(super) fn put(out: &mut Vec<u8>, table: MetaTable, key: &[u8], value: Option<&[u8]>) {
    let name = table.name().as_bytes();
    // Names of tables are short, and a frame has at most 1 GiB.
    out.push(name.len() as u8);
    out.extend_from_slice(name);
    out.extend_from_slice(&(key.len() as u32).to_le_bytes());
    out.extend_from_slice(key);
    out.push(value.is_some().into());
    let value = value.unwrap_or_default();
    out.extend_from_slice(&(value.len() as u32).to_le_bytes());
    out.extend_from_slice(value);
}

/// Reads changes; `None` when the bytes are malformed, or name an unknown table.
pub(super) fn decode(mut bytes: &[u8]) -> Option<Vec<MetaOp>> {
    fn long<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
        let length = u32::from_le_bytes(*bytes.split_off(..4)?.first_chunk()?);
        bytes.split_off(..length as usize)
    }
    let mut ops = Vec::new();
    while let Some(&length) = bytes.split_off_first() {
        let name = bytes.split_off(..usize::from(length))?;
        let table = MetaTable::ALL.into_iter().find(|table| table.name().as_bytes() == name)?;
        let key = long(&mut bytes)?.to_vec();
        let is_present = *bytes.split_off_first()? == 1;
        let value = long(&mut bytes)?.to_vec();
        ops.push(if is_present { MetaOp::Put { table, key, value } } else { MetaOp::Delete { table, key } });
    }
    Some(ops)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn changes_are_read_back(
            ops in prop::collection::vec((0..MetaTable::ALL.len(), any::<Vec<u8>>(), any::<Option<Vec<u8>>>()), 0..9),
        ) {
            let op = |(table, key, value): (usize, Vec<u8>, Option<Vec<u8>>)| match value {
                Some(value) => MetaOp::Put { table: MetaTable::ALL[table], key, value },
                None => MetaOp::Delete { table: MetaTable::ALL[table], key },
            };
            let ops: Vec<_> = ops.into_iter().map(op).collect();
            let bytes = encode(&ops);
            prop_assert_eq!(decode(&bytes), Some(ops.clone()));
            if !ops.is_empty() {
                prop_assert_eq!(decode(&bytes[..bytes.len() - 1]), None);
            }
        }

        #[test]
        fn any_bytes_are_read_or_refused(bytes in any::<Vec<u8>>()) {
            let _ = decode(&bytes);
        }
    }
}
