//! Decides which nodes have the replicas of each replication group. In order of importance:
//!
//! 1. The replicas of a group are in different zones, as far as there are zones.
//! 2. The nodes have equally many replicas.
//! 3. Replicas stay where they are, because each move copies a group's queues.

use posthouse_model::support::sort::ColdSort;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

/// The nodes and groups of a cluster.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Layout {
    /// The zone of each node, by id. Nodes without a zone count as one zone.
    pub zones: BTreeMap<u64, Option<String>>,
    /// The groups.
    pub groups: BTreeSet<u16>,
    /// Replicas of each group of the [usual size](crate::size); `None` for one on every node.
    pub replicas: Option<usize>,
    /// The groups that have a replica on every node regardless.
    pub everywhere: BTreeSet<u16>,
}

/// Where replicas belong.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Placement {
    /// The layout that it was made for.
    pub layout: Layout,
    /// The nodes of each group, its preferred leader first.
    pub groups: BTreeMap<u16, Vec<u64>>,
}

/// The nodes of each group.
type Groups = BTreeMap<u16, BTreeSet<u64>>;

impl Placement {
    /// Returns the placement for another layout, starting from this one. The same layout changes nothing.
    #[must_use]
    pub fn adapt(&self, layout: Layout) -> Self {
        let remaining = |group: &u16| {
            let nodes = self.groups.get(group).into_iter().flatten();
            (*group, nodes.copied().filter(|node| layout.zones.contains_key(node)).collect())
        };
        let before: Groups = layout.groups.iter().map(remaining).collect();
        let mut draft = Draft { layout: &layout, groups: before.clone() };
        layout.groups.iter().for_each(|&group| draft.resize(group));
        // Each move lowers the sum of squares of the replicas per zone, or else of those per node, so this ends.
        while let Some(Move { group, from, to, .. }) = draft.best_move(&before) {
            draft.nodes_mut(group).remove(&from);
            draft.nodes_mut(group).insert(to);
        }
        let leaders = choose_leaders(&draft.groups);
        let with_leader_first = |(group, nodes): (u16, BTreeSet<u64>)| {
            let mut nodes = Vec::from_iter(nodes);
            nodes.cold_sort_by_key(|node| leaders.get(&group) != Some(node));
            (group, nodes)
        };
        let groups = draft.groups.into_iter().map(with_leader_first).collect();
        Self { layout, groups }
    }

    /// The nodes of a group; `None` for an unknown group.
    pub fn nodes_of(&self, group: u16) -> Option<BTreeSet<u64>> {
        Some(self.groups.get(&group)?.iter().copied().collect())
    }

    /// Whether it was made for exactly these nodes.
    pub fn is_for(&self, nodes: &BTreeSet<u64>) -> bool {
        self.layout.zones.keys().eq(nodes)
    }
}

/// A placement that is being improved.
struct Draft<'a> {
    layout: &'a Layout,
    groups: Groups,
}

/// A move of one replica. The greatest one is the best.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Move {
    zone_gain: isize,
    /// The replica does not exist yet, so moving it copies nothing more.
    is_free: bool,
    load_gain: isize,
    group: u16,
    from: u64,
    to: u64,
}

impl Draft<'_> {
    fn nodes_mut(&mut self, group: u16) -> &mut BTreeSet<u64> {
        self.groups.entry(group).or_default()
    }

    /// Counts the other nodes among `nodes` that are in the zone of `node`.
    fn neighbours(&self, nodes: &BTreeSet<u64>, node: u64) -> isize {
        let zone = |node: &u64| self.layout.zones.get(node);
        nodes.iter().filter(|other| **other != node && zone(other) == zone(&node)).count().cast_signed()
    }

    /// Counts the replicas of a node.
    fn load(&self, node: u64) -> isize {
        self.groups.values().filter(|nodes| nodes.contains(&node)).count().cast_signed()
    }

    /// The nodes that are not among `nodes`.
    fn others(&self, nodes: &BTreeSet<u64>) -> impl Iterator<Item = u64> {
        self.layout.zones.keys().copied().filter(move |node| !nodes.contains(node))
    }

    /// Removes the worst replicas of a group, or adds the best ones, until it has its size.
    fn resize(&mut self, group: u16) {
        let size = self.layout.size_of(group).unwrap_or(usize::MAX);
        let mut nodes = std::mem::take(self.nodes_mut(group));
        let cost = |nodes: &BTreeSet<u64>, node: u64| (self.neighbours(nodes, node), self.load(node));
        while nodes.len() > size {
            let worst = nodes.iter().copied().max_by_key(|node| cost(&nodes, *node));
            nodes.retain(|node| Some(*node) != worst);
        }
        while nodes.len() < size {
            let Some(best) = self.others(&nodes).min_by_key(|node| cost(&nodes, *node)) else { break };
            nodes.insert(best);
        }
        *self.nodes_mut(group) = nodes;
    }

    /// Returns the move that improves the placement most, if any does.
    fn best_move(&self, before: &Groups) -> Option<Move> {
        let mut best = None;
        for (&group, nodes) in &self.groups {
            for &from in nodes {
                let staying = nodes - &BTreeSet::from([from]);
                let is_free = before.get(&group).is_none_or(|before| !before.contains(&from));
                for to in self.others(nodes) {
                    let zone_gain = self.neighbours(&staying, from) - self.neighbours(&staying, to);
                    let load_gain = self.load(from) - 1 - self.load(to);
                    if (zone_gain, load_gain) > (0, 0) {
                        best = best.max(Some(Move { zone_gain, is_free, load_gain, group, from, to }));
                    }
                }
            }
        }
        best
    }
}

/// Chooses a leader among the nodes of each group, so that the busiest node leads as few groups as possible.
fn choose_leaders(groups: &Groups) -> BTreeMap<u16, u64> {
    let mut leaders = BTreeMap::new();
    for most in 1..=groups.len() {
        for group in groups.keys() {
            if !leaders.contains_key(group) {
                assign_leader(groups, *group, most, &mut leaders, &mut BTreeSet::new());
            }
        }
    }
    leaders
}

/// Gives a group a leader that leads at most `most` groups, passing that node's other groups on if necessary: an
/// augmenting path of a bipartite matching. Returns whether there is one.
fn assign_leader(
    groups: &Groups,
    group: u16,
    most: usize,
    leaders: &mut BTreeMap<u16, u64>,
    tried: &mut BTreeSet<u64>,
) -> bool {
    for &node in groups.get(&group).into_iter().flatten() {
        if !tried.insert(node) {
            continue;
        }
        let led: Vec<u16> =
            leaders.iter().filter(|(_, leader)| **leader == node).map(|(led, _)| *led).collect();
        if led.len() < most || led.into_iter().any(|other| assign_leader(groups, other, most, leaders, tried))
        {
            leaders.insert(group, node);
            return true;
        }
    }
    false
}
