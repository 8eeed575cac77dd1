//! What a node has assumed when it made a change. All nodes check that again when the change is committed, because a
//! change of another node may have come first.
//!
//! A condition precedes the operations that depend on it. It has the form of a deletion that hits nothing, so a
//! standalone store ignores it: its key is one byte, followed by the key of a definition, which begins with `[`.

use posthouse_storage::meta::{MetaOp, MetaTable};

use super::ops::Key;
use super::tables::{Tables, names};
use crate::definitions::records;

const UNUSED: u8 = b'u';
const ABSENT: u8 = b'a';
const PRESENT: u8 = b'p';

/// Keeps an exchange, and the bindings to it, from the rest of a change if a binding leads from it.
pub(crate) fn if_unused(vhost: &str, exchange: &str) -> MetaOp {
    condition(UNUSED, MetaTable::Exchanges, &[vhost, exchange])
}

/// Drops the rest of a change if a queue or exchange exists.
pub(crate) fn if_absent(table: MetaTable, vhost: &str, name: &str) -> MetaOp {
    condition(ABSENT, table, &[vhost, name])
}

/// Drops the rest of a change unless a queue or exchange exists.
pub(crate) fn if_present(table: MetaTable, vhost: &str, name: &str) -> MetaOp {
    condition(PRESENT, table, &[vhost, name])
}

fn condition(kind: u8, table: MetaTable, names: &[&str]) -> MetaOp {
    MetaOp::Delete { table, key: [vec![kind], records::key(names)].concat() }
}

fn read(op: &MetaOp) -> Option<(u8, Key)> {
    let MetaOp::Delete { table: table @ (MetaTable::Exchanges | MetaTable::Queues), key } = op else {
        return None;
    };
    let (&kind, key) = key.split_first()?;
    [UNUSED, ABSENT, PRESENT].contains(&kind).then(|| (kind, (*table, key.to_vec())))
}

pub(super) fn is_condition(op: &MetaOp) -> bool {
    read(op).is_some()
}

/// The conditions of one change that have failed so far.
#[derive(Default)]
pub(super) struct Failed {
    /// The exchanges that stay.
    pub(super) in_use: Vec<Key>,
    is_dropped: bool,
}

impl Failed {
    /// Checks a condition. Returns false for any other operation.
    pub(super) fn check(&mut self, tables: &Tables, op: &MetaOp) -> bool {
        let Some((kind, key)) = read(op) else { return false };
        if kind != UNUSED {
            self.is_dropped |= tables.get(&key).is_some() != (kind == PRESENT);
        } else if tables.starting_with(MetaTable::Bindings, &key.1).next().is_some() {
            self.in_use.push(key);
        }
        true
    }

    /// Whether the change must leave a definition as it is.
    pub(super) fn spares(&self, key: &Key) -> bool {
        let leads_to = |exchange: &Key| {
            key.0 == MetaTable::Bindings
                && names::<6>(&key.1).is_some_and(|[vhost, _, kind, to, ..]| {
                    kind == "exchange" && records::key(&[&vhost, &to]) == exchange.1
                })
        };
        self.is_dropped || self.in_use.iter().any(|exchange| key == exchange || leads_to(exchange))
    }
}
