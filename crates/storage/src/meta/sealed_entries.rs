//! An entry of an encrypted store. Keys contain names, so they are hidden too:
//!
//! ```text
//! key:   HMAC of the caller's key
//! value: sealed, with the table's name and that HMAC as the context: | key length u32, little-endian | key | value |
//! ```

use super::MetaTable;
use crate::keys::Key;

/// Returns the key and the value as they are stored.
pub(super) fn seal(
    with: &Key,
    table: MetaTable,
    key: &[u8],
    value: Option<&[u8]>,
) -> (Vec<u8>, Option<Vec<u8>>) {
    let name = with.name(key).as_ref().to_vec();
    let value = value.map(|value| {
        let mut pair = [&(key.len() as u32).to_le_bytes(), key, value].concat();
        with.seal(&context(table, &name), &mut pair, 0);
        pair
    });
    (name, value)
}

/// Returns the caller's key and value; none if the entry is damaged.
pub(super) fn open(with: &Key, table: MetaTable, name: &[u8], sealed: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let mut sealed = sealed.to_vec();
    let (length, pair) = with.open(&context(table, name), &mut sealed)?.split_first_chunk()?;
    let (key, value) = pair.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    Some((key.to_vec(), value.to_vec()))
}

fn context(table: MetaTable, name: &[u8]) -> Vec<u8> {
    [table.name().as_bytes(), name].concat()
}
