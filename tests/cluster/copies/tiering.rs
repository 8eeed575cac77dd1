//! The nodes of a cluster share one store for tiered streams.

use crate::cluster::{Cluster, name};
use crate::durability::tiered::{Tier, await_local, expect};
use crate::management::eventually;
use crate::protection::tiering::{add_object, await_reason, await_sweep, hasty, publish};
use crate::protection::{Vault, alone, run};

#[test]
#[ignore = "long: it restarts nodes with different stores"]
fn uploads_wait_for_a_node_that_could_not_read_them_and_deletions_for_one_that_is_down() {
    let (tier, other, vault) = (Tier::new(), Tier::new(), Vault::new());
    vault.add_key();
    let mut cluster = Cluster::start_nodes(3, |_, options| hasty(tier.of(options.http())));
    add_object(&cluster.nodes[0], 0);
    cluster.nodes[1].ctl(&["backup", &vault.target()]);
    let (right, first) = (cluster.options[2].clone(), tier.objects());
    for (options, reason) in [
        (right.clone().set("POSTHOUSE__TIERING__TO", "none"), "lacks the setting tiering.to"),
        (other.of(right.clone()), "not the store that the streams have used"),
        (vault.encrypting(right), "no encryption key that all nodes have"),
    ] {
        cluster.nodes[2].stop();
        await_reason(&cluster.nodes[0], &format!("{} does not answer", name(2)));
        cluster.nodes[2].start_again_with(options);
        await_reason(&cluster.nodes[0], reason);
    }
    let problems = || cluster.nodes[0].ctl(&["tiering_status", "problem"]);
    eventually(|| (problems().matches("no encryption key").count() == 3).then_some(()));
    publish(&cluster.nodes[0], 1);
    for node in [0, 1] {
        cluster.nodes[node].stop();
        assert_eq!(tier.objects(), first);
        cluster.nodes[node].start_again_with(vault.encrypting(cluster.options[node].clone()));
    }
    await_local(&cluster.nodes[0], "orders", 0);
    await_sweep(&first);
    cluster.nodes.iter().for_each(|node| expect(node, 0..2));
    cluster.nodes[0].ctl(&["delete_queue", "orders"]);
    eventually(|| (tier.objects() == first).then_some(()));
    run(&["backup", "verify", &vault.target()]).unwrap();
    expect(&vault.restored(tier.of(alone()), &[]), 0..1);
}
