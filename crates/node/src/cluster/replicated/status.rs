//! What a node knows of replicas without asking other nodes.

use posthouse_cluster::shared::GROUP as DEFINITIONS;
use posthouse_cluster::{ReplicaStatus, Replicas};
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::services::Services;
use posthouse_vhosts::replication::ids::GroupId;
use posthouse_vhosts::replication::nodes::Membership;
use posthouse_vhosts::replication::placement::ReplicaNodes;

use crate::broker::Broker;

/// This node's replicas, if it shares its groups with other nodes.
pub fn shared_replicas(services: &Services) -> Option<&Replicas> {
    services.groups()?.shared_replicas()
}

/// The states of this node's replicas. That of the definitions is listed only while it has failed.
pub fn own_statuses(broker: &Broker) -> impl Iterator<Item = ReplicaStatus> {
    let failed =
        ReplicaStatus { group: DEFINITIONS, state: ReplicaStatus::FAILED, ..ReplicaStatus::default() };
    let of_definitions =
        broker.membership().is_some_and(Membership::have_definitions_failed).then_some(failed);
    of_definitions
        .into_iter()
        .chain(shared_replicas(broker.services()).into_iter().flat_map(Replicas::status))
}

/// Whether replicas on this node have lost records of their logs, and wait for their groups.
pub fn has_lost_replicas(broker: &Broker) -> bool {
    broker.services().groups().is_some_and(|groups| groups.joining.has_lost_replicas())
}

/// The nodes that have a queue, as this node knows without asking them.
#[derive(Debug)]
pub struct QueueReplicas {
    /// The node that leads the queue; empty during an election.
    pub leader: String,
    /// The nodes that have a replica. A queue that is not replicated has one, on its own node.
    pub members: Vec<String>,
    /// The reachable ones among them.
    pub online: Vec<String>,
    /// Its replication group, if it has one.
    pub group: Option<GroupId>,
}

/// Returns the nodes that have a queue.
pub fn replicas_of(broker: &Broker, queue: &QueueHandle) -> QueueReplicas {
    let own = &broker.settings().node_name;
    let home = broker.vhost(&queue.definition.vhost).ok().and_then(|vhost| vhost.home_elsewhere(queue.id));
    let leader = home.map_or_else(|| own.clone(), |home| home.to_string());
    let group = queue.definition.replication_group().zip(broker.services().groups());
    let Some((shard, (group, groups))) = broker.replicated_shard_of(queue).zip(group) else {
        let members = vec![leader.clone()];
        return QueueReplicas { leader, online: members.clone(), members, group: None };
    };
    let ReplicaNodes { voters: mut members, learners, .. } = groups.nodes_of(group.get());
    members.extend(learners);
    let connected = shard.connected();
    let online = members.iter().filter(|node| *node == own || connected.contains(node)).cloned().collect();
    QueueReplicas { leader, members, online, group: Some(group) }
}
