//! RabbitMQ's commands and metrics for the replicas of quorum queues.

use posthouse_testkit::calls::persistent;
use posthouse_testkit::{Broker, HttpClient, Queue};

use crate::cluster::membership::first_member::store;
use crate::cluster::replication::placement::{await_members, await_three_replicas, three_replicas};
use crate::cluster::replication::replicated::quorum;
use crate::cluster::{Cluster, name};
use crate::management::eventually;

fn raft_metric(node: &Broker, name: &str) -> u64 {
    let (_, metrics) = HttpClient::stranger(node.metrics_address()).text("metrics");
    let prefix = format!("rabbitmq_raft_{name} ");
    metrics.lines().find_map(|line| line.strip_prefix(&prefix)).unwrap().parse().unwrap()
}

#[test]
fn leadership_goes_to_the_named_node() {
    let mut cluster = Cluster::start();
    cluster.nodes[0].peer().declare(1, &quorum("orders"));
    cluster.nodes[0].peer().declare(1, &Queue::durable("classic"));
    for node in [0, 1, 2, 0] {
        cluster.nodes[1].ctl(&["transfer_leadership", "orders", &name(node)]);
        let states = cluster.nodes[2].ctl(&["quorum_status", "orders", "node", "state"]);
        assert!(states.contains(&format!("{}\tleader", name(node))), "{states}");
    }
    let refused = cluster.nodes[1].ctl_refused(&["transfer_leadership", "classic", &name(2)]);
    assert_eq!(refused, "expected a replicated queue, got 'classic', which stays on its node");
    cluster.nodes[2].kill();
    let refused = cluster.nodes[1].ctl_refused(&["transfer_leadership", "orders", &name(2)]);
    assert_eq!(refused, "rabbit-3@test does not answer: start it, or upgrade it");
}

#[test]
fn commands_for_members_succeed_only_if_the_placement_agrees() {
    let cluster = Cluster::start_nodes(4, |_, options| three_replicas(options));
    let node = &cluster.nodes[0];
    await_three_replicas(node);
    node.peer().declare(1, &quorum("orders"));
    let members = await_members(node, "orders");
    let (inside, outside) = (name(members[0]), name((0..4).find(|node| !members.contains(node)).unwrap()));
    for words in [
        &["add_member", "orders", &inside][..],
        &["grow", &inside, "all"],
        &["grow", &outside, "even"],
        &["grow", &outside, "all", "--queue-pattern", "^bills"],
        &["delete_member", "orders", &outside],
    ] {
        node.ctl(words);
    }
    for (words, advice) in [
        (&["add_member", "orders", &outside][..], "raise cluster.replicas"),
        (&["grow", &outside, "all"], "raise cluster.replicas"),
        (&["grow", &outside, "odd"], "expected the strategy all or even"),
        (&["delete_member", "orders", &inside], "forget_cluster_node"),
        (&["shrink", &inside], "forget_cluster_node"),
        (&["shrink", "rabbit@other"], "is not in the cluster"),
    ] {
        let refused = node.ctl_refused(words);
        assert!(refused.contains(advice), "{words:?}: {refused}");
    }
}

#[test]
fn raft_counters_outlast_queues_and_virtual_hosts() {
    const COUNTERS: [&str; 4] = ["term_total", "commit_index", "last_written_index", "snapshot_index"];
    let cluster = Cluster::start();
    let mut peer = cluster.nodes[0].peer();
    peer.declare(1, &quorum("orders"));
    (0..3).for_each(|_| store(&mut peer, ("", "orders"), "order", persistent()));
    peer.get(1, "orders", true).unwrap();
    let leader = &cluster.nodes[cluster.leader(&[0, 1, 2])];
    eventually(|| (raft_metric(leader, "commit_index") == 4).then_some(()));
    let read =
        || Vec::from_iter(cluster.nodes.iter().flat_map(|node| COUNTERS.map(|name| raft_metric(node, name))));
    let before = read();
    cluster.nodes[0].ctl(&["delete_vhost", "/"]);
    let after = read();
    assert!(before.iter().zip(&after).all(|(before, after)| before <= after), "{before:?} {after:?}");
}
