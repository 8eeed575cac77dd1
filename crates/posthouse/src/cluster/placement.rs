//! Keeps the placement of replicas up to date. Each node records its `cluster.zone` and `cluster.replicas` among the
//! definitions, and the leader of the definitions computes the placement from them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use posthouse_cluster::placement::{Layout, Placement};
use posthouse_cluster::size::Size;
use posthouse_node::cluster::shared::placement::NodeSettings;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{info, warn};

use super::members::MembershipManager;

/// How often a node checks whether it has something to record.
const INTERVAL: Duration = Duration::from_millis(200);

/// The recorded settings of nodes, by id.
type Recorded = BTreeMap<u64, NodeSettings>;

/// Records this node's settings, and the placement while it leads the definitions.
pub(super) struct Placer {
    pub(super) members: Arc<MembershipManager>,
    pub(super) settings: NodeSettings,
}

impl Placer {
    /// Runs as long as the node does. Changes that find no majority are tried again.
    pub(super) async fn run(self) {
        let (own, mut was_contradicted) = (self.members.own(), false);
        loop {
            let (definitions, recorded) =
                (self.members.definitions.clone(), self.members.definitions.node_settings());
            let is_contradicted = self.is_contradicted(&recorded);
            if is_contradicted && !was_contradicted {
                warn!("cluster.replicas has no effect yet: set the same value on all nodes");
            }
            was_contradicted = is_contradicted;
            if self.must_record(&recorded) {
                let settings = self.settings.clone();
                let _ = spawn_blocking(move || definitions.put_node_settings(own, settings)).await;
            } else if let Some(placement) = self.next_placement(&recorded) {
                let Layout { zones, replicas, .. } = &placement.layout;
                info!(nodes = zones.len(), replicas = replicas.unwrap_or(zones.len()), "placing replicas");
                let _ = spawn_blocking(move || definitions.put_placement(placement)).await;
            }
            sleep(INTERVAL).await;
        }
    }

    /// Whether this node must record its settings. No node does while all groups are on all nodes.
    fn must_record(&self, recorded: &Recorded) -> bool {
        match recorded.is_empty() {
            true => {
                self.settings != NodeSettings::default()
                    || has_sizes(self.members.definitions.added_groups().keys())
            }
            false => recorded.get(&self.members.own()) != Some(&self.settings),
        }
    }

    /// Whether this node's `cluster.replicas` is not in force because another node has a different one.
    fn is_contradicted(&self, recorded: &Recorded) -> bool {
        let (own, replicas) = (self.members.own(), self.settings.replicas);
        let in_force = self.members.place.borrow().as_ref().and_then(|placement| placement.layout.replicas);
        let differs =
            |node: &u64| *node != own && recorded.get(node).is_some_and(|other| other.replicas != replicas);
        replicas != in_force && self.members.nodes.ids().iter().any(differs)
    }

    /// Returns the placement that should replace the present one, if this node leads the definitions.
    fn next_placement(&self, recorded: &Recorded) -> Option<Placement> {
        let MembershipManager { broker, definitions, group, nodes, .. } = &*self.members;
        if recorded.is_empty() || group.leader() != Some(self.members.own()) {
            return None;
        }
        let present = definitions.placement();
        let before = present.as_ref().map(|placement| &placement.layout);
        let layout = next_layout(before, &nodes.ids(), recorded, broker.upgrade()?.groups_to_place())?;
        (before != Some(&layout)).then(|| present.unwrap_or_default().adapt(layout))
    }
}

/// Returns the layout for these nodes and groups; `None` until all nodes have recorded their settings, and while
/// the cluster needs no placement. The number of replicas changes only when all nodes agree.
fn next_layout(
    before: Option<&Layout>,
    nodes: &BTreeSet<u64>,
    recorded: &Recorded,
    (groups, mut everywhere): (BTreeSet<u16>, BTreeSet<u16>),
) -> Option<Layout> {
    let settings: Vec<&NodeSettings> = nodes.iter().map(|node| recorded.get(node)).collect::<Option<_>>()?;
    let first = settings.first()?.replicas;
    let is_agreed = settings.iter().all(|node| node.replicas == first);
    let replicas = if is_agreed { first } else { before.and_then(|before| before.replicas) };
    // A group stays on all nodes, or sessions that come and go would have it copied again and again.
    everywhere.extend(before.into_iter().flat_map(|before| &before.everywhere));
    let zones = nodes.iter().copied().zip(settings.iter().map(|node| node.zone.clone())).collect();
    (replicas.is_some() || before.is_some() || has_sizes(groups.iter())).then_some(Layout {
        zones,
        groups,
        replicas,
        everywhere,
    })
}

/// Whether any of these groups has a number of replicas of its own.
fn has_sizes<'a>(mut groups: impl Iterator<Item = &'a u16>) -> bool {
    groups.any(|group| Size::of(*group).and_then(Size::replicas).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The layout of three nodes, the first of which have recorded these numbers of replicas.
    fn layout(before: Option<&Layout>, replicas: &[Option<usize>]) -> Option<Layout> {
        let settings = replicas.iter().map(|&replicas| NodeSettings { zone: None, replicas });
        next_layout(before, &[1, 2, 3].into(), &(1..).zip(settings).collect(), Default::default())
    }

    #[test]
    fn first_placement_needs_the_same_number_from_all_nodes() {
        for replicas in
            [&[None; 3][..], &[Some(3); 2], &[Some(3), Some(3), None], &[Some(3), Some(3), Some(5)]]
        {
            assert_eq!(layout(None, replicas), None, "{replicas:?}");
        }
        assert_eq!(layout(None, &[Some(3); 3]).unwrap().replicas, Some(3));
    }

    #[test]
    fn number_of_replicas_stays_until_all_nodes_agree_on_another() {
        let before = layout(None, &[Some(3); 3]);
        let after = |replicas| layout(before.as_ref(), replicas).unwrap().replicas;
        assert_eq!(after(&[Some(5), Some(5), None]), Some(3));
        assert_eq!(after(&[Some(5); 3]), Some(5));
        assert_eq!(after(&[None; 3]), None);
    }
}
