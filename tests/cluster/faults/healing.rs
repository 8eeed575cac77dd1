//! Replicas that fail while they run, and groups that lose their majority for good.

use std::fs::OpenOptions;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use posthouse_testkit::{Broker, Consume, Method, TIMEOUT, expect_method};

use crate::cluster::membership::first_member::{await_line, spawn};
use crate::cluster::replication::copying::publish;
use crate::cluster::replication::placement::{QUEUES, await_members, await_three_replicas, three_replicas};
use crate::cluster::replication::replicated::{await_confirm, quorum};
use crate::cluster::{Cluster, name};
use crate::management::eventually;

pub(in crate::cluster) const FORCE_FORGET: &str = "force_forget_cluster_nodes";

/// Takes these messages from the head of the queue.
#[track_caller]
fn take(node: &Broker, numbers: Range<u32>) {
    let mut peer = node.peer();
    for number in numbers {
        assert_eq!(eventually(|| peer.get(1, "orders", true)).body[..4], number.to_le_bytes());
    }
    peer.close();
}

/// Returns a cluster whose third node is down, and lacks entries that the first one, the leader, cannot read.
fn cluster_with_unreadable_log() -> Cluster {
    let mut cluster = Cluster::start();
    cluster.nodes[0].peer().declare(1, &quorum("orders"));
    cluster.let_lead(0);
    cluster.nodes[2].kill();
    // The leader reads the first megabyte ahead of each attempt to reach the node, so the damage must be behind that.
    publish(&mut cluster.nodes[0].peer(), 0..32);
    // More than a group has in memory.
    publish(&mut cluster.nodes[0].peer(), 32..192);
    take(&cluster.nodes[0], 0..40);
    publish(&mut cluster.nodes[0].peer(), 192..193);
    cluster.let_lead(0);
    let (path, at) = cluster.find_in_log(0, 33).unwrap();
    OpenOptions::new().write(true).open(path).unwrap().write_all_at(b"y", at as u64 + 500).unwrap();
    cluster
}

/// Checks that the first node has failed once, and gets a replica that has these messages, also after a crash.
fn expect_healing(mut cluster: Cluster, numbers: Range<u32>) {
    await_line(cluster.nodes[0].process(), "replica removed");
    cluster.let_lead(0);
    cluster.all_print(&[1], &["quorum_status", "orders", "node", "failures"], "rabbit-1@test\t1");
    assert_eq!(cluster.nodes[0].http().ask("GET", "health/checks/is-in-service").0, 200);
    cluster.nodes[0].kill();
    cluster.nodes[0].start_again();
    cluster.let_lead(0);
    take(&cluster.nodes[0], numbers);
    cluster.nodes[0].peer().await_counts(1, "orders", (0, 0));
}

#[test]
fn leader_that_cannot_read_its_log_steps_down_reports_it_and_is_replaced() {
    let mut cluster = cluster_with_unreadable_log();
    let [leader, _, follower] = &mut cluster.nodes[..] else { panic!() };
    let mut peer = leader.peer();
    leader.fail_at("replica.resuming", "skip");
    leader.fail_at("replica.succeeding", "skip");
    std::thread::scope(|scope| {
        scope.spawn(|| follower.start_again());
        leader.await_fail_point("replica.resuming");
        let (status, answer) = leader.http().ask("GET", "health/checks/ready-to-serve-clients");
        leader.fail_at("replica.resuming", "off");
        assert_eq!(status, 503, "{answer}");
        assert!(answer["reason"].as_str().unwrap().contains("have failed"), "{answer}");
    });
    await_line(leader.process(), "replica failed: it has stepped down");
    publish(&mut peer, 193..200);
    leader.await_fail_point("replica.succeeding");
    let states = leader.ctl(&["quorum_status", "orders", "node", "state"]);
    assert!(states.contains("rabbit-1@test\tlearner"), "{states}");
    leader.fail_at("replica.succeeding", "off");
    expect_healing(cluster, 40..200);
}

#[test]
fn failed_replica_keeps_its_group_going_while_no_other_has_its_messages() {
    let mut cluster = cluster_with_unreadable_log();
    cluster.nodes[1].kill();
    cluster.nodes[2].start_again();
    await_line(cluster.nodes[0].process(), "replica restarted after its failure");
    take(&cluster.nodes[2], 40..50);
    publish(&mut cluster.nodes[2].peer(), 193..200);
    cluster.nodes[1].start_again();
    expect_healing(cluster, 50..200);
}

/// Starts nodes with three replicas of each group, and returns those of the queue `orders` and the others.
pub(in crate::cluster) fn placed_cluster(nodes: usize) -> (Cluster, Vec<usize>, Vec<usize>) {
    let cluster = Cluster::start_nodes(nodes, |_, options| three_replicas(options));
    cluster.nodes.iter().for_each(|node| _ = await_three_replicas(node));
    cluster.nodes[0].peer().declare(1, &quorum("orders"));
    let members = await_members(&cluster.nodes[0], "orders");
    let others = (0..nodes).filter(|node| !members.contains(node)).collect();
    (cluster, members, others)
}

pub(in crate::cluster) fn lose(cluster: &mut Cluster, lost: &[usize], witnesses: &[usize]) {
    for &node in lost {
        cluster.nodes[node].kill();
        cluster.all_print(witnesses, &["cluster_status"], &format!("{}\tfalse", name(node)));
    }
}

#[test]
fn group_without_a_majority_continues_from_its_last_replica_and_refuses_the_lost_ones() {
    let (mut cluster, members, others) = placed_cluster(5);
    let (survivor, lost, home) = (members[0], &members[1..], others[0]);
    let mut peer = cluster.nodes[home].peer();
    QUEUES.into_iter().for_each(|queue| _ = peer.declare(1, &quorum(queue)));
    publish(&mut cluster.nodes[home].peer(), 0..5);
    cluster.let_lead(survivor);
    // The survivor misses two messages, which a client gets.
    cluster.nodes[survivor].kill();
    publish(&mut cluster.nodes[home].peer(), 100..102);
    let mut getter = cluster.nodes[home].peer();
    eventually(|| getter.get(1, "orders", false));
    let mut consumer = cluster.nodes[home].peer();
    consumer.consume(1, &Consume::from("orders"));
    let tags: Vec<_> = (0..6).map(|_| consumer.message(1).tag).collect();
    let refusal = cluster.nodes[home].ctl_refused(&[FORCE_FORGET, &name(lost[0])]);
    assert!(refusal.contains("runs: stop it first"), "{refusal}");
    lose(&mut cluster, lost, &others);
    let refusal = cluster.nodes[home].ctl_refused(&[FORCE_FORGET, &name(lost[0])]);
    assert!(refusal.contains("the cluster itself has no majority"), "{refusal}");
    cluster.nodes[survivor].start_again();
    cluster.nodes[home].ctl(&["await_online_nodes", "3"]);
    let refusal = cluster.nodes[home].ctl_refused(&[FORCE_FORGET, &name(lost[0])]);
    assert!(refusal.contains(&format!("node {} does not report", name(lost[1]))), "{refusal}");
    // New messages get the numbers of these, and must not be removed in their place.
    tags[4..].iter().for_each(|tag| consumer.ack(1, *tag));

    let command = [FORCE_FORGET, &name(lost[0]), &name(lost[1]), "--formatter=json"];
    let said = cluster.nodes[home].ctl(&command);
    assert!(said.contains(&format!("of {}.", name(survivor))), "{said}");
    for client in [&mut consumer, &mut getter] {
        while !matches!(client.method(0).get(), Method::ConnectionClose { reply_code: 320, .. }) {}
    }
    publish(&mut cluster.nodes[home].peer(), 5..10);
    assert!(cluster.nodes[home].ctl(&command).contains("No group had to be recovered"));
    let returned = lost.iter().map(|&node| spawn(cluster.nodes[node].data_dir(), &cluster.options[node]));
    for mut process in returned.collect::<Vec<_>>() {
        assert!(!process.wait(TIMEOUT).success());
        assert!(process.stderr().contains("removed from the cluster"), "{}", process.stderr());
    }
    await_three_replicas(&cluster.nodes[home]);
    cluster.nodes[survivor].kill();
    take(&cluster.nodes[home], 0..8);
    peer.select_confirms(1);
    QUEUES.into_iter().for_each(|queue| crate::cluster::publish(&mut peer, "", queue, "later"));
    await_confirm(&mut peer, 6);
    cluster.nodes[survivor].start_again();
    cluster.let_lead(survivor);
    take(&cluster.nodes[survivor], 8..10);
}

#[test]
fn group_without_any_replica_continues_with_empty_queues() {
    let (mut cluster, members, others) = placed_cluster(7);
    let home = others[0];
    publish(&mut cluster.nodes[home].peer(), 0..3);
    lose(&mut cluster, &members, &others);
    let mut waiting = cluster.nodes[home].peer();
    crate::cluster::publish(&mut waiting, "", "orders", "patient");
    expect_method!(waiting, 0, Method::ConnectionBlocked { .. });
    let [one, two, three] = [0, 1, 2].map(|member| name(members[member]));
    let said = cluster.nodes[home].ctl(&[FORCE_FORGET, &one, &two, &three, "--formatter=json"]);
    assert!(said.contains("had no replica left"), "{said}");
    await_three_replicas(&cluster.nodes[home]);
    assert_eq!(cluster.nodes[others[1]].peer().drain(1, "orders"), ["patient"]);
}
