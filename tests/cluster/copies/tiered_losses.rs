//! Tiered messages outlive the loss of their replicas, and of their whole cluster.

use posthouse_testkit::Broker;

use crate::cluster::faults::healing::lose;
use crate::cluster::replication::sizes::await_replicas;
use crate::cluster::{Cluster, name};
use crate::durability::tiered::{Tier, await_local, declare, expect, keep};
use crate::management::eventually;
use crate::protection::attaching::{ATTACH, messages, publish};
use crate::protection::tiering::{self, await_reason, await_sweep, hasty};
use crate::protection::{Vault, alone};

#[test]
fn restore_attaches_what_a_lost_cluster_has_tiered_since_its_backup() {
    let (tier, vault) = (Tier::new(), Vault::new());
    let mut cluster = Cluster::start_nodes(3, |_, options| tier.of(options));
    declare(&cluster.nodes[0]);
    keep(&cluster.nodes[0], 600_000);
    publish(&cluster.nodes[0], 0..1200);
    await_local(&cluster.nodes[0], "orders", 600_000);
    cluster.move_on("orders");
    cluster.nodes[1].ctl(&["backup", &vault.target()]);
    publish(&cluster.nodes[0], 1200..2400);
    keep(&cluster.nodes[0], 0);
    let tiered = await_local(&cluster.nodes[0], "orders", 0);
    cluster.nodes.iter_mut().for_each(Broker::kill);

    let mut copy = vault.restored(tier.of(alone()), &[ATTACH]);
    assert_eq!((messages(&copy), await_local(&copy, "orders", 0)), (2400, tiered));
    publish(&copy, 2400..2401);
    copy.kill();
    copy.start_again();
    // A reader gets at most 2,000 messages without acknowledging.
    expect(&copy, 0..1500);
    expect(&copy, 1500..2401);
    copy.stop();
    copy.check();
}

/// Gives `orders` one replica, with so many local bytes.
fn keep_on_one(node: &Broker, bytes: u64) {
    let policy = format!(r#"{{"target-group-size": 1, "local-max-bytes": {bytes}}}"#);
    node.ctl(&["set_policy", "tier", "orders", &policy, "--apply-to", "streams"]);
}

/// Returns a cluster in which only the returned node has `orders`, with three tiered messages.
fn with_one_replica(tier: &Tier) -> (Cluster, usize) {
    let cluster = Cluster::start_nodes(3, |_, options| hasty(tier.of(options.http())));
    keep_on_one(&cluster.nodes[0], 0);
    declare(&cluster.nodes[0]);
    let home = await_replicas(&cluster.nodes[0], "orders", 1).remove(0);
    for number in 0..3 {
        tiering::publish(&cluster.nodes[0], number);
        await_local(&cluster.nodes[0], "orders", 0);
    }
    await_sweep(&tier.objects());
    (cluster, (0..3).position(|node| name(node) == home).unwrap())
}

/// Checks that the three objects outlast the sweeps, and returns their hold.
fn await_orphans(tier: &Tier, node: &Broker) -> String {
    await_sweep(&tier.objects());
    assert_eq!(tier.objects().len(), 3);
    let holds = node.ctl(&["list_tiering_holds", "name", "objects"]);
    let hold = holds.lines().find(|row| row.starts_with("orphans-")).unwrap().strip_suffix("\t3").unwrap();
    await_reason(node, hold);
    hold.to_owned()
}

#[test]
fn objects_that_a_forced_start_orphans_are_held_and_can_be_restored() {
    let (tier, empty, refilled) = (Tier::new(), Vault::new(), Vault::new());
    let (mut cluster, home) = with_one_replica(&tier);
    cluster.nodes.iter_mut().for_each(Broker::kill);
    let survivor = &mut cluster.nodes[(home + 1) % 3];
    survivor.ctl(&["force_standalone_boot"]);
    survivor.start_again();
    let hold = await_orphans(&tier, survivor);
    let lost = survivor.ctl(&["release_tiering_hold", &hold, "--dry-run"]);
    assert!(lost.starts_with("3\ttiered objects\tstream 'orders' in vhost '/', offsets 0 to 2"), "{lost}");
    survivor.ctl(&["backup", &empty.target()]);

    // The orphans neither replace nor continue the messages that have taken their offsets.
    keep_on_one(survivor, 1 << 30);
    tiering::publish(survivor, 100);
    for is_tiered in [false, true] {
        if is_tiered {
            keep_on_one(survivor, 0);
            await_local(survivor, "orders", 0);
        }
        survivor.ctl(&["backup", &refilled.target()]);
        assert_eq!(messages(&refilled.restored(tier.of(alone()), &[ATTACH])), 1);
    }
    expect(&empty.restored(tier.of(alone()), &[ATTACH]), 0..3);
}

#[test]
fn objects_of_a_forgotten_replica_stay_until_their_hold_is_released() {
    let tier = Tier::new();
    let (mut cluster, home) = with_one_replica(&tier);
    let others = Vec::from_iter((0..3).filter(|node| *node != home));
    lose(&mut cluster, &[home], &others);
    let node = &cluster.nodes[others[0]];
    node.ctl(&["forget_cluster_node", &name(home)]);
    node.ctl(&["release_tiering_hold", &await_orphans(&tier, node)]);
    eventually(|| tier.objects().is_empty().then_some(()));
}

#[test]
fn retention_and_deletion_leave_no_orphans() {
    let tier = Tier::new();
    let (cluster, _) = with_one_replica(&tier);
    let node = &cluster.nodes[0];
    node.ctl(&["set_policy", "tier", "orders", r#"{"max-length-bytes": 100000}"#]);
    eventually(|| (tier.objects().len() == 1).then_some(()));
    node.ctl(&["delete_queue", "orders"]);
    eventually(|| tier.objects().is_empty().then_some(()));
}
