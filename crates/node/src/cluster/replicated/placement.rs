//! Which nodes have the replicas of a replication group, and which groups every node needs.

use std::collections::BTreeSet;

use posthouse_cluster::GroupMembers;
use posthouse_cluster::membership::directory::Directory;
use posthouse_model::sync::Mutex;

use super::GroupId;
use super::resizing::Retargeted;
use crate::cluster::balancing::departure::Departure;
use crate::cluster::balancing::usage::GroupBytes;
use crate::cluster::of_cluster::OfCluster;
use crate::queue::handle::QueueDefinition;
use crate::queue::role::QueueRole;

/// The nodes that have replicas of a group, by name.
#[derive(Debug, Default)]
pub struct ReplicaNodes {
    /// Those that vote.
    pub voters: Vec<String>,
    /// The nodes whose replicas are still catching up.
    pub learners: Vec<String>,
    /// The voters that the group needs. Removed nodes have no name, but count until they are replaced.
    pub majority: usize,
}

/// The node's knowledge for placing groups.
#[derive(Default)]
pub struct Placing {
    /// Absent until the groups start in a cluster.
    pub(crate) nodes: OfCluster<Directory>,
    /// The sizes of the groups.
    pub(crate) bytes: GroupBytes,
    pub(crate) departure: Departure,
    everywhere: Mutex<BTreeSet<u16>>,
    pub(super) retargeted: Retargeted,
    /// The groups that this node has proposed to add. Locked while a group is added.
    pub(super) proposed: Mutex<BTreeSet<u16>>,
}

impl Placing {
    /// Notes a new queue. Every node reads retained messages, wills and the state of MQTT sessions from its own
    /// replica, so their group must be on all nodes.
    pub(crate) fn note_queue(&self, queue: &QueueDefinition) {
        if QueueRole::of(&queue.name).is_cluster_wide() {
            self.everywhere.lock().extend(queue.group.map(GroupId::get));
        }
    }

    /// The groups that must be on all nodes.
    pub(crate) fn everywhere(&self) -> BTreeSet<u16> {
        self.everywhere.lock().clone()
    }

    /// The identity of the node with this name.
    pub fn id_of(&self, node: &str) -> Option<u64> {
        self.nodes.get()?.id_of(node)
    }

    /// Names the members of a placed group. Any other group is on all nodes, of which only `voters` count, if known.
    pub(super) fn name(
        &self,
        placed: Option<GroupMembers>,
        voters: impl FnOnce() -> Option<BTreeSet<u64>>,
    ) -> ReplicaNodes {
        let Some(nodes) = self.nodes.get() else { return ReplicaNodes::default() };
        let all = || {
            let ids = nodes.ids();
            let voters = voters().unwrap_or_else(|| ids.clone());
            GroupMembers { learners: &ids - &voters, voters }
        };
        let (GroupMembers { voters, learners }, cluster) = (placed.unwrap_or_else(all), nodes.cluster());
        let names = |ids: &BTreeSet<u64>| -> Vec<String> {
            let members = cluster.members.iter().filter(|member| ids.contains(&member.id));
            members.map(|member| member.name.clone()).collect()
        };
        ReplicaNodes { voters: names(&voters), learners: names(&learners), majority: voters.len() / 2 + 1 }
    }
}
