//! Replicas whose segments are damaged.

use std::collections::BTreeSet;
use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::thread;

use posthouse_testkit::calls::{Consume, persistent};
use posthouse_testkit::{Broker, FieldValue, Properties, Publish, Queue, table, text};

use crate::cluster::replication::copying::publish;
use crate::cluster::replication::replicated::{await_confirm, quorum};
use crate::cluster::{Cluster, name};
use crate::durability::tiered::{Tier, await_local, keep};
use crate::management::eventually;
use crate::protection::standbys::{Site, await_caught_up};
use crate::protection::{Vault, alone, confirming, files, files_with, send};

/// Damages a message in the newest segment file that has it.
fn flip_bit(node: &Broker, number: u32) {
    let start = [number.to_le_bytes(), *b"xxxx"].concat();
    let found = files(node.data_dir().join("segments")).into_iter().rev().find_map(|path| {
        let at = std::fs::read(&path).ok()?.windows(start.len()).rposition(|window| window == start)?;
        Some((path, at))
    });
    flip_at(found.unwrap());
}

/// Damages the body that begins there.
fn flip_at((path, at): (PathBuf, usize)) {
    OpenOptions::new().write(true).open(path).unwrap().write_all_at(b"y", at as u64 + 500).unwrap();
}

/// The numbers of the messages up to `last`, which all stay in the queue. An empty one has the highest number.
fn read(node: &Broker, consume: &Consume<'_>, last: u32) -> BTreeSet<u32> {
    let (mut peer, mut numbers) = (node.peer(), BTreeSet::new());
    peer.prefetch(1, 1000, false);
    peer.consume(1, consume);
    while !numbers.contains(&last) {
        numbers.insert(
            peer.message(1).body.first_chunk().map_or(u32::MAX, |number| u32::from_le_bytes(*number)),
        );
    }
    numbers
}

impl Cluster {
    /// Makes a node the leader, once it votes. It has then applied all messages.
    pub(in crate::cluster) fn let_lead(&self, node: usize) {
        self.nodes[node].ctl(&["add_member", "orders", &name(node)]);
        self.nodes[node].ctl(&["transfer_leadership", "orders", &name(node)]);
        eventually(|| (self.leader(&[node]) == node).then_some(()));
    }

    /// Stores the first twenty messages on all nodes, in at least five blocks.
    fn fill_segments(&self, queue: &Queue<'_>) {
        self.nodes[0].peer().declare(1, queue);
        (0..5).for_each(|batch| publish(&mut self.nodes[0].peer(), 4 * batch..4 * batch + 4));
        (0..3).rev().for_each(|node| self.let_lead(node));
    }

    /// Changes the files of the nodes while all are stopped, so that none has its messages in memory afterwards.
    fn spoil(&mut self, change: impl Fn(usize, &Broker)) {
        thread::scope(|scope| self.nodes.iter_mut().for_each(|node| _ = scope.spawn(|| node.stop())));
        self.nodes.iter().enumerate().for_each(|(number, node)| change(number, node));
        thread::scope(|scope| self.nodes.iter_mut().for_each(|node| _ = scope.spawn(|| node.start_again())));
    }

    /// Scrubs all nodes, and waits until none has damage. Returns their repairs.
    pub(in crate::cluster) fn scrub(&self) -> Vec<u64> {
        self.nodes.iter().for_each(|node| _ = node.ctl(&["await_online_nodes", "3"]));
        let before: Vec<_> = (0..3).map(|node| self.scrub_count(node, "passes")).collect();
        self.nodes[0].ctl(&["scrub"]);
        let is_done = |node| {
            self.scrub_count(node, "passes") > before[node] && self.scrub_count(node, "damaged_blocks") == 0
        };
        eventually(|| (0..3).all(is_done).then_some(()));
        (0..3).map(|node| self.scrub_count(node, "repairs")).collect()
    }

    fn scrub_count(&self, node: usize, field: &str) -> u64 {
        let rows = self.nodes[node].http().get("scrub");
        rows.as_array().unwrap().iter().find(|row| row["node"] == name(node)).unwrap()[field]
            .as_u64()
            .unwrap()
    }

    /// Checks that each node delivers these messages from the replica that it has always had, and has sound files.
    fn expect_on_all(mut self, consume: &Consume<'_>, numbers: &BTreeSet<u32>) {
        for node in 0..3 {
            self.let_lead(node);
            assert_eq!(read(&self.nodes[node], consume, 19), *numbers, "node {node}");
            assert!(!self.nodes[node].log().contains("replica removed"));
        }
        self.nodes.iter_mut().for_each(Broker::kill);
        self.nodes.iter().for_each(|node| _ = node.check());
    }
}

fn stream() -> Queue<'static> {
    Queue { arguments: table([("x-queue-type", text("stream"))]), ..Queue::durable("orders") }
}

fn from_first() -> Consume<'static> {
    Consume { arguments: table([("x-stream-offset", text("first"))]), ..Consume::from("orders") }
}

fn all_twenty() -> BTreeSet<u32> {
    (0..20).collect()
}

fn largest_segment(node: &Broker) -> PathBuf {
    files(node.data_dir().join("segments"))
        .into_iter()
        .max_by_key(|file| file.metadata().unwrap().len())
        .unwrap()
}

#[test]
fn one_bit_on_each_node_in_different_blocks_loses_nothing() {
    let mut cluster = Cluster::start();
    cluster.fill_segments(&quorum("orders"));
    cluster.spoil(|number, node| flip_bit(node, [1, 10, 18][number]));
    // A consumer finds the damage of the leader, and scrubbing that of the followers.
    assert_eq!(read(&cluster.nodes[0], &Consume::from("orders"), 19), all_twenty());
    assert_eq!(cluster.scrub(), [1, 1, 1]);
    cluster.expect_on_all(&Consume::from("orders"), &all_twenty());
}

#[test]
fn encrypted_stream_is_repaired_when_one_file_is_missing_one_truncated_and_one_altered() {
    let vault = Vault::new();
    vault.add_key();
    let mut cluster = Cluster::start_nodes(3, |_, options| vault.encrypting(options));
    cluster.fill_segments(&stream());
    cluster.spoil(|number, node| {
        let path = largest_segment(node);
        let mut bytes = std::fs::read(&path).unwrap();
        match number {
            0 => return std::fs::remove_file(path).unwrap(),
            1 => bytes.truncate(bytes.len() * 2 / 3),
            _ => bytes[1000] ^= 1,
        }
        std::fs::write(path, bytes).unwrap();
    });
    assert_eq!(read(&cluster.nodes[0], &from_first(), 19), all_twenty());
    assert!(!cluster.scrub().contains(&0));
    cluster.nodes.iter().for_each(|node| assert_eq!(files_with(node.data_dir(), "xxxxxxxx"), ""));
    cluster.expect_on_all(&from_first(), &all_twenty());
}

/// No node can read message 10, but each of 0 to 7 and 12 to 19 has a sound copy.
fn damaged_everywhere(queue: &Queue<'_>) -> Cluster {
    let mut cluster = Cluster::start();
    cluster.nodes[0].peer().declare(1, queue);
    // So small that they share a block, unless a stop ends it.
    let body = |number: u32| [&number.to_le_bytes()[..], &[b'x'; 600]].concat();
    for (numbers, node) in [(0..8, 1), (8..12, 2), (12..20, 0)] {
        send(&cluster.nodes[0], "orders", numbers.map(body));
        cluster.let_lead(node);
        cluster.nodes[node].restart();
    }
    (0..3).for_each(|node| cluster.let_lead(node));
    cluster.spoil(|_, node| flip_bit(node, 10));
    cluster
}

#[test]
fn dead_letters_of_a_damaged_block_arrive_unless_no_node_can_read_them() {
    let cluster = damaged_everywhere(&quorum("orders"));
    cluster.nodes[0].peer().declare(1, &Queue::durable("dead"));
    let policy = r#"{"max-length": 0, "dead-letter-exchange": "", "dead-letter-routing-key": "dead"}"#;
    cluster.nodes[0].ctl(&["set_policy", "drop", "orders", policy]);
    let has_none = |node: &Broker| {
        node.ctl(&["list_queues", "name", "messages", "messages_dlx"]).contains("orders\t0\t0")
    };
    eventually(|| cluster.nodes.iter().all(has_none).then_some(()));
    let dead: BTreeSet<_> =
        cluster.nodes[0].peer().drain(1, "dead").iter().map(|body| body.as_bytes()[0]).collect();
    assert!((0..8).chain(12..20).all(|number| dead.contains(&number)) && !dead.contains(&10), "{dead:?}");
}

#[test]
fn replicas_that_cut_their_blocks_differently_lose_only_what_none_can_read() {
    for (queue, consume) in [(quorum("orders"), Consume::from("orders")), (stream(), from_first())] {
        let cluster = damaged_everywhere(&queue);
        let left = read(&cluster.nodes[0], &consume, 19);
        assert!((0..8).chain(12..20).all(|number| left.contains(&number)) && !left.contains(&10), "{left:?}");
        let moving = cluster.nodes[0].ctl(&["list_queues", "name", "messages_dlx"]);
        assert!(moving.contains("orders\t0"), "{moving}");
        cluster.scrub();
        cluster.nodes.iter().for_each(|node| assert!(node.log().contains("messages lost")));
        cluster.expect_on_all(&consume, &left);
    }
}

#[test]
fn damage_is_a_defect_while_the_only_sound_copy_is_offline_and_outlasts_crashes() {
    let mut cluster = Cluster::start();
    cluster.fill_segments(&quorum("orders"));
    cluster.spoil(|_, _| {});
    cluster.nodes[2].kill();
    cluster.nodes[..2].iter().for_each(|node| flip_bit(node, 10));
    assert!(cluster.nodes[0].ctl_refused(&["scrub"]).contains(&name(2)));
    for node in [0, 1] {
        eventually(|| (cluster.scrub_count(node, "passes") == 1).then_some(()));
        assert!(cluster.nodes[node].ctl_refused(&["check_defects"]).contains("stored messages are damaged"));
    }
    send(&cluster.nodes[0], "orders", ["the group still confirms"]);
    let points = ["repair.written", "repair.replaced"];
    cluster.nodes.iter().zip(points).for_each(|(node, point)| node.fail_at(point, "pause"));
    cluster.nodes[2].start_again();
    for (node, point) in cluster.nodes.iter_mut().zip(points) {
        node.await_fail_point(point);
        node.kill();
        node.fail_at(point, "off");
        node.start_again();
    }
    cluster.scrub();
    super::distrust::await_health(&cluster.nodes[0]);
    cluster.expect_on_all(&Consume::from("orders"), &all_twenty());
}

#[test]
fn replica_with_a_damaged_log_gives_the_only_sound_copy_before_it_is_discarded() {
    let mut cluster = Cluster::start_with(|options| options.set("POSTHOUSE__LOG__FILES", 32));
    cluster.fill_segments(&quorum("orders"));
    cluster.spoil(|_, _| {});
    [20..22, 22..24, 24..26].into_iter().for_each(|numbers| publish(&mut cluster.nodes[0].peer(), numbers));
    cluster.let_lead(2);
    cluster.nodes[2].kill();
    flip_at(cluster.find_in_log(2, 21).unwrap());
    cluster.nodes[..2].iter().for_each(|node| flip_bit(node, 10));
    cluster.nodes[2].start_again();
    assert!(cluster.scrub_count(0, "repairs") + cluster.scrub_count(1, "repairs") > 0);
    cluster.let_lead(2);
    assert_eq!(read(&cluster.nodes[2], &Consume::from("orders"), 25), (0..26).collect());
}

#[test]
fn value_does_not_outlive_a_damaged_tombstone_that_the_others_have_compacted_away() {
    let mut cluster = Cluster::start();
    let mut peer = confirming(&cluster.nodes[0]);
    let arguments =
        table([("x-queue-type", text("stream")), ("x-stream-max-segment-ms", FieldValue::I64(1))]);
    peer.declare(1, &Queue { arguments, ..stream() });
    for number in 0..20u32 {
        // The tombstone of 1 shares a block with 11.
        let (key, bytes) = if number == 10 { (1, 0) } else { (number, 60_000) };
        let mut body = number.to_le_bytes().to_vec();
        body.resize(bytes, b'x');
        let headers =
            table([("x-kafka-key", text(&key.to_string())), ("x-kafka-tombstone", FieldValue::Bool(true))]);
        let properties = Properties { headers: Some(headers), ..persistent() };
        peer.publish_with(1, &Publish { body: &body, properties, ..Publish::to("", "orders") });
        await_confirm(&mut peer, u64::from(number) + 1);
    }
    cluster.let_lead(2);
    cluster.nodes[2].stop();
    flip_bit(&cluster.nodes[2], 11);
    let policy = r#"{"stream-cleanup-policy": "compact", "stream-tombstone-retention-ms": 0}"#;
    cluster.nodes[0].ctl(&["set_policy", "compact", "orders", policy]);
    let left = &all_twenty() - &[1, 10].into();
    for node in [0, 1] {
        cluster.let_lead(node);
        eventually(|| (read(&cluster.nodes[node], &from_first(), 19) == left).then_some(()));
    }
    cluster.nodes[2].start_again();
    assert_eq!(cluster.scrub(), [0, 0, 1]);
    cluster.expect_on_all(&from_first(), &left);
}

#[test]
fn backups_and_a_new_standby_succeed_despite_a_damaged_follower_which_heals() {
    let (mut cluster, vaults) = (Cluster::start(), [Vault::new(), Vault::new()]);
    cluster.fill_segments(&quorum("orders"));
    cluster.nodes[0].restart();
    cluster.let_lead(1);
    // The second backup meets a file whose hashes are known.
    for (repairs, vault) in (1..).zip(&vaults) {
        flip_bit(&cluster.nodes[0], 10);
        cluster.nodes[1].ctl(&["backup", &vault.target()]);
        assert_eq!(read(&vault.restored(alone(), &[]), &Consume::from("orders"), 19), all_twenty());
        assert_eq!(cluster.scrub_count(0, "repairs"), repairs);
    }
    flip_bit(&cluster.nodes[0], 10);
    let site = Site::of(&cluster.nodes[1]);
    let mut standby = Broker::start(site.options([cluster.nodes[1].http_address()]));
    await_caught_up(&standby);
    assert_eq!(cluster.scrub_count(0, "repairs"), 3);
    standby.promote(&[]);
    assert_eq!(read(&standby, &Consume::from("orders"), 19), all_twenty());
}

#[test]
fn local_part_of_a_tiered_stream_is_repaired_and_uploaded_whole() {
    let tier = Tier::new();
    let mut cluster = Cluster::start_nodes(3, |_, options| tier.of(options.http()));
    cluster.fill_segments(&stream());
    keep(&cluster.nodes[0], 1 << 20);
    await_local(&cluster.nodes[0], "orders", 1 << 20);
    cluster.spoil(|number, node| flip_bit(node, [13, 17, 17][number]));
    assert!(cluster.scrub().iter().all(|repairs| *repairs > 0));
    // This time an upload finds the damage, whichever node leads.
    cluster.spoil(|number, node| flip_bit(node, [17, 13, 13][number]));
    cluster.let_lead(0);
    keep(&cluster.nodes[0], 0);
    await_local(&cluster.nodes[0], "orders", 0);
    cluster.scrub();
    cluster.expect_on_all(&from_first(), &all_twenty());
}
