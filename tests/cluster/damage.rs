//! Replicas whose segments are damaged.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::thread;

use posthouse_testkit::calls::Consume;
use posthouse_testkit::{Broker, FieldTable, Queue, text};

use super::copying::publish;
use super::first_member::await_line;
use super::replicated::quorum;
use super::{Cluster, name};
use crate::management::eventually;

const FOUND: &str = "replica has a damaged segment";
const DISCARDED: &str = "replica removed";

/// The segment file that has a message, and where its body begins.
fn find_in_segments(node: &Broker, number: u32) -> (PathBuf, usize) {
    let start = [number.to_le_bytes(), *b"xxxx"].concat();
    let found = std::fs::read_dir(node.data_dir().join("segments")).unwrap().find_map(|file| {
        let path = file.unwrap().path();
        let at = std::fs::read(&path).unwrap().windows(start.len()).position(|window| window == start)?;
        Some((path, at))
    });
    found.unwrap()
}

fn flip_bit(node: &Broker, number: u32) {
    let (path, at) = find_in_segments(node, number);
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[at + 500] ^= 1;
    std::fs::write(path, bytes).unwrap();
}

/// The numbers of the messages up to `last`, which all stay in the queue.
fn read(node: &Broker, consume: &Consume<'_>, last: u32) -> BTreeSet<u32> {
    let (mut peer, mut numbers) = (node.peer(), BTreeSet::new());
    peer.prefetch(1, 1000, false);
    peer.consume(1, consume);
    while !numbers.contains(&last) {
        numbers.insert(u32::from_le_bytes(peer.message(1).body[..4].try_into().unwrap()));
    }
    numbers
}

impl Cluster {
    /// Makes a node the leader, once it votes. It has then applied all messages.
    pub(super) fn let_lead(&self, node: usize) {
        self.nodes[node].ctl(&["add_member", "orders", &name(node)]);
        self.nodes[node].ctl(&["transfer_leadership", "orders", &name(node)]);
        eventually(|| (self.leader(&[node]) == node).then_some(()));
    }

    /// Checks that a node gets a new replica with the first twenty messages.
    fn expect_replacement(&mut self, node: usize) {
        await_line(self.nodes[node].process(), DISCARDED);
        self.let_lead(node);
        assert_eq!(read(&self.nodes[node], &Consume::from("orders"), 19), (0..20).collect());
        let log = self.nodes[node].process().stderr();
        assert_eq!((log.matches(FOUND).count(), log.matches("messages lost").count()), (1, 0), "{log}");
    }
}

#[test]
fn leader_with_a_flipped_bit_hands_over_even_to_drained_nodes_and_is_replaced() {
    let mut cluster = Cluster::start();
    cluster.nodes[0].peer().declare(1, &quorum("orders"));
    publish(&mut cluster.nodes[0].peer(), 0..20);
    cluster.let_lead(2);
    cluster.nodes[2].stop();
    flip_bit(&cluster.nodes[2], 10);
    cluster.nodes[2].start_again();
    for other in [0, 1] {
        cluster.nodes[other].ctl(&["drain"]);
    }
    assert_eq!(read(&cluster.nodes[2], &Consume::from("orders"), 19), (0..20).collect());
    cluster.expect_replacement(2);
}

#[test]
fn replica_without_a_segment_file_votes_until_it_can_be_replaced_even_after_a_restart() {
    let mut cluster = Cluster::start();
    cluster.nodes[0].peer().declare(1, &quorum("orders"));
    // Each run of a node has its own segment file.
    publish(&mut cluster.nodes[0].peer(), 0..8);
    cluster.let_lead(2);
    cluster.nodes[2].restart();
    publish(&mut cluster.nodes[0].peer(), 8..16);
    cluster.let_lead(2);
    cluster.nodes[2].stop();
    std::fs::remove_file(find_in_segments(&cluster.nodes[2], 3).0).unwrap();
    // The leader hears of the damage a moment after the last answer of a node that is gone.
    cluster.let_lead(0);
    cluster.nodes[1].kill();
    cluster.nodes[2].start_again();
    await_line(cluster.nodes[2].process(), FOUND);
    publish(&mut cluster.nodes[0].peer(), 16..20);
    // An orderly stop writes a checkpoint.
    cluster.nodes[2].restart();
    cluster.nodes[1].start_again();
    cluster.expect_replacement(2);
}

#[test]
fn group_with_damage_in_every_replica_loses_one_block_at_most_and_regains_its_replicas() {
    const DAMAGED: [u32; 3] = [5, 50, 95];
    // With so short a log, new replicas need snapshots.
    let mut cluster = Cluster::start_with(|options| options.set("POSTHOUSE__LOG__FILE_SIZE", 1 << 20));
    let kind = FieldTable(vec![("x-queue-type".to_owned(), text("stream"))]);
    cluster.nodes[0].peer().declare(1, &Queue { arguments: kind, ..Queue::durable("orders") });
    publish(&mut cluster.nodes[0].peer(), 0..100);
    (0..3).for_each(|node| cluster.let_lead(node));
    for (node, number) in cluster.nodes.iter_mut().zip(DAMAGED) {
        node.stop();
        flip_bit(node, number);
    }
    thread::scope(|scope| {
        for node in &mut cluster.nodes {
            scope.spawn(|| node.start_again());
        }
    });
    publish(&mut cluster.nodes[0].peer(), 100..101);
    let start = FieldTable(vec![("x-stream-offset".to_owned(), text("first"))]);
    let from_first = Consume { arguments: start, ..Consume::from("orders") };
    // The second reader begins when the group has dealt with the damage that the first one met.
    for _ in 0..2 {
        let numbers = read(&cluster.nodes[0], &from_first, 100);
        assert!(DAMAGED.iter().filter(|number| numbers.contains(number)).count() >= 2, "{numbers:?}");
    }
    eventually(|| {
        let states = cluster.nodes[0].ctl(&["quorum_status", "orders", "state"]);
        (states.matches("follower").count() == 2).then_some(())
    });
}
