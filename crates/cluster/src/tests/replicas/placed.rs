//! Replicas that move between four nodes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::{GROUPS, Linked, PATIENCE, commit_on_all, leader, stopped};
use crate::group::Timing;
use crate::placement::Placement;
use crate::replicas::Role;

const GROUP: u16 = GROUPS[0];

type Place = watch::Sender<Option<Arc<Placement>>>;

/// Four running nodes, of which the first three have replicas.
fn four() -> (Vec<Linked>, Place) {
    let (mut nodes, fourth, _) = stopped(Timing::default().calm);
    nodes.push(fourth);
    let sender = Place::new(None);
    place(&sender, [1, 2, 3]);
    for node in &mut nodes {
        node.placed = sender.subscribe();
        node.start();
    }
    commit_on_all(&nodes[..3], GROUP, 0..5);
    (nodes, sender)
}

fn place(sender: &Place, nodes: [u64; 3]) {
    let groups = [(GROUP, nodes.to_vec()), (GROUPS[1], vec![1, 2, 3])].into();
    sender.send_replace(Some(Arc::new(Placement { groups, ..Placement::default() })));
}

#[track_caller]
fn wait_until(condition: impl Fn() -> bool) {
    let begun = Instant::now();
    while !condition() {
        assert!(begun.elapsed() < PATIENCE, "not there in time");
        std::thread::sleep(Duration::from_millis(10));
    }
}

impl Linked {
    fn has_discarded(&self) -> bool {
        self.node().queue.fences.lock().contains_key(&GROUP)
    }

    fn role(&self) -> Option<Role> {
        self.node().queue.roles.lock().get(&GROUP).copied()
    }

    fn wait_for_voters(&self, voters: [u64; 3]) {
        let members = || self.node().replicas.members(GROUP).unwrap();
        let is_there =
            || self.node().replicas.leader(GROUP).is_some() && members().voters == BTreeSet::from(voters);
        wait_until(is_there);
    }
}

#[test]
fn node_without_a_replica_follows_the_leaders() {
    let (mut nodes, _place) = four();
    assert!(nodes[3].node().replicas.status().is_empty());
    let follows_leader = |nodes: &[Linked]| {
        nodes[3].role() == Some(Role::Follows { leader: Some(nodes[leader(nodes, GROUP)].id) })
    };
    wait_until(|| follows_leader(&nodes));
    let first = leader(&nodes, GROUP);
    nodes[first].kill();
    wait_until(|| follows_leader(&nodes));
}

#[test]
fn emptied_replica_does_not_elect_a_node_that_missed_its_removal() {
    let (mut nodes, sender) = four();
    nodes[1].kill();
    place(&sender, [1, 2, 4]);
    wait_until(|| nodes[2].has_discarded());
    nodes.swap(2, 3);
    commit_on_all(&nodes[..3], GROUP, 5..10);
    nodes.swap(2, 3);
    [0, 2, 3].into_iter().for_each(|node| nodes[node].kill());

    // For node 2, the voters are still 1, 2 and 3.
    place(&sender, [1, 2, 3]);
    [1, 2].into_iter().for_each(|node| nodes[node].start());
    let several_elections = Instant::now() + Duration::from_secs(2);
    while Instant::now() < several_elections {
        assert!(!matches!(nodes[1].role(), Some(Role::Leads { .. })), "it lacks committed entries");
        std::thread::sleep(Duration::from_millis(10));
    }

    [0, 3].into_iter().for_each(|node| nodes[node].start());
    wait_until(|| nodes[3].has_discarded());
    nodes[2].wait_for_voters([1, 2, 3]);
    // The replica votes again: it is needed for a majority.
    nodes[0].kill();
    commit_on_all(&nodes[..3], GROUP, 10..15);
}
