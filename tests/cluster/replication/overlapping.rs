//! Leaders with slow disks, whose proposals overlap.

use std::thread;
use std::time::Duration;

use posthouse_testkit::calls::Consume;

use crate::cluster::Cluster;
use crate::cluster::replication::replicated::{publish, quorum};
use crate::management::eventually;

const SYNC: &str = "fault.sync";
const SLOW: &str = "sleep(20)";

/// Publishes on the first node, without waiting for confirms, while the second one leads and suffers `trouble`. Each
/// message must then be confirmed, and be in the queue once and in order.
fn assert_messages_outlast(trouble: impl FnOnce(&mut Cluster) + Send) {
    let mut cluster = Cluster::start();
    let mut peer = cluster.nodes[0].peer();
    peer.declare(1, &quorum("orders"));
    peer.select_confirms(1);
    cluster.nodes.iter().for_each(|node| node.fail_at(SYNC, SLOW));
    cluster.move_leaders(&["orders"], 1);
    let mut sent = 0;
    let mut publish_some = || {
        for _ in 0..50 {
            publish(&mut peer, &sent.to_string());
            sent += 1;
            // So that they are many batches.
            thread::sleep(Duration::from_millis(3));
        }
    };
    publish_some();
    thread::scope(|scope| {
        let troubling = scope.spawn(|| trouble(&mut cluster));
        while !troubling.is_finished() {
            publish_some();
        }
    });
    publish_some();
    peer.confirmed_up_to(1, sent);
    publish(&mut peer, "last");
    let mut consumer = cluster.nodes[2].peer();
    consumer.consume(1, &Consume::from("orders"));
    for expected in (0..sent).map(|number| number.to_string()).chain(["last".to_owned()]) {
        let message = consumer.message(1);
        assert_eq!(message.text(), expected);
        consumer.ack(1, message.tag);
    }
}

#[test]
fn messages_outlast_the_death_of_their_leader() {
    assert_messages_outlast(|cluster| cluster.nodes[1].kill());
}

#[test]
fn messages_outlast_transfers_of_the_leadership() {
    assert_messages_outlast(|cluster| (2..8).for_each(|turn| cluster.move_leaders(&["orders"], turn % 3)));
}

#[test]
fn messages_outlast_a_lease_that_lapses_and_returns() {
    assert_messages_outlast(|cluster| {
        let (leader, followers) = (&cluster.nodes[1], [&cluster.nodes[0], &cluster.nodes[2]]);
        leader.fail_at("handover.stepped_down", "sleep(0)");
        followers.iter().for_each(|node| node.fail_at(SYNC, "pause"));
        eventually(|| leader.has_reached("handover.stepped_down").then_some(()));
        followers.iter().for_each(|node| node.fail_at(SYNC, SLOW));
    });
}
