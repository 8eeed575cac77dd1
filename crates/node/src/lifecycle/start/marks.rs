//! Marks a new data directory, whose settings need no warning about earlier releases.

use posthouse_storage::meta::{MetaOp, MetaTable};

use crate::broker::Broker;

/// The key that a new directory gets before any definition. Backups and standbys carry all keys with this suffix.
pub const BEGUN_EMPTY: &[u8] = b"compatibility_checked";

/// Marks a directory that has no definitions yet, so that it is never taken for one of an earlier release.
pub(crate) fn mark_if_new(broker: &Broker) {
    if broker.vhosts().list().is_empty() && broker.authorities().users().is_empty() {
        let mark = MetaOp::Put { table: MetaTable::System, key: BEGUN_EMPTY.to_vec(), value: Vec::new() };
        broker.store().meta().store(vec![mark]);
    }
}
