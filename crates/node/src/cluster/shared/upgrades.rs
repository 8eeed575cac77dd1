//! Records the end of a rolling upgrade, so that a node knows the features of members that are offline.
//!
//! The record is the value of [`PROTOCOL_KEY`]: the protocol that all members speak, as a little-endian `u16`. Release
//! 0.4 wrote an empty value, which stands for its own protocol. Earlier releases have no record.

use posthouse_cluster::features::Feature;
use posthouse_storage::meta::{MetaOp, MetaTable};

use super::Definitions;
use super::tables::PROTOCOL_KEY;

/// The protocol that an empty value stands for.
const FIRST_RECORDED: u16 = Feature::DeclarationIds.protocol();

impl Definitions {
    /// The protocol that every member must speak, if one is recorded.
    pub fn committed_protocol(&self) -> Option<u16> {
        let tables = self.tables.lock();
        let value = tables.get(&(MetaTable::System, PROTOCOL_KEY.to_vec()))?;
        Some(value.first_chunk().map_or(FIRST_RECORDED, |bytes| u16::from_le_bytes(*bytes)))
    }

    /// Whether the recorded protocol has a feature.
    pub fn is_committed_to(&self, feature: Feature) -> bool {
        self.committed_protocol().is_some_and(|protocol| feature.is_in(protocol))
    }

    /// Proposes to record the protocol that all members speak, if it is newer than the recorded one.
    pub fn commit_to_common_protocol(&self) {
        let common = self.broker.upgrade().and_then(|broker| Some(broker.membership()?.common_protocol()));
        let Some(common) = common.filter(|common| Feature::DeclarationIds.is_in(*common)) else { return };
        // Nodes of a new cluster take any record for the first definitions.
        if self.committed_protocol() >= Some(common) || self.is_empty() {
            return;
        }
        let key = PROTOCOL_KEY.to_vec();
        if !self.progress.lock().is_changing(&(MetaTable::System, key.clone())) {
            let value = if common == FIRST_RECORDED { Vec::new() } else { common.to_le_bytes().to_vec() };
            self.put(vec![MetaOp::Put { table: MetaTable::System, key, value }], false);
        }
    }
}
