//! What the coordinators of groups and of transactions have in common: a table of keys and values that outlives them.
//!
//! A key is a letter for its kind, and fields in the classic encoding of [`Reader`]. A value is its version in one
//! byte, and fields in the flexible encoding. `groups/stored.rs` and `transactions/stored.rs` draw the fields.

use crate::{Reader, WireError, Writer};

/// The longest name of a group, a static member, a protocol or a transactional id, in bytes.
pub const MAX_NAME_BYTES: usize = 255;

const VERSION: i8 = 1;

/// A key and its value. In a change, an empty value deletes the key.
pub type Entry = (Vec<u8>, Vec<u8>);

/// Why a coordinator cannot begin with a table.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the texts say it")]
pub enum TableError {
    #[error("expected an entry of version {VERSION}, got version {0}")]
    Version(i8),
    #[error("expected a known kind of entry or state, got {0}")]
    Kind(i8),
    #[error(transparent)]
    Field(#[from] WireError),
}

/// Begins a key with the name of a group or a transactional id.
pub(crate) fn key(kind: u8, name: &str) -> Writer {
    let mut key = Writer::new(0, false);
    key.raw(&[kind]).string(name);
    key
}

pub(crate) fn value(write: impl FnOnce(&mut Writer) -> &mut Writer) -> Vec<u8> {
    let mut value = Writer::new(0, true);
    write(value.i8(VERSION));
    value.into_bytes()
}

/// An entry whose beginnings are read.
pub(crate) struct Fields<'a> {
    pub(crate) kind: u8,
    pub(crate) name: &'a str,
    pub(crate) key: Reader<'a>,
    pub(crate) value: Reader<'a>,
}

pub(crate) fn read((key, value): &Entry) -> Result<Fields<'_>, TableError> {
    let (mut key, mut value) = (Reader::new(key, 0, false), Reader::new(value, 0, true));
    match value.i8()? {
        VERSION => Ok(Fields { kind: key.i8()? as u8, name: key.string()?, key, value }),
        other => Err(TableError::Version(other)),
    }
}

pub(crate) fn is_valid_name(name: &str) -> bool {
    (1..=MAX_NAME_BYTES).contains(&name.len())
}

/// A table in memory, and seeded choices, for simulations.
#[cfg(test)]
pub(crate) mod testing {
    use std::collections::BTreeMap;

    use super::Entry;

    #[derive(Default)]
    pub(crate) struct Table(BTreeMap<Vec<u8>, Vec<u8>>);

    impl Table {
        pub(crate) fn apply(&mut self, changes: Vec<Entry>) {
            for (key, value) in changes {
                match value.is_empty() {
                    true => self.0.remove(&key),
                    false => self.0.insert(key, value),
                };
            }
        }

        pub(crate) fn entries(&self) -> Vec<Entry> {
            self.0.clone().into_iter().collect()
        }
    }

    pub(crate) struct Dice(pub(crate) u64);

    impl Dice {
        pub(crate) fn below(&mut self, bound: usize) -> usize {
            self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (self.0 >> 33) as usize % bound
        }
    }

    /// 200 seeds; 20,000 with `POSTHOUSE_LONG=1`.
    pub(crate) fn seeds() -> std::ops::Range<u64> {
        0..if std::env::var_os("POSTHOUSE_LONG").is_some() { 20_000 } else { 200 }
    }
}
