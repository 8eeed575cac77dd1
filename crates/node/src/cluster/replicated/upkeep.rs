//! What the replicas of a cluster need of `posthouse_upkeep`: snapshots, and the checks that keep a last sound copy.

use std::io;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use posthouse_cluster::copying::{Incoming, Outgoing};
use posthouse_model::queue_record::QueueRecord;
use posthouse_storage::segment::SegmentStore;

use super::apply::Applier;
use crate::broker::Broker;

/// Copies and guards the replicas of this node. A group without other members needs neither.
pub trait ReplicaUpkeep: Send + Sync {
    /// Sees the records of a group's pseudo-queue, after all other records of their entry are applied.
    fn notes_applied(&self, broker: &Broker, group: u16, records: &[QueueRecord<'_>]);

    /// Learns that a snapshot has replaced the queues of a group.
    fn snapshot_installed(&self, group: u16);

    /// Takes a snapshot of a group's queues for another node.
    fn send_snapshot(&self, broker: Weak<Broker>, group: u16) -> Box<dyn Outgoing>;

    /// Begins to receive a snapshot, which the applier installs when it is complete.
    fn receive_snapshot(
        &self,
        applier: Weak<Applier>,
        segments: Arc<SegmentStore>,
        group: u16,
    ) -> Box<dyn Incoming>;

    /// Whether a group must keep its replica on a node, although the placement no longer has one there.
    fn must_keep(&self, broker: &Broker, group: u16, node: u64) -> bool;

    /// Whether this node may delete a replica that its group has removed.
    fn may_discard(&self, broker: &Arc<Broker>, group: u16) -> bool;
}

/// The snapshot of a group without other members, which nobody can ask for.
pub(super) struct NoSnapshot;

pub(super) fn has_no_members() -> io::Error {
    io::Error::other("the replication group has no other members")
}

impl Outgoing for NoSnapshot {
    fn outline(&mut self) -> Option<Vec<Bytes>> {
        None
    }

    fn limit_to(&mut self, _: Bytes) -> io::Result<()> {
        Err(has_no_members())
    }

    fn next(&mut self) -> io::Result<Option<Vec<Bytes>>> {
        Err(has_no_members())
    }
}
