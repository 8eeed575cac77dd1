//! Chooses the replication group of a new queue: the lightest one of the size that it asks for.
//!
//! The name decides instead where nodes must agree without asking each other: for the broker's own queues and those of
//! MQTT, and for all queues while a node of release 0.3 is left.

use std::collections::BTreeSet;

use posthouse_cluster::size::{Size, is_single};
use posthouse_model::queue_kind::QueueKind;
use posthouse_model::queue_settings::QueueSettings;
use posthouse_vhosts::queue::handle::QueueDefinition;
use posthouse_vhosts::queue::role::QueueRole;
use posthouse_vhosts::replication::by_name::{hash, is_placed_by_name};
use posthouse_vhosts::replication::groups::Groups;
use posthouse_vhosts::replication::ids::{GROUPS_MAX, GroupId};
use tracing::warn;

use super::sizing::{Sizing, asked_by};
use crate::broker::Broker;
use crate::cluster::shared::Definitions;
use crate::cluster::shared::occupancy::Occupancy;

/// The virtual hosts divide their MQTT queues among so many groups.
const MQTT_GROUPS: u32 = 3;

/// The bytes of an average queue weigh as much as one more queue, but never fewer bytes than these.
const QUEUE_BYTES_MIN: u64 = 16 << 20;

/// A group that a new queue may get.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Candidate {
    pub(crate) group: u16,
    /// What its bytes weigh, in queues.
    pub(crate) stored: u16,
}

impl Candidate {
    /// Empty queues count too, or all that are declared before the first message would get one group.
    pub(crate) fn weight(self, occupancy: &Occupancy) -> u64 {
        occupancy.of(self.group) + u64::from(self.stored)
    }
}

/// The group of a new queue, if it has one.
#[derive(Default)]
pub struct Choice {
    pub group: Option<GroupId>,
    /// All that would do, if the weight decides. A claim [chooses again](crate::cluster::shared::occupancy).
    pub(crate) candidates: Vec<Candidate>,
}

impl From<GroupId> for Choice {
    fn from(group: GroupId) -> Self {
        Self { group: Some(group), candidates: Vec::new() }
    }
}

impl Broker {
    /// Chooses the group of a quorum queue or stream, and adds it to the cluster if need be. `siblings` are the other
    /// partitions of its super stream, whose groups it avoids.
    pub fn choose_group(
        &self,
        queue: &QueueDefinition,
        (kind, settings): (QueueKind, &QueueSettings),
        siblings: &Occupancy,
    ) -> Choice {
        let Some(groups) = self.services().groups() else { return Choice::default() };
        let (sizing, named) = (Sizing::of(self), groups.of_queue_name(queue, kind));
        let Some(definitions) = self.shared_definitions() else { return named.into() };
        if QueueRole::of(&queue.name).is_cluster_wide() && definitions.has_begun_with_sizes() {
            let group = of_mqtt(&queue.vhost);
            super::growing::begin(groups, &definitions, group.get());
            return group.into();
        }
        if is_placed_by_name(&queue.name) {
            return named.into();
        }
        if siblings.total() == 0 {
            warn_of_fewer(queue, sizing, settings);
        }
        if !sizing.has_sizes {
            return named.into();
        }
        let occupancy = definitions.occupancy();
        let mut offered =
            self.groups_of_size((groups, &definitions), sizing, sizing.size_for(settings), &occupancy);
        // Among equals the name decides, so that nodes do not all take the same one.
        let first = offered.partition_point(|group| *group < named.get());
        offered.rotate_left(first);
        let bytes = groups.placing.bytes.get();
        let unit = (bytes.values().sum::<u64>() / occupancy.total().max(1)).max(QUEUE_BYTES_MIN);
        let weigh = |group| {
            let stored = bytes.get(&group).map_or(0, |bytes| bytes / unit);
            Candidate { group, stored: stored.try_into().unwrap_or(u16::MAX) }
        };
        let candidates: Vec<_> = offered.into_iter().map(weigh).collect();
        let lightest = candidates.iter().min_by_key(|it| (siblings.of(it.group), it.weight(&occupancy)));
        let group = lightest.and_then(|it| GroupId::new(it.group)).unwrap_or(named);
        definitions.expect_queue(group.get());
        Choice { group: Some(group), candidates }
    }

    /// Returns the groups of a size that take new queues, in order; at least one. Adds another if all are in use.
    fn groups_of_size(
        &self,
        (groups, definitions): (&Groups, &Definitions),
        sizing: Sizing,
        mut size: Option<Size>,
        occupancy: &Occupancy,
    ) -> Vec<u16> {
        let (all, spread) = (groups.begun(), groups.placing.everywhere());
        let of_size = |size| Vec::from_iter(all.iter().copied().filter(|group| Size::of(*group) == size));
        let mut found = of_size(size);
        // In a cluster that release 0.3 has begun, MQTT extends usual groups to all nodes.
        if size.is_none() && sizing.replicas(None) < sizing.nodes {
            found.retain(|group| !spread.contains(group));
            if found.is_empty() {
                size = sizing.usual.map(Size::at_least);
                found = of_size(size);
            }
        }
        let may_be_down = |group| is_single(group) || self.minority().is_some();
        let works = |group: &u16| !may_be_down(*group) || self.reaches_majority_of(*group);
        let mut working: Vec<_> = found.iter().copied().filter(works).collect();
        if working.iter().all(|group| occupancy.of(*group) > 0)
            && let Some(group) = size.and_then(|size| next_group(size, &all, sizing.nodes))
        {
            super::growing::begin(groups, definitions, group);
            working.insert(working.partition_point(|other| *other < group), group);
        }
        if working.is_empty() { found } else { working }
    }
}

/// The next group of a size, unless each node can lead one already. The first is exempt from the limit of groups, so
/// that the limit costs no queue a replica.
fn next_group(size: Size, all: &BTreeSet<u16>, nodes: usize) -> Option<u16> {
    let present = all.range(size.groups()).count();
    let has_room = present == 0 || present < nodes && all.len() < GROUPS_MAX.into();
    size.groups().find(|group| has_room && !all.contains(group))
}

fn warn_of_fewer(queue: &QueueDefinition, sizing: Sizing, settings: &QueueSettings) {
    let replicas = sizing.replicas(sizing.size_for(settings));
    if let Some(asked) = asked_by(settings).filter(|asked| *asked > replicas) {
        let advice = match sizing.has_sizes {
            true => "it gets more when nodes join",
            false => "upgrade all nodes, and then set the policy key target-group-size",
        };
        warn!(
            vhost = %queue.vhost, queue = %queue.name, asked, replicas,
            "a queue has fewer replicas than it asks for: {advice}"
        );
    }
}

/// The group of a virtual host's MQTT queues, unless release 0.3 has begun the cluster. They share one, so that a
/// message enters all of them in one step, together with its mark.
pub(crate) fn of_mqtt(vhost: &str) -> GroupId {
    GroupId::MIN
        .saturating_add(Size::Everywhere.groups().start() - 1 + (hash(vhost, "") % MQTT_GROUPS) as u16)
}

#[cfg(test)]
mod tests {
    use posthouse_vhosts::replication::by_name::in_turn;

    use super::*;

    #[test]
    fn twelve_partitions_have_twelve_groups() {
        let taken = (0..12).map(|number| in_turn(u32::MAX - 3, number, GroupId::new(12).unwrap()).get());
        assert_eq!(taken.collect::<BTreeSet<_>>(), (1..=12).collect());
    }

    #[test]
    fn only_the_first_group_of_a_size_passes_the_limit() {
        let next = |usual, sized: &[u16]| {
            next_group(Size::Five, &(1..=usual).chain(sized.iter().copied()).collect(), 3)
        };
        assert_eq!([next(30, &[]), next(29, &[501])], [Some(501), None]);
        assert_eq!([next(28, &[501]), next(6, &[501, 502, 503])], [Some(502), None]);
    }
}
