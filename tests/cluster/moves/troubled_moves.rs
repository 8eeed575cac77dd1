//! Moves of queues that meet a slow node, many values to remember, or the loss of a majority.

use posthouse_testkit::process::Signal;
use posthouse_testkit::{FieldTable, FieldValue, table};

use super::moving_queues::{await_group, consumer, publish_with};
use crate::cluster::faults::healing::{FORCE_FORGET, lose, placed_cluster};
use crate::cluster::replication::placement::await_three_replicas;
use crate::cluster::replication::replicated::{await_confirm, quorum};
use crate::cluster::{Cluster, name};
use crate::durability::transactions::{commit, publish, transactional};
use crate::management::eventually;
use crate::protection::{confirming, send};

#[test]
#[ignore = "long: it holds a node back during a move"]
fn commit_of_a_node_that_is_slow_to_switch_is_only_delayed() {
    let cluster = Cluster::start();
    cluster.nodes[0].peer().declare(1, &quorum("orders"));
    send(&cluster.nodes[0], "orders", ["job"]);
    let (_, driver) = cluster.move_up_to("queue_move.copied");
    let (driver, slow) = (&cluster.nodes[driver], &cluster.nodes[(driver + 1) % 3]);
    let mut worker = transactional(slow.address());
    let tag = eventually(|| worker.get(1, "orders", false)).tag;
    let mut rival = consumer(driver, "orders", 1, FieldTable::default());
    // Longer than a roll call waits for a silent node.
    slow.fail_at("queue_move.switching", "sleep(7000)");
    cluster.all_fail_at("queue_move.copied", "off");
    slow.await_fail_point("queue_move.switching");
    worker.ack(1, tag);
    publish(&mut worker, "orders", "result");
    commit(&mut worker);
    assert_eq!(rival.message(1).text(), "result");
}

#[test]
fn duplicates_are_known_after_a_copy_in_many_portions_and_a_crash() {
    const COUNT: u64 = 3000;
    let mut cluster =
        Cluster::start_with(|options| options.set("POSTHOUSE__CLUSTER__CATCH_UP_RATE", "128KiB"));
    let mut queue = quorum("orders");
    queue.arguments.0.extend(
        table([
            ("x-message-deduplication", FieldValue::Bool(true)),
            ("x-cache-size", FieldValue::I32(10_000)),
        ])
        .0,
    );
    cluster.nodes[0].peer().declare(1, &queue);
    let offer = |cluster: &Cluster, count: u64| {
        let mut peer = confirming(&cluster.nodes[0]);
        for value in 0..count {
            publish_with(
                &mut peer,
                "",
                0,
                table([("x-deduplication-header", FieldValue::I64(value as i64))]),
            );
        }
        await_confirm(&mut peer, count);
        u64::from(peer.counts(1, "orders").0)
    };
    assert_eq!(offer(&cluster, COUNT), COUNT);
    cluster.nodes[0].ctl(&["purge_queue", "orders"]);
    cluster.move_on("orders");
    assert_eq!(offer(&cluster, COUNT + 1), 1);
    cluster.crash_together();
    assert_eq!(offer(&cluster, COUNT + 2), 2);
}

/// Loses the majority of one of the two groups while a move is at a fail point.
fn recover_at(point: &str, loses_source: bool) {
    let (mut cluster, source, _) = placed_cluster(5);
    let mut groups = await_three_replicas(&cluster.nodes[0]).into_iter().map(|(group, replicas)| {
        (
            group as u16,
            Vec::from_iter((0..5).filter(|node| replicas.iter().any(|it| it["node"] == name(*node)))),
        )
    });
    let (group, target) = groups.find(|(_, nodes)| nodes.iter().any(|node| !source.contains(node))).unwrap();
    send(&cluster.nodes[0], "orders", ["one", "two"]);
    cluster.all_fail_at(point, "pause");
    cluster.nodes[0].ctl(&["move_queue", "orders", "--group", &group.to_string()]);
    eventually(|| cluster.nodes.iter().find(|node| node.has_reached(point)));

    let (mut lost, spared) = if loses_source { (source, target) } else { (target, source) };
    lost.sort_by_key(|node| spared.contains(node));
    lost.truncate(2);
    let left = Vec::from_iter((0..5).filter(|node| !lost.contains(node)));
    lost.iter().for_each(|&node| cluster.nodes[node].process().signal(Signal::STOP));
    lose(&mut cluster, &lost, &left);
    let node = &cluster.nodes[left[0]];
    let mut waiting = confirming(node);
    publish(&mut waiting, "orders", "meanwhile");
    node.ctl(&[FORCE_FORGET, &name(lost[0]), &name(lost[1])]);
    left.iter().for_each(|&node| cluster.nodes[node].fail_at(point, "off"));
    await_group(node, "orders", group);
    await_confirm(&mut waiting, 1);
    send(node, "orders", ["last"]);
    assert_eq!(node.peer().drain(1, "orders"), ["one", "two", "meanwhile", "last"], "at {point}");
}

#[test]
#[ignore = "long: it recovers two clusters from the loss of a majority"]
fn move_ends_after_its_source_is_recovered() {
    ["queue_move.copied", "queue_move.completed"].into_iter().for_each(|point| recover_at(point, true));
}

#[test]
#[ignore = "long: it recovers two clusters from the loss of a majority"]
fn move_ends_after_its_target_is_recovered() {
    ["queue_move.copied", "queue_move.completed"].into_iter().for_each(|point| recover_at(point, false));
}
