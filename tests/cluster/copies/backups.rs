//! Backups and encryption of three nodes.

use posthouse_testkit::{Broker, FieldValue, Options, Properties, Publish, Queue, free_address, table};

use crate::cluster::{Cluster, name, start_all};
use crate::management::eventually;
use crate::protection::contents::{self, MARKER, typed};
use crate::protection::{Vault, alone, await_key, confirming, files_with, load, run, send};

#[test]
fn backups_under_load_have_everything() {
    load::backups_have_everything(&Cluster::start().nodes);
}

#[test]
fn restored_cluster_runs_beside_the_original_and_grows_again() {
    let (cluster, vault) = (Cluster::start(), Vault::new());
    contents::fill(&cluster.nodes);
    // MQTT has added a group. This waits for its placement, which changes the definitions: most of these backups.
    cluster.nodes.iter().for_each(|node| _ = node.ctl(&["rebalance", "--data", "--dry-run"]));
    cluster.nodes[1].ctl(&["backup", &vault.target()]);
    cluster.nodes[2].ctl(&["backup", &vault.target()]);
    let written: Vec<_> = vault.list().iter().map(|row| row["written_bytes"].as_u64().unwrap()).collect();
    assert!(written[1] < written[0] / 2, "{written:?}");
    contents::check(&vault.restored(alone(), &[]));

    std::fs::write(vault.path("secret"), "a secret that all nodes have").unwrap();
    let addresses = [(); 3].map(|()| free_address());
    let options = |node: usize| {
        let options =
            Options::log().flag("--cluster", &addresses[node]).flag("--cluster-peers", addresses.join(","));
        options.flag("--cluster-secret-file", vault.path("secret")).flag("--node-name", name(node))
    };
    let (first, others) = std::thread::scope(|scope| {
        let others = scope.spawn(|| start_all(&[options(1), options(2)]));
        (vault.restored(options(0), &[]), others.join().unwrap())
    });
    // The new nodes assign ids that the original ones have used.
    for (number, node) in others.iter().enumerate() {
        (0..4)
            .for_each(|queue| _ = node.peer().declare(1, &Queue::durable(&format!("new-{number}-{queue}"))));
    }
    assert!(others[0].ctl_refused(&["backup", &vault.target()]).contains("resume_external"));
    assert_eq!(others[1].peer().drain(1, "plaintext-classic").len(), 4);
    assert_eq!(others[0].peer().drain(1, "plaintext-quorum").len(), 4);
    others[1].ctl(&["resume_external"]);
    first.ctl(&["backup", &vault.target()]);
    contents::check(&cluster.nodes[0]);
}

#[test]
fn backup_without_a_node_is_refused_or_partial_and_has_what_is_buffered_for_it() {
    let (mut cluster, vault) = (Cluster::start(), Vault::new());
    let arguments = table([("x-max-priority", FieldValue::I32(5))]);
    cluster.nodes[2].peer().declare(1, &Queue { arguments, ..Queue::durable("orders") });
    cluster.nodes[0].peer().declare(1, &typed("replicated", "quorum"));
    send(&cluster.nodes[0], "orders", ["at home"]);
    send(&cluster.nodes[0], "replicated", ["on all"]);
    cluster.nodes[2].stop();
    send(&cluster.nodes[0], "orders", ["buffered"]);
    let mut peer = confirming(&cluster.nodes[1]);
    let properties = Properties { priority: Some(4), ..posthouse_testkit::calls::persistent() };
    peer.publish_with(1, &Publish { body: b"urgent", properties, ..Publish::to("", "orders") });
    peer.confirmed(1, 1);
    let refusal = cluster.nodes[1].ctl_refused(&["backup", &vault.target()]);
    assert!(
        refusal.contains(&format!("node {}: it is stopped", name(2))) && refusal.contains("--partial"),
        "{refusal}"
    );
    cluster.nodes[1].ctl(&["backup", &vault.target(), "--partial"]);
    assert!(
        run(&["restore", &vault.target(), "--data-dir", &vault.path("copy")]).unwrap_err().contains(&name(2))
    );
    let has = |copy: Broker| ["orders", "replicated"].map(|queue| copy.peer().drain(1, queue).join(", "));
    assert_eq!(has(vault.restored(alone(), &["--partial"])), ["urgent, buffered", "on all"]);

    cluster.nodes[1].stop();
    eventually(|| {
        run(&[
            "ctl",
            "backup",
            &vault.target(),
            "--partial",
            "--data-dir",
            cluster.nodes[0].data_dir().to_str()?,
        ])
        .ok()
    });
    assert_eq!(has(vault.restored(alone(), &["--partial"])), ["buffered", "on all"]);
}

#[test]
fn nodes_are_encrypted_one_by_one_and_rotate_together() {
    let (mut cluster, vault) = (Cluster::start(), Vault::new());
    contents::fill(&cluster.nodes);
    let first = vault.add_key();
    for node in 0..3 {
        cluster.nodes[node].stop();
        // It catches up from the sealed logs of the others.
        send(&cluster.nodes[(node + 1) % 3], "plaintext-quorum", [MARKER]);
        cluster.nodes[node].start_again_with(vault.encrypting(cluster.options[node].clone()));
        cluster.nodes[node].ctl(&["await_online_nodes", "3"]);
        if node == 0 {
            let refusal = cluster.nodes[1].ctl_refused(&["backup", &vault.target()]);
            assert!(refusal.contains("is encrypted and this one is not"), "{refusal}");
        }
    }
    await_key(&cluster.nodes[0], &first);
    let second = vault.add_key();
    cluster.nodes[1].ctl(&["rotate_encryption_key"]);
    await_key(&cluster.nodes[2], &second);
    vault.drop_older_keys();
    cluster.nodes[0].ctl(&["backup", &vault.target()]);
    cluster.nodes.iter().for_each(|node| assert_eq!(files_with(node.data_dir(), MARKER), ""));
    assert_eq!(files_with(vault.target(), MARKER), "");
    cluster.nodes[1].kill();
    cluster.nodes[1].start_again();
    for broker in [&cluster.nodes[1], &vault.restored(vault.encrypting(alone()), &[])] {
        assert_eq!(broker.peer().drain(1, "plaintext-quorum").len(), 4 + 3);
    }
}
