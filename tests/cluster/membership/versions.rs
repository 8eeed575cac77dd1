//! Clusters in which a node speaks an earlier protocol version.

use posthouse_testkit::{FieldValue, Options, Queue, table, text};
use serde_json::json;

use crate::cluster::Cluster;
use crate::cluster::replication::replicated::{await_confirm, publish, quorum};
use crate::durability::transactions::{QUEUES, Relay};
use crate::management::eventually;
use crate::protection::{Vault, alone, contents};

const PROTOCOL_MAX: &str = "POSTHOUSE_PROTOCOL_MAX";
/// The version of the last release.
const EARLIER: &str = "8";

#[test]
fn node_of_the_last_release_takes_part_and_an_older_one_is_told_the_versions() {
    let earlier_last = |node, options: Options| match node {
        2 => options.set(PROTOCOL_MAX, EARLIER),
        _ => options,
    };
    let mut cluster = Cluster::start_nodes(3, earlier_last);
    let mut peer = cluster.nodes[0].peer();
    peer.declare(1, &quorum("orders"));
    peer.declare(1, &Queue::durable("classic"));
    peer.select_confirms(1);
    publish(&mut peer, "understood");
    await_confirm(&mut peer, 1);
    assert_eq!(cluster.nodes[2].peer().drain(1, "orders"), ["understood"]);

    cluster.nodes[0].ctl(&["convert_queue", "classic", "--to", "quorum"]);

    // A conversion takes over what is buffered for that node, here because its queue is full.
    let arguments = table([("x-max-length", FieldValue::I32(1)), ("x-overflow", text("reject-publish"))]);
    let mut home = cluster.nodes[2].peer();
    home.declare(1, &Queue { arguments, ..Queue::durable("short") });
    crate::cluster::publish(&mut home, "", "short", "first");
    home.await_counts(1, "short", (1, 0));
    crate::cluster::publish(&mut peer, "", "short", "buffered");
    await_confirm(&mut peer, 2);
    cluster.nodes[2].ctl(&["convert_queue", "short", "--to", "quorum"]);
    home.await_counts(1, "short", (2, 0));
    assert_eq!(home.drain(1, "short"), ["first", "buffered"]);

    let directory = tempfile::tempdir().unwrap();
    let old = cluster.start_stranger(directory.path(), &[(PROTOCOL_MAX, "7")]);
    let apart =
        "too many versions apart: the calling node speaks link protocol 7 and the called node 8 to 11";
    for process in [&old, &*cluster.nodes[0].process()] {
        eventually(|| process.stderr().contains(apart).then_some(()));
    }
}

#[test]
fn commits_and_backups_reach_a_node_that_takes_no_bytes_beside_json() {
    let cluster = Cluster::start_nodes(3, |node, it| if node == 2 { it.set(PROTOCOL_MAX, "9") } else { it });
    contents::fill(&cluster.nodes);
    for node in [0, 2] {
        let vault = Vault::new();
        cluster.nodes[node].ctl(&["backup", &vault.target()]);
        contents::check(&vault.restored(alone(), &[]));
    }
    (0..3).for_each(|node| _ = cluster.nodes[node].peer().declare(1, &Queue::durable(QUEUES[node])));
    Relay::run(&[0, 1, 2].map(|node| cluster.nodes[node].address()), 100, |_| {});
}

#[test]
fn schema_of_several_files_is_refused_until_the_last_node_is_upgraded() {
    let mut cluster =
        Cluster::start_nodes(3, |node, it| if node == 2 { it.set(PROTOCOL_MAX, "9") } else { it.http() });
    let http = cluster.nodes[0].http();
    let single = http.send("PUT", "schemas/%2F/single", &json!({"type": "json", "source": "{}"}));
    assert!(single.0 < 300, "{single:?}");
    let several = json!({"type": "json", "source": r#"{"$ref": "b.json"}"#, "files": {"b.json": "{}"}});
    let put = || http.send("PUT", "schemas/%2F/several", &several);
    assert!(put().1.to_string().contains("needs release 0.4"), "{:?}", put());
    cluster.nodes[2].stop();
    eventually(|| put().1.to_string().contains("needs release 0.4").then_some(()));
    cluster.nodes[2].start_again_with(cluster.options[2].clone().set(PROTOCOL_MAX, "10"));
    eventually(|| (put().0 < 300).then_some(()));
}
