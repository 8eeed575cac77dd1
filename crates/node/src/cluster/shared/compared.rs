//! The groups of an upgraded cluster whose replicas were once [found equal](crate::repair::comparing), stored like
//! other definitions.
//!
//! ```text
//! system   ["compared", "7"]
//! ```
//!
//! The records are empty, and stay for good.

use posthouse_storage::meta::{MetaOp, MetaTable};

use super::Definitions;
use super::tables::names;
use crate::cluster::replicated::GROUPS_MAX;
use crate::definitions::records;

/// Prefix of the keys.
const COMPARED: &str = "compared";

/// Whether an entry of the table `system` is one of these records.
pub(super) fn is_key(key: &[u8]) -> bool {
    names::<2>(key).is_some_and(|[kind, _]| kind == COMPARED)
}

fn key_of(group: u16) -> Vec<u8> {
    records::key(&[COMPARED, &group.to_string()])
}

impl Definitions {
    /// Whether release 0.3 may have left an incomplete replica in a group.
    pub(crate) fn awaits_comparison(&self, group: u16) -> bool {
        group <= GROUPS_MAX
            && !self.has_begun_with_sizes()
            && !self.is_empty()
            && self.tables.lock().get(&(MetaTable::System, key_of(group))).is_none()
    }

    /// Proposes to record that it has not. No node of that release may be left.
    pub(crate) fn propose_compared(&self, group: u16) {
        if self.awaits_comparison(group) {
            self.rely_on_ids();
            self.put(
                vec![MetaOp::Put { table: MetaTable::System, key: key_of(group), value: Vec::new() }],
                false,
            );
        }
    }
}
