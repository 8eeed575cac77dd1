//! All definitions of a store as one run of bytes, for backups. Each entry is three fields, the table's name, the key
//! and the value, and each field is a length u32, little-endian, and so many bytes.

use super::{Kind, MetaError, MetaOp, MetaStore, MetaTable};

impl MetaStore {
    /// Returns what is committed at one moment, without the log of a cluster's definitions.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn dump(&self) -> Result<Vec<u8>, MetaError> {
        let Kind::Disk { store, .. } = &self.kind else { return Ok(Vec::new()) };
        let tables: Vec<_> =
            MetaTable::ALL.into_iter().filter(|table| *table != MetaTable::SharedLog).collect();
        let mut dump = Vec::new();
        for op in store.all(&tables)? {
            let MetaOp::Put { table, key, value } = op else { continue };
            for field in [table.name().as_bytes(), &key, &value] {
                dump.extend_from_slice(&(field.len() as u32).to_le_bytes());
                dump.extend_from_slice(field);
            }
        }
        Ok(dump)
    }
}

/// A table, a key and its value.
pub type DumpedEntry<'a> = (MetaTable, &'a [u8], &'a [u8]);

/// Reads a [dump](MetaStore::dump); `None` if it is malformed, or has a table that this version does not know.
pub fn read_dump(mut dump: &[u8]) -> Option<Vec<DumpedEntry<'_>>> {
    let mut entries = Vec::new();
    while !dump.is_empty() {
        let mut field = || {
            let (length, rest) = dump.split_first_chunk()?;
            let (field, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
            dump = rest;
            Some(field)
        };
        let (name, key, value) = (field()?, field()?, field()?);
        entries.push((MetaTable::ALL.into_iter().find(|table| table.name().as_bytes() == name)?, key, value));
    }
    Some(entries)
}
