//! What a node has assumed when it made a change. All nodes check that again when the change is committed, because a
//! change of another node may have come first.
//!
//! A condition precedes the operations that depend on it. It has the form of a deletion that hits nothing, so a
//! standalone store ignores it: its key is one byte, followed by the key of a definition, which begins with `[`. The
//! condition [`if_same`] has an id between the two, as a little-endian `u64`.

use posthouse_storage::meta::{MetaOp, MetaTable};

use crate::definitions::records;

/// The first byte of `if_unused`.
pub const UNUSED: u8 = b'u';

/// The first byte of [`if_absent`].
pub const ABSENT: u8 = b'a';

/// The first byte of [`if_present`].
pub const PRESENT: u8 = b'p';

/// The first byte of [`if_same`].
pub const SAME: u8 = b's';

/// Drops the rest of a change if a virtual host, queue or revision of this name has another id. Such an exchange
/// is only kept from the rest, with its bindings, because it may be deleted as the result of another deletion.
pub fn if_same(table: MetaTable, names: &[&str], id: u64) -> MetaOp {
    MetaOp::Delete { table, key: [&[SAME][..], &id.to_le_bytes(), &records::key(names)].concat() }
}

/// Keeps an exchange, and the bindings to it, from the rest of a change if a binding leads from it.
pub(crate) fn if_unused(vhost: &str, exchange: &str) -> MetaOp {
    condition(UNUSED, MetaTable::Exchanges, &[vhost, exchange])
}

/// Drops the rest of a change if a queue or exchange exists.
pub fn if_absent(table: MetaTable, vhost: &str, name: &str) -> MetaOp {
    condition(ABSENT, table, &[vhost, name])
}

/// Drops the rest of a change unless a queue or exchange exists.
pub fn if_present(table: MetaTable, vhost: &str, name: &str) -> MetaOp {
    condition(PRESENT, table, &[vhost, name])
}

fn condition(kind: u8, table: MetaTable, names: &[&str]) -> MetaOp {
    MetaOp::Delete { table, key: [vec![kind], records::key(names)].concat() }
}
