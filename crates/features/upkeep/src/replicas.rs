//! Connects snapshots and repairs with the replicas that a node runs.

use std::sync::{Arc, Weak};

use posthouse_cluster::copying::{Incoming, Outgoing};
use posthouse_model::queue_record::QueueRecord;
use posthouse_node::broker::Broker;
use posthouse_node::cluster::replicated::apply::Applier;
use posthouse_node::cluster::replicated::upkeep::ReplicaUpkeep;
use posthouse_storage::segment::SegmentStore;

use crate::copying::{IncomingSnapshot, OutgoingSnapshot, Promised};
use crate::repair::state::Repairs;
use crate::repair::{comparing, parting};

struct Upkeep {
    repairs: Arc<Repairs>,
    /// The disk space that the snapshots under way will need.
    promised: Promised,
}

/// Returns what a node gives to its replication groups when it joins them.
pub fn upkeep(repairs: &Arc<Repairs>) -> Arc<dyn ReplicaUpkeep> {
    Arc::new(Upkeep { repairs: repairs.clone(), promised: Promised::default() })
}

impl ReplicaUpkeep for Upkeep {
    fn notes_applied(&self, broker: &Broker, group: u16, records: &[QueueRecord<'_>]) {
        self.repairs.comparisons.markers.apply(broker, group, records);
    }

    fn snapshot_installed(&self, group: u16) {
        self.repairs.comparisons.markers.cancel(group);
    }

    fn send_snapshot(&self, broker: Weak<Broker>, group: u16) -> Box<dyn Outgoing> {
        Box::new(OutgoingSnapshot::new(broker, group))
    }

    fn receive_snapshot(
        &self,
        applier: Weak<Applier>,
        segments: Arc<SegmentStore>,
        group: u16,
    ) -> Box<dyn Incoming> {
        Box::new(IncomingSnapshot::new(applier, segments, group, self.promised.clone()))
    }

    fn must_keep(&self, broker: &Broker, group: u16, node: u64) -> bool {
        comparing::must_keep(broker, group, node)
    }

    fn may_discard(&self, broker: &Arc<Broker>, group: u16) -> bool {
        parting::may_discard(broker, &self.repairs, group)
    }
}
