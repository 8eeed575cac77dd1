//! All definitions of a store as one run of bytes, for backups. Each entry is three fields, the table's name, the key
//! and the value, and each field is a length u32, little-endian, and so many bytes.
//!
//! For a standby each entry is a note. Its key is the table's name, a zero and the key, and its value is a one and the
//! value.

use std::sync::Arc;

use posthouse_queue::notes::Note;

use super::{Kind, MetaError, MetaOp, MetaStore, MetaTable};
use crate::journal::{DEFINITIONS, Journal};

impl MetaStore {
    /// Adds all later commits to a journal.
    pub(crate) fn tell(&self, journal: &Arc<Journal>) {
        if let Kind::Disk { writer, .. } = &self.kind {
            writer.journals().add(journal);
        }
    }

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
        entries.push((table_named(name)?, key, value));
    }
    Some(entries)
}

fn table_named(name: &[u8]) -> Option<MetaTable> {
    MetaTable::ALL.into_iter().find(|table| table.name().as_bytes() == name)
}

/// Returns the note that sets an entry, or without a value deletes it.
pub(crate) fn note_of(table: MetaTable, key: &[u8], value: Option<&[u8]>) -> Note {
    let value = value.map(|value| [&[1], value].concat()).unwrap_or_default();
    Note { key: [table.name().as_bytes(), &[0], key].concat(), value }
}

/// Reads such a note back; `None` if it is malformed, or of a table that this version does not know.
pub(crate) fn entry_of<'a>((key, value): (&'a [u8], &'a [u8])) -> Option<DumpedEntry<'a>> {
    let (name, key) = key.split_at(key.iter().position(|&byte| byte == 0)?);
    Some((table_named(name)?, &key[1..], value.strip_prefix(&[1])?))
}

pub(super) fn append_as_notes(journal: &Journal, ops: &[MetaOp]) {
    journal.append_staged(|stage| {
        for op in ops {
            let (table, key, value) = match op {
                MetaOp::Put { table, key, value } => (*table, key, Some(&value[..])),
                MetaOp::Delete { table, key } => (*table, key, None),
            };
            if table != MetaTable::SharedLog {
                let note = note_of(table, key, value);
                stage.note(DEFINITIONS, &note.key, &note.value);
            }
        }
    });
}
