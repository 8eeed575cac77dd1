//! Whether the quorum queues of the cluster have a leader and a replica here, and would have a leader without this
//! node.

use std::collections::BTreeSet;
use std::sync::Arc;

use posthouse_cluster::size::is_single;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::replication::groups::Groups;
use posthouse_vhosts::replication::ids::GroupId;
use posthouse_vhosts::replication::placement::ReplicaNodes;

use crate::broker::Broker;
use crate::broker::condition::Minority;

impl Broker {
    /// Whether all queue replication groups have the voters that they should have in a cluster of these nodes, by id.
    pub fn groups_are_of(&self, nodes: &BTreeSet<u64>) -> bool {
        self.services().groups().is_none_or(|groups| groups.are_of(nodes))
    }

    /// The offline voters of the queue replication groups that lack a majority, except those of groups of one.
    pub fn voters_needed(&self) -> BTreeSet<String> {
        let Some(groups) = self.services().groups() else { return BTreeSet::new() };
        let all =
            groups.all().into_iter().filter(|group| !is_single(*group)).map(|group| groups.nodes_of(group));
        let voters =
            all.filter(|nodes| self.count_online(nodes) < nodes.majority).flat_map(|nodes| nodes.voters);
        voters.filter(|node| *node != self.settings().node_name && !self.is_online(node)).collect()
    }

    /// Returns all queue replication groups, and those among them that must be on all nodes.
    pub fn groups_to_place(&self) -> (BTreeSet<u16>, BTreeSet<u16>) {
        let groups = self.services().groups();
        groups.map(|groups| (groups.all(), groups.placing.everywhere())).unwrap_or_default()
    }

    /// Whether a replicated queue has its messages only on other nodes, or only in its database.
    pub fn lacks_replica(&self, queue: &QueueHandle) -> bool {
        if queue.definition.is_in_database() {
            return self.database_of(queue).is_none_or(|database| !database.is_owned());
        }
        let replicated = queue.definition.group.zip(self.services().groups());
        replicated.is_some_and(|(group, groups)| !groups.has_replica(group))
    }

    /// Whether a queue is replicated, and this node reaches enough of its replicas for an election; or whether it is
    /// in a database that may have an owner.
    pub fn can_elect(&self, queue: &QueueHandle) -> bool {
        if queue.definition.is_in_database() {
            return !self.lacks_database_of(queue);
        }
        queue.definition.group.is_some_and(|group| self.reaches_majority_of(group.get()))
    }

    /// Whether this node reaches most voters of a replication group.
    pub fn reaches_majority_of(&self, group: u16) -> bool {
        let nodes = self.services().groups().map(|groups| groups.nodes_of(group));
        nodes.is_some_and(|nodes| self.count_online(&nodes) >= nodes.majority)
    }

    /// The [minority](Self::minority) in which a replicated queue cannot deliver through this node.
    pub fn minority_of(&self, queue: &QueueHandle) -> Option<Minority> {
        self.replicated_shard_of(queue)?;
        let is_single = queue.definition.group.is_some_and(|group| is_single(group.get()));
        self.minority().or(is_single.then_some(Minority::InGroup)).filter(|_| !self.can_elect(queue))
    }

    /// Waits until this node has applied everything that a quorum queue had committed before the call. Returns false
    /// while the queue has no leader.
    pub fn catch_up_queue(&self, queue: &QueueHandle) -> bool {
        let groups = self.services().groups().filter(|groups| groups.are_shared());
        let catch_up =
            |(groups, group): (&Groups, GroupId)| self.minority_of(queue).is_none() && groups.catch_up(group);
        groups.zip(queue.definition.replication_group()).is_none_or(catch_up)
    }

    /// Returns a quorum queue's Raft term.
    pub fn term_of(&self, queue: &QueueHandle) -> u64 {
        let term = || self.services().groups()?.term(queue.definition.replication_group()?);
        self.replicated_shard_of(queue).and_then(|_| term()).unwrap_or(1)
    }

    /// Returns the sum of the terms of all replication groups, whatever queues they have; 1 on a standalone broker.
    pub fn terms(&self) -> u64 {
        let Some(groups) = self.services().groups().filter(|groups| groups.are_shared()) else { return 1 };
        groups.all().iter().filter_map(|group| groups.term(GroupId::new(*group)?)).sum()
    }

    /// Whether this node can reach another one of the cluster.
    pub fn is_online(&self, node: &str) -> bool {
        self.shards
            .get()
            .is_some_and(|shards| shards.wire.connected().iter().any(|connected| connected == node))
    }

    /// Counts the voters that this node can reach, itself included.
    fn count_online(&self, nodes: &ReplicaNodes) -> usize {
        nodes.voters.iter().filter(|node| **node == self.settings().node_name || self.is_online(node)).count()
    }

    /// The queues of the groups that `is_wanted`; none unless other nodes share the groups.
    fn replicated_queues(&self, is_wanted: impl Fn(&Groups, GroupId) -> bool) -> Vec<Arc<QueueHandle>> {
        let Some(groups) = self.services().groups().filter(|groups| groups.are_shared()) else {
            return Vec::new();
        };
        let all = groups.all().into_iter().filter_map(GroupId::new);
        let wanted: Vec<_> = all.filter(|group| is_wanted(groups, *group)).collect();
        let queues = self.vhosts().all_queues();
        queues.filter(|queue| queue.definition.group.is_some_and(|group| wanted.contains(&group))).collect()
    }
}

/// The quorum queues that have no leader: they neither confirm nor deliver.
pub fn queues_without_leader(broker: &Broker) -> Vec<Arc<QueueHandle>> {
    broker.replicated_queues(|groups, group| {
        let nodes = groups.nodes_of(group.get());
        broker.count_online(&nodes) < nodes.majority
            || !groups.leads(group) && groups.leader(group).is_empty()
    })
}

/// The quorum queues that would have no majority without this node and the replicas that are behind. Those that have
/// asked for one replica are left out, because no wait helps them.
pub fn queues_that_need_this_node(
    broker: &Broker,
    is_behind: impl Fn(u16, &str) -> bool,
) -> Vec<Arc<QueueHandle>> {
    let own = &broker.settings().node_name;
    broker.replicated_queues(|groups, group| {
        let nodes = groups.nodes_of(group.get());
        let takes_over =
            |node: &&String| *node != own && broker.is_online(node) && !is_behind(group.get(), node);
        !is_single(group.get())
            && nodes.voters.contains(own)
            && nodes.voters.iter().filter(takes_over).count() < nodes.majority
    })
}
