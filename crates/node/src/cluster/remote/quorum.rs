//! Whether the quorum queues of the cluster have a leader, and would have one without this node.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::broker::Broker;
use crate::cluster::replicated::GroupId;
use crate::queue::handle::QueueHandle;

impl Broker {
    /// The quorum queues that have no leader: they neither confirm nor deliver.
    pub fn queues_without_leader(&self) -> Vec<Arc<QueueHandle>> {
        let Some(groups) = self.services().groups() else { return Vec::new() };
        let has_majority = self.has_majority(self.online());
        self.replicated_queues(|group| {
            !has_majority || !groups.leads(group) && groups.leader(group).is_empty()
        })
    }

    /// The quorum queues that would have no leader without this node.
    pub fn queues_that_need_this_node(&self) -> Vec<Arc<QueueHandle>> {
        let is_needed = !self.has_majority(self.online() - 1);
        self.replicated_queues(|_| is_needed)
    }

    /// Whether exactly these nodes, by id, are the voters of all queue replication groups.
    pub fn groups_are_of(&self, nodes: &BTreeSet<u64>) -> bool {
        self.services().groups().is_none_or(|groups| groups.are_of(nodes))
    }

    /// Waits until this node has applied everything that a quorum queue had committed before the call. Returns false
    /// while the queue has no leader.
    pub fn catch_up_queue(&self, queue: &QueueHandle) -> bool {
        let groups = self.services().groups().filter(|groups| groups.are_shared());
        groups.zip(queue.definition.group).is_none_or(|(groups, group)| groups.catch_up(group))
    }

    /// Returns a quorum queue's Raft term.
    pub fn term_of(&self, queue: &QueueHandle) -> u64 {
        let term = || self.services().groups()?.term(queue.definition.group?);
        self.replicated_shard_of(queue).and_then(|_| term()).unwrap_or(1)
    }

    /// Whether this node can reach another one of the cluster.
    pub fn is_online(&self, node: &str) -> bool {
        self.shards
            .get()
            .is_some_and(|shards| shards.wire.connected().iter().any(|connected| connected == node))
    }

    /// The nodes that this one can reach, and itself.
    fn online(&self) -> usize {
        1 + self.shards.get().map_or(0, |shards| shards.wire.connected().len())
    }

    fn has_majority(&self, nodes: usize) -> bool {
        nodes > self.nodes().names.len() / 2
    }

    fn replicated_queues(&self, is_wanted: impl Fn(GroupId) -> bool) -> Vec<Arc<QueueHandle>> {
        let is_wanted = |queue: &Arc<QueueHandle>| {
            let group = queue.definition.group.filter(|_| self.replicated_shard_of(queue).is_some());
            group.is_some_and(&is_wanted)
        };
        self.vhosts().all_queues().filter(is_wanted).collect()
    }
}
