//! Asks the nodes how large their replicas are, and how much their disks can hold.
//!
//! An answer takes a pass over the node's queues, so it is no part of the leaders' heartbeats.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use posthouse_cluster::features::Feature;
use posthouse_cluster::placement::{Disk, Usage};
use posthouse_node::broker::Broker;
use posthouse_node::cluster::all_nodes::Inquiry;
use posthouse_node::cluster::replicated::doubt;
use posthouse_node::cluster::requests::relay::Command;
use posthouse_node::publish::quotas::stored_bytes;
use serde::{Deserialize, Serialize};

use super::Parts;

/// A node's answer.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct NodeReport {
    node: String,
    /// Bytes that are left before the disk alarm.
    room: u64,
    /// Bytes of removed messages that will be freed.
    reclaimable: u64,
    /// Bytes of the queues that belong to no group.
    unreplicated: u64,
    pub(super) replicas: BTreeMap<u16, ReplicaReport>,
    /// What its decommissioning waits for.
    pub(super) awaited: String,
}

#[derive(Serialize, Deserialize)]
pub(super) struct ReplicaReport {
    bytes: u64,
    leads: bool,
    pub(super) bytes_behind: Option<u64>,
    pub(super) missing_space: u64,
}

#[derive(Serialize, Deserialize)]
struct ReportUsage;

impl Command for ReportUsage {
    const NAME: &str = "report_usage";
    const PATIENCE: Duration = Duration::from_secs(10);
    const IS_BULKY: bool = false;
    type Output = NodeReport;
}

/// The answers of all nodes by id, and what follows from them.
pub(super) struct Survey {
    pub(super) reports: BTreeMap<u64, NodeReport>,
    pub(super) usage: Usage,
}

impl Parts<'_> {
    /// Blocks until each node has answered or is silent.
    pub(super) fn survey(&self) -> Survey {
        let reports = Inquiry::of_others(self.broker, &ReportUsage).with_own(self.report()).into_iter();
        let reports: BTreeMap<_, _> =
            reports.filter_map(|it| Some((self.nodes.id_of(&it.node)?, it))).collect();
        let (silent, (leaderless, _)) = (self.nodes.ids(), self.broker.groups_to_place());
        let held =
            leaderless.iter().copied().filter(|group| doubt::is_in_doubt(self.broker, *group)).collect();
        let mut usage = Usage { silent, leaderless, held, ..Usage::default() };
        for (&node, &NodeReport { room, reclaimable, unreplicated, ref replicas, .. }) in &reports {
            let stored = replicas.values().map(|replica| replica.bytes);
            let capacity = stored.chain([reclaimable, unreplicated]).fold(room, u64::saturating_add);
            usage.silent.remove(&node);
            usage.disks.insert(node, Disk { capacity, room, unreplicated });
            for (group, replica) in replicas {
                // The largest replica stands in for a missing leader.
                if replica.leads || usage.leaderless.contains(group) && replica.bytes > usage.bytes_of(*group)
                {
                    usage.bytes.insert(*group, replica.bytes);
                }
                usage.leaderless.retain(|other| other != group || !replica.leads);
            }
        }
        self.placing.bytes.update(&usage.bytes);
        Survey { reports, usage }
    }

    fn report(&self) -> NodeReport {
        let broker = self.broker;
        let mut report = NodeReport {
            node: broker.settings().node_name.clone(),
            room: broker
                .store()
                .free_space()
                .unwrap_or(0)
                .saturating_sub(broker.thresholds().disk_free_bytes()),
            reclaimable: broker.segments().map_or(0, |segments| segments.reclaimable_bytes()),
            awaited: self.placing.departure.awaited.lock().clone(),
            ..NodeReport::default()
        };
        for status in self.replicas.status() {
            let (leads, lag) = (status.state == "leader", status.lag);
            let replica =
                ReplicaReport { bytes: 0, leads, bytes_behind: lag.bytes, missing_space: lag.missing_space };
            report.replicas.insert(status.group, replica);
        }
        for queue in broker.vhosts().all_queues() {
            let sum = match queue.definition.group {
                Some(group) => report.replicas.get_mut(&group.get()).map(|replica| &mut replica.bytes),
                None => Some(&mut report.unreplicated),
            };
            sum.into_iter().for_each(|sum| *sum += stored_bytes(queue.lock()));
        }
        report
    }
}

/// Whether it is time to [`refresh`].
pub fn is_stale(broker: &Arc<Broker>) -> bool {
    Parts::of(broker)
        .filter(|parts| parts.definitions.is_committed_to(Feature::Balancing))
        .is_some_and(|parts| parts.placing.bytes.is_stale())
}

/// Updates the sizes of the groups that this node knows. Blocks while the other nodes are asked.
pub fn refresh(broker: &Arc<Broker>) {
    Parts::of(broker).inspect(|parts| _ = parts.survey());
}

pub(super) fn serve_commands(broker: &Arc<Broker>) {
    broker
        .serve_command(|broker, ReportUsage| Ok(Parts::of(broker).map(|it| it.report()).unwrap_or_default()));
}
