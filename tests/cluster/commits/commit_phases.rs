//! Nodes that fail between the steps of a commit. It acknowledges a job on node 0, and has results for nodes 1 and 2.

use posthouse_testkit::{Method, Peer, Queue, expect_method};

use crate::cluster::{Cluster, name};
use crate::durability::transactions::{commit, publish, transactional};
use crate::management::eventually;
use crate::protection::send;

const UNDONE: [&str; 3] = ["ping\t1\t0", "pong\t0\t0", "journal\t0\t0"];
const DONE: [&str; 3] = ["ping\t0\t0", "pong\t1\t0", "journal\t1\t0"];

/// Begins the commit through node 0, and returns when one of `nodes` has paused it at a fail point.
pub(in crate::cluster) fn commit_up_to(cluster: &Cluster, point: &str, nodes: &[usize]) -> Peer {
    send(&cluster.nodes[0], "ping", ["job"]);
    let mut peer = transactional(cluster.nodes[0].address());
    let tag = eventually(|| peer.get(1, "ping", false)).tag;
    peer.ack(1, tag);
    publish(&mut peer, "pong", "result");
    publish(&mut peer, "journal", "the largest part");
    nodes.iter().for_each(|&node| cluster.nodes[node].fail_at(point, "pause"));
    peer.send(1, &Method::TxCommit {});
    eventually(|| nodes.iter().find(|&&node| cluster.nodes[node].has_reached(point)));
    peer
}

fn classic() -> Cluster {
    Cluster::with_relay(|_, name| Queue::durable(name))
}

#[test]
fn commit_is_whole_or_undone_when_all_nodes_are_killed_at_any_step() {
    let mut cluster = classic();
    for (point, expected) in [
        ("commit.prepared", UNDONE),
        ("commit.deciding", UNDONE),
        ("commit.decided", DONE),
        ("commit.finished", DONE),
    ] {
        let _peer = commit_up_to(&cluster, point, &[0, 1, 2]);
        cluster.nodes.iter_mut().for_each(|node| node.kill());
        std::thread::scope(|scope| {
            cluster.nodes.iter_mut().for_each(|node| _ = scope.spawn(|| node.start_again()));
        });
        cluster.has(&expected);
        for (node, queue) in cluster.nodes.iter().zip(["ping", "pong", "journal"]) {
            node.ctl(&["purge_queue", queue]);
        }
    }
}

/// Node 1 delivers a result of the step at `point`, and is killed before it has written that step.
fn repeat_after_a_delivery(point: &str, queues: &[&str]) {
    let mut cluster = classic();
    let [mut consumer, mut local] = [(); 2].map(|()| cluster.nodes[1].peer());
    local.declare(1, &Queue::durable("local"));
    let mut peer = transactional(cluster.nodes[0].address());
    queues.iter().for_each(|queue| publish(&mut peer, queue, "result"));
    let home = &mut cluster.nodes[1];
    home.fail_at(point, "pause");
    peer.send(1, &Method::TxCommit {});
    home.await_fail_point(point);
    // The log writes nothing more while this sync lasts.
    home.fail_at("fault.sync", "pause");
    publish(&mut local, "local", "earlier");
    home.await_fail_point("fault.sync");
    home.fail_at(point, "off");
    assert!(!eventually(|| consumer.get(1, "pong", false)).redelivered);
    home.kill();
    home.start_again();
    expect_method!(peer, 1, Method::TxCommitOk {});
    let mut consumer = home.peer();
    assert!(eventually(|| consumer.get(1, "pong", true)).redelivered);
    assert!(consumer.get(1, "pong", true).is_none());
}

#[test]
fn part_that_is_finished_again_after_a_crash_is_marked_as_redelivered() {
    repeat_after_a_delivery("commit.finishing", &["pong", "journal"]);
}

#[test]
fn part_that_is_decided_again_after_a_crash_is_marked_as_redelivered() {
    repeat_after_a_delivery("commit.deciding", &["pong"]);
}

#[test]
fn prepared_part_outlasts_the_conversion_of_its_queue_and_a_crash() {
    let mut cluster = classic();
    let _peer = commit_up_to(&cluster, "commit.finishing", &[1]);
    cluster.nodes[1].ctl(&["convert_queue", "pong", "--to", "quorum"]);
    cluster.nodes[0].ctl(&["transfer_leadership", "pong", &name(0)]);
    let mut local = transactional(cluster.nodes[1].address());
    local.declare(1, &Queue::durable("local"));
    [0, 2].into_iter().for_each(|node| cluster.nodes[node].kill());
    cluster.nodes[1].fail_at("commit.finishing", "off");
    // These syncs also cover what the step has recorded.
    for _ in 0..5 {
        publish(&mut local, "local", "later");
        commit(&mut local);
    }
    cluster.nodes[1].kill();
    std::thread::scope(|scope| {
        cluster.nodes.iter_mut().for_each(|node| _ = scope.spawn(|| node.start_again()));
    });
    cluster.has(&DONE);
}

#[test]
fn commit_in_one_log_is_refused_if_a_conversion_has_taken_its_target_away() {
    let cluster = Cluster::start();
    for queue in ["ping", "pong", "journal"] {
        cluster.nodes[1].peer().declare(1, &Queue::durable(queue));
    }
    let mut peer = commit_up_to(&cluster, "commit.deciding", &[1]);
    cluster.nodes[1].ctl(&["convert_queue", "pong", "--to", "quorum"]);
    cluster.nodes[1].fail_at("commit.deciding", "off");
    expect_method!(peer, 1, Method::ChannelClose { reply_code: 406, .. });
    drop(peer);
    cluster.has(&UNDONE);
}

#[test]
fn decision_outlives_a_node_that_is_lost() {
    let mut cluster = classic();
    let mut peer = commit_up_to(&cluster, "commit.finishing", &[1]);
    cluster.nodes[1].kill();
    expect_method!(peer, 1, Method::TxCommitOk {});
    cluster.nodes[2].kill();
    cluster.nodes[1].start_again();
    cluster.has(&DONE[..2]);
    cluster.nodes[0].ctl(&["forget_cluster_node", &name(2)]);
    assert_eq!(cluster.nodes[1].peer().drain(1, "pong"), ["result"]);
}
