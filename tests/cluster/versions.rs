//! Clusters in which a node speaks an earlier protocol version.

use posthouse_testkit::{Options, Queue};

use super::Cluster;
use super::replicated::{await_confirm, publish, quorum};
use super::schedules::{now_ms, schedule};
use crate::management::eventually;

const PROTOCOL_MAX: &str = "POSTHOUSE_PROTOCOL_MAX";
/// The last version without conversions and replicated schedules.
const EARLIER: &str = "4";

#[test]
fn new_features_wait_for_the_last_upgrade_and_then_lock_out_earlier_versions() {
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

    let convert = ["convert_queue", "classic", "--to", "quorum"];
    let refusal = cluster.nodes[0].ctl_refused(&convert);
    assert!(refusal.contains("rabbit-3@test runs an older version"), "{refusal}");
    let scheduled = |cluster: &Cluster| {
        [0, 1].map(|node| cluster.nodes[node].ctl(&["list_scheduled", "id"]).lines().count())
    };
    let tomorrow_ms = now_ms() + 86_400_000;
    schedule(&mut peer, "orders", tomorrow_ms, "stays on its node");
    await_confirm(&mut peer, 2);
    assert_eq!(scheduled(&cluster), [1, 0]);

    cluster.nodes[2].stop();
    let upgraded = cluster.options[2].clone().set(PROTOCOL_MAX, u16::MAX);
    cluster.nodes[2].start_again_with(upgraded);
    cluster.nodes[0].ctl(&["await_online_nodes", "3"]);
    cluster.nodes[0].ctl(&convert);
    schedule(&mut peer, "orders", tomorrow_ms, "is replicated");
    await_confirm(&mut peer, 3);
    assert_eq!(scheduled(&cluster), [2, 1]);

    let directory = tempfile::tempdir().unwrap();
    let old = cluster.start_stranger(directory.path(), &[(PROTOCOL_MAX, EARLIER)]);
    for process in [&old, &*cluster.nodes[0].process()] {
        eventually(|| process.stderr().contains("too many versions apart").then_some(()));
    }
}
