//! How much of this node's part of a deduplication window or a history the other nodes have.

use std::collections::BTreeMap;

use posthouse_model::name::Name;

/// Positions by node. They are deleted with their exchange, so a late answer skips nothing of a newer one.
#[derive(Debug, Default)]
pub(crate) struct Cursors(BTreeMap<Name, Cursor>);

#[derive(Debug, Default)]
struct Cursor {
    acknowledged: u64,
    sent: u64,
}

impl Cursors {
    /// Reads what a node has not acknowledged. `read` gets the first position, and also returns the next one.
    pub(crate) fn read<T>(&mut self, node: &Name, read: impl FnOnce(u64) -> (T, u64)) -> T {
        let cursor = self.0.entry(node.clone()).or_default();
        let (items, next) = read(cursor.acknowledged);
        cursor.sent = next;
        items
    }

    /// Records that a node has what was read for it last.
    pub(crate) fn acknowledge(&mut self, node: &Name) {
        if let Some(cursor) = self.0.get_mut(node) {
            cursor.acknowledged = cursor.sent;
        }
    }
}
