//! A node that was away for longer than the others keep their logs.

use std::collections::BTreeMap;
use std::path::PathBuf;

use posthouse_testkit::calls::{Consume, persistent};
use posthouse_testkit::{FieldTable, Peer, Publish, Queue, text};

use super::replicated::{await_confirm, quorum};
use crate::cluster::Cluster;
use crate::management::eventually;

/// A message of 64 KiB that begins with its number.
fn body(number: u32) -> Vec<u8> {
    let mut body = number.to_le_bytes().to_vec();
    body.resize(64 << 10, b'x');
    body
}

/// Publishes messages, and waits until all are confirmed.
pub(in crate::cluster) fn publish(peer: &mut Peer, numbers: std::ops::Range<u32>) {
    let count = u64::from(numbers.end - numbers.start);
    peer.select_confirms(1);
    for number in numbers {
        let publish = Publish { body: &body(number), properties: persistent(), ..Publish::to("", "orders") };
        peer.publish_with(1, &publish);
    }
    await_confirm(peer, count);
}

impl Cluster {
    /// Bytes of a node's log.
    fn log_bytes(&self, node: usize) -> u64 {
        let files = std::fs::read_dir(self.nodes[node].data_dir().join("wal")).unwrap();
        files.map(|file| file.unwrap().metadata().map_or(0, |file| file.len())).sum()
    }

    /// The file of a node's log that has a message, and where its body begins.
    pub(in crate::cluster) fn find_in_log(&self, node: usize, number: u32) -> Option<(PathBuf, usize)> {
        let start = &body(number)[..1000];
        std::fs::read_dir(self.nodes[node].data_dir().join("wal")).unwrap().find_map(|file| {
            let path = file.unwrap().path();
            let at = std::fs::read(&path).ok()?.windows(start.len()).position(|window| window == start)?;
            Some((path, at))
        })
    }

    /// Restarts other leaders until this node leads the queue.
    fn have_lead(&mut self, node: usize) {
        loop {
            let leader = self.leader(&[0, 1, 2]);
            if leader == node {
                return;
            }
            self.nodes[leader].kill();
            let running: Vec<_> = (0..3).filter(|other| *other != leader).collect();
            self.leader(&running);
            self.nodes[leader].start_again();
            self.all_print(&[leader], &["await_online_nodes", "3"], "");
        }
    }
}

#[test]
fn node_that_was_away_for_longer_than_the_log_gets_all_messages() {
    const KEPT: u64 = 1 << 20;
    let mut cluster = Cluster::start_with(|options| {
        options.set("POSTHOUSE__CLUSTER__LOG_KEEP", KEPT).set("POSTHOUSE__LOG__FILE_SIZE", KEPT)
    });
    let mut peer = cluster.nodes[0].peer();
    peer.declare(1, &quorum("orders"));
    cluster.all_print(&[1, 2], &["list_queues"], "orders");
    publish(&mut peer, 0..50);
    peer.close();
    cluster.nodes[2].kill();
    let mut peer = cluster.nodes[0].peer();
    // 40 MiB, of which the log keeps a part.
    publish(&mut peer, 50..690);
    peer.close();
    for node in [0, 1] {
        eventually(|| (cluster.log_bytes(node) < 20 * KEPT).then_some(()));
    }
    // Some are removed, and others enter, while the snapshot is in transit.
    cluster.nodes[2].start_again();
    let mut consumer = cluster.nodes[1].peer();
    consumer.prefetch(1, 20, false);
    let tag = consumer.consume(1, &Consume::from("orders"));
    let mut got = BTreeMap::new();
    for _ in 0..20 {
        let message = consumer.message(1);
        got.insert(u32::from_le_bytes(message.body[..4].try_into().unwrap()), message.redelivered);
        consumer.ack(1, message.tag);
    }
    consumer.cancel(1, &tag);
    consumer.close();
    publish(&mut cluster.nodes[0].peer(), 690..700);

    cluster.have_lead(2);
    let mut consumer = cluster.nodes[2].peer();
    consumer.consume(1, &Consume::from("orders"));
    let mut last = None;
    while got.len() < 700 {
        let message = consumer.message(1);
        let number = u32::from_le_bytes(message.body[..4].try_into().unwrap());
        consumer.ack(1, message.tag);
        assert!(last < Some(number), "{number} after {last:?}");
        last = Some(number);
        let before = got.insert(number, message.redelivered);
        assert!(before.is_none() || message.redelivered, "{number} came twice");
    }
    assert!(got.into_keys().eq(0..700));
}

#[test]
fn node_that_was_away_for_longer_than_the_log_gets_streams() {
    const KEPT: u64 = 1 << 20;
    let mut cluster = Cluster::start_with(|options| {
        options.set("POSTHOUSE__CLUSTER__LOG_KEEP", KEPT).set("POSTHOUSE__LOG__FILE_SIZE", KEPT)
    });
    let mut peer = cluster.nodes[0].peer();
    let kind = vec![("x-queue-type".to_owned(), text("stream"))];
    peer.declare(1, &Queue { arguments: FieldTable(kind), ..Queue::durable("orders") });
    cluster.all_print(&[1, 2], &["list_queues"], "orders");
    publish(&mut peer, 0..50);
    peer.close();
    cluster.nodes[2].kill();
    publish(&mut cluster.nodes[0].peer(), 50..690);
    for node in [0, 1] {
        eventually(|| (cluster.log_bytes(node) < 20 * KEPT).then_some(()));
    }
    cluster.nodes[2].start_again();
    publish(&mut cluster.nodes[0].peer(), 690..700);
    cluster.have_lead(2);
    let mut reader = cluster.nodes[2].peer();
    reader.prefetch(1, 1000, false);
    let start = FieldTable(vec![("x-stream-offset".to_owned(), text("first"))]);
    reader.consume(1, &Consume { arguments: start, ..Consume::from("orders") });
    for number in 0..700u32 {
        assert_eq!(reader.message(1).body[..4], number.to_le_bytes());
    }
}

#[test]
fn node_with_a_damaged_log_serves_clients_again() {
    // So many files that no checkpoint takes the messages out of the log.
    let mut cluster = Cluster::start_with(|options| options.set("POSTHOUSE__LOG__FILES", 32));
    let mut peer = cluster.nodes[0].peer();
    peer.declare(1, &quorum("orders"));
    cluster.all_print(&[1, 2], &["list_queues"], "orders");
    publish(&mut peer, 0..60);
    peer.close();
    // The confirms did not wait for this node.
    eventually(|| cluster.find_in_log(2, 59));
    cluster.nodes[2].kill();
    let (path, at) = cluster.find_in_log(2, 20).unwrap();
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[at + 500] ^= 1;
    std::fs::write(path, bytes).unwrap();
    cluster.nodes[2].start_again();
    publish(&mut cluster.nodes[0].peer(), 60..70);
    let mut consumer = cluster.nodes[2].peer();
    consumer.consume(1, &Consume::from("orders"));
    for number in 0..70u32 {
        let message = consumer.message(1);
        assert_eq!(message.body[..4], number.to_le_bytes());
        consumer.ack(1, message.tag);
    }
}
