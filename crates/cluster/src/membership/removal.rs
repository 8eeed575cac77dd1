//! Predicts what the replication groups lose when nodes are removed without handing over their data.

use std::collections::{BTreeMap, BTreeSet};

use crate::membership::node_file::{Cluster, Member};
use crate::placement::Placement;

/// How much force an operator allows for the removal of nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Removal {
    /// The cluster and every replication group must have a majority.
    Safe,
    /// Only the cluster must have a majority.
    Forced,
    /// The remaining nodes may be a minority of the cluster.
    WithoutMajority,
}

/// What a replication group loses of its committed entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GroupLoss {
    /// Every majority includes a remaining replica.
    Nothing,
    /// The lost replicas were a majority, and may have committed entries by themselves.
    Latest,
    /// No replica remains.
    Everything,
}

/// The nodes and replicas of a cluster just before a removal.
#[derive(Clone, Debug)]
pub struct RemovalPlan {
    members: Vec<Member>,
    remaining: BTreeSet<u64>,
    /// The voters of each placed group, by id. Any other group is on all members.
    pub voters: BTreeMap<u16, BTreeSet<u64>>,
}

impl RemovalPlan {
    /// Plans to keep only the `remaining` nodes. A replica that is being moved counts on the node that it leaves.
    pub fn new(cluster: &Cluster, remaining: BTreeSet<u64>, placement: Option<Placement>) -> Self {
        let Placement { groups, work, .. } = placement.unwrap_or_default();
        let mut voters: BTreeMap<_, _> =
            groups.into_iter().map(|(group, nodes)| (group, BTreeSet::from_iter(nodes))).collect();
        for begun in work.moves.iter().filter(|planned| planned.begun_with.is_some()) {
            if let Some(nodes) = voters.get_mut(&begun.group) {
                nodes.remove(&begun.to);
                nodes.insert(begun.from);
            }
        }
        Self { members: cluster.members.clone(), remaining, voters }
    }

    /// Returns the members that are removed.
    pub fn lost(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !self.remaining.contains(&member.id))
    }

    /// Returns what a group loses, which may be the group of the definitions.
    pub fn loss_of(&self, group: u16) -> GroupLoss {
        let all_members = || self.members.iter().map(|member| member.id).collect();
        let voters = self.voters.get(&group).cloned().unwrap_or_else(all_members);
        match voters.intersection(&self.remaining).count() {
            0 => GroupLoss::Everything,
            remaining if 2 * remaining < voters.len() => GroupLoss::Latest,
            _ => GroupLoss::Nothing,
        }
    }
}
