//! Improves a placement step by step. A step moves a replica from one node to another, or exchanges two.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::{Groups, Placement, Usage};

/// Bytes are copied only between nodes whose used shares differ by more than this part of the larger one.
const TOLERANCE: f64 = 0.1;

/// The same for an exchange after a join. It copies two groups for a small gain, which the next join would undo.
const JOIN_SWAP_TOLERANCE: f64 = 0.3;

/// A step must narrow the gap between two nodes by at least this part of the bytes that it copies.
const YIELD_MIN: f64 = 0.25;

/// What the nodes are to have equally much of.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Measure {
    /// Bytes for their capacity. This places the large groups.
    Bytes,
    /// Replicas of small groups, which would otherwise all gather on the emptiest nodes.
    Replicas,
}

/// What large groups may be copied for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Aim {
    Zones,
    ZonesAndBytes,
    /// The same with fewer exchanges.
    Join,
}

/// A placement that is being improved.
pub(super) struct Draft<'a> {
    placement: &'a Placement,
    usage: &'a Usage,
    /// The replicas that need no further copy.
    before: Groups,
    pub(super) groups: Groups,
}

/// The greatest step is the best.
#[derive(PartialEq, PartialOrd)]
struct Step {
    zone_gain: isize,
    is_free: bool,
    is_single: bool,
    /// By how much it lowers the sum of the loads' squares, each divided by the capacity.
    load_gain: f64,
    group: u16,
    from: u64,
    to: u64,
    /// The group that moves the other way.
    back: Option<u16>,
}

/// A node as the next step finds it.
#[derive(Clone, Copy)]
struct Load {
    node: u64,
    used: f64,
    capacity: f64,
    /// See [`Draft::incoming`].
    incoming: u64,
}

impl Load {
    fn share(self) -> f64 {
        self.used / self.capacity
    }
}

impl<'a> Draft<'a> {
    pub(super) fn new(placement: &'a Placement, usage: &'a Usage, before: Groups) -> Self {
        Self { placement, usage, groups: before.clone(), before }
    }

    /// Removes the worst replicas of each group, or adds the best ones, until it has its size.
    pub(super) fn resize(&mut self) {
        let (layout, work) = (&self.placement.layout, &self.placement.work);
        for group in self.largest_first() {
            let size = layout.size_of(group).unwrap_or(usize::MAX);
            let mut nodes = self.groups.remove(&group).unwrap_or_default();
            let cost = |nodes: &BTreeSet<u64>, node: u64| {
                let load = self.load(self.measure_of(group), node);
                let is_unfit = !self.can_take(load, group);
                (work.is_leaving(node), layout.neighbours(nodes, node), is_unfit, self.rank(load, group))
            };
            while nodes.len() > size {
                let worst = nodes.iter().copied().max_by_key(|node| cost(&nodes, *node));
                nodes.retain(|node| Some(*node) != worst);
            }
            while nodes.len() < size {
                let Some(best) = layout.others(&nodes).min_by_key(|node| cost(&nodes, *node)) else { break };
                nodes.insert(best);
            }
            self.groups.insert(group, nodes);
        }
    }

    /// Moves the replicas of a node to others, as far as these have room and the zones allow.
    pub(super) fn vacate(&mut self, from: u64) {
        let layout = &self.placement.layout;
        for group in self.largest_first() {
            let nodes = &self.groups[&group];
            if !nodes.contains(&from) || self.usage.leaderless.contains(&group) {
                continue;
            }
            let loads = layout.others(nodes).map(|to| self.load(self.measure_of(group), to));
            let fit = loads.filter(|load| self.can_take(*load, group));
            let best =
                fit.map(|to| (-layout.zone_gain(nodes, from, to.node), self.rank(to, group), to.node)).min();
            if let Some((..=0, _, to)) = best {
                self.shift(group, from, to);
            }
        }
    }

    /// Takes steps for as long as one helps.
    pub(super) fn improve(&mut self, aim: Aim) {
        for measure in [Measure::Bytes, Measure::Replicas] {
            // Each step lowers the sum of squares of the replicas per zone, or else of the loads, so this ends.
            while let Some(Step { group, from, to, back, .. }) = self.best_step(measure, aim) {
                self.shift(group, from, to);
                back.into_iter().for_each(|back| self.shift(back, to, from));
            }
        }
    }

    fn shift(&mut self, group: u16, from: u64, to: u64) {
        let nodes = self.groups.entry(group).or_default();
        nodes.remove(&from);
        nodes.insert(to);
    }

    fn largest_first(&self) -> Vec<u16> {
        let sorted: BTreeSet<_> =
            self.groups.keys().map(|&it| (Reverse(self.usage.bytes_of(it)), it)).collect();
        sorted.into_iter().map(|(_, group)| group).collect()
    }

    fn measure_of(&self, group: u16) -> Measure {
        if self.usage.is_small(group) { Measure::Replicas } else { Measure::Bytes }
    }

    fn weight(&self, measure: Measure, group: u16) -> f64 {
        match measure {
            Measure::Bytes => self.usage.bytes_of(group) as f64,
            Measure::Replicas => f64::from(self.usage.is_small(group)),
        }
    }

    fn groups_on(&self, node: u64) -> impl Iterator<Item = u16> {
        self.groups.iter().filter(move |(_, nodes)| nodes.contains(&node)).map(|(group, _)| *group)
    }

    fn is_new(&self, group: u16, node: u64) -> bool {
        self.before.get(&group).is_none_or(|nodes| !nodes.contains(&node))
    }

    /// The bytes that a node has yet to receive. What it gives away does not count, because that may go last.
    fn incoming(&self, node: u64) -> u64 {
        let drafted = self.groups_on(node).filter(|group| self.is_new(*group, node));
        drafted.map(|group| self.usage.bytes_of(group)).sum::<u64>()
            + self.placement.work.incoming(node, self.usage)
    }

    fn load(&self, measure: Measure, node: u64) -> Load {
        let disk = self.usage.disks.get(&node).filter(|_| measure == Measure::Bytes);
        let (own, capacity) = disk.map_or((0, 1), |disk| (disk.unreplicated, disk.capacity.max(1)));
        let used = self.groups_on(node).map(|group| self.weight(measure, group)).sum::<f64>() + own as f64;
        Load { node, used, capacity: capacity as f64, incoming: self.incoming(node) }
    }

    /// Orders nodes by the share that they would use with a group. Positive floats have the order of their bits.
    fn rank(&self, load: Load, group: u16) -> u64 {
        ((load.used + self.weight(self.measure_of(group), group)) / load.capacity).to_bits()
    }

    fn has_room(&self, to: Load, group: u16) -> bool {
        !self.is_new(group, to.node) || self.usage.fits(to.node, to.incoming + self.usage.bytes_of(group))
    }

    fn can_take(&self, to: Load, group: u16) -> bool {
        !self.placement.work.is_vacating(to.node)
            && !self.usage.silent.contains(&to.node)
            && self.has_room(to, group)
    }

    fn best_step(&self, measure: Measure, aim: Aim) -> Option<Step> {
        let Placement { layout, work, .. } = self.placement;
        let staying = layout.zones.keys().copied().filter(|node| !work.is_vacating(*node));
        let movable =
            |node| Vec::from_iter(self.groups_on(node).filter(|it| self.measure_of(*it) == measure));
        let nodes: BTreeMap<_, _> = staying.map(|it| (it, (self.load(measure, it), movable(it)))).collect();
        let can_go =
            |group: u16, to: Load| !self.groups[&group].contains(&to.node) && self.has_room(to, group);
        let mut best = None;
        for (from, groups) in nodes.values() {
            for (to, theirs) in nodes.values() {
                let may_swap = measure == Measure::Bytes && from.share() > to.share();
                let backs = theirs.iter().copied().filter(|back| may_swap && can_go(*back, *from));
                for group in groups.iter().copied().filter(|group| can_go(*group, *to)) {
                    for back in backs.clone().map(Some).chain([None]) {
                        let step = self.step(aim, (group, back), *from, *to);
                        if step > best {
                            best = step;
                        }
                    }
                }
            }
        }
        best
    }

    /// Rates a step; `None` if it is not worth taking.
    fn step(&self, aim: Aim, (group, back): (u16, Option<u16>), from: Load, to: Load) -> Option<Step> {
        let (measure, mut zone_gain, mut shifted, mut copied) = (self.measure_of(group), 0, 0.0, 0.0);
        let there = (group, from.node, to.node, 1.0);
        for (group, from, to, sign) in
            back.map(|back| (back, to.node, from.node, -1.0)).into_iter().chain([there])
        {
            let gain @ 0.. = self.placement.layout.zone_gain(&self.groups[&group], from, to) else {
                return None;
            };
            let weight = self.weight(measure, group);
            zone_gain += gain;
            shifted += sign * weight;
            copied += weight * (f64::from(self.is_new(group, to)) - f64::from(self.is_new(group, from)));
        }
        // Shifting this much would give both nodes the same share.
        let even = (from.share() - to.share()) / (from.capacity.recip() + to.capacity.recip());
        let (narrowed, is_free) = (2.0 * (even - (even - shifted).abs()), copied <= 0.0);
        let tolerance = if aim == Aim::Join && back.is_some() { JOIN_SWAP_TOLERANCE } else { TOLERANCE };
        let is_worth_a_copy = aim != Aim::Zones
            && to.share() < (1.0 - tolerance) * from.share()
            && narrowed >= YIELD_MIN * copied;
        let evens_out = narrowed >= 1.0
            && (is_free || measure == Measure::Replicas || is_worth_a_copy)
            && ![from, to].iter().any(|load| self.usage.silent.contains(&load.node));
        let load_gain = shifted * (2.0 * even - shifted) * (from.capacity.recip() + to.capacity.recip());
        let (from, to, is_single) = (from.node, to.node, back.is_none());
        (zone_gain > 0 && is_single || evens_out).then_some(Step {
            zone_gain,
            is_free,
            is_single,
            load_gain,
            group,
            from,
            to,
            back,
        })
    }
}
