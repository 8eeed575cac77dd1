//! RabbitMQ's commands for the replicas of quorum queues.

use posthouse_testkit::Queue;

use super::Cluster;
use super::placement::{await_members, await_three_replicas, three_replicas};
use super::replicated::quorum;

fn name(node: usize) -> String {
    format!("rabbit-{}@test", node + 1)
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
