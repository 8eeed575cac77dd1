//! Health checks when cluster nodes are down.

use posthouse_testkit::{Broker, HttpClient};

use super::Cluster;
use super::replicated::quorum;
use crate::management::eventually;

const ELECTED: &str = "quorum-queues-without-elected-leaders/all-vhosts";

fn check(node: &Broker, check: &str) -> u16 {
    node.http().ask("GET", &format!("health/checks/{check}")).0
}

#[track_caller]
fn await_status(node: &Broker, name: &str, status: u16) {
    eventually(|| (check(node, name) == status).then_some(()));
}

/// Returns the sum of the Raft terms.
fn terms(node: &Broker) -> u64 {
    let (_, metrics) = HttpClient::stranger(node.metrics_address()).text("metrics");
    let terms = metrics.lines().find_map(|line| line.strip_prefix("rabbitmq_raft_term_total "));
    terms.unwrap().parse().unwrap()
}

#[test]
fn health_checks_report_lost_and_endangered_quorum() {
    let mut cluster = Cluster::start();
    cluster.nodes[0].peer().declare(1, &quorum("orders"));
    cluster.all_print(&[0, 1, 2], &["list_queues"], "orders");
    // Read first: the node that is killed may lose its leadership before.
    let before: Vec<u64> = cluster.nodes.iter().map(terms).collect();
    let leader = eventually(|| {
        let queue = cluster.nodes[0].http().get("queues/%2F/orders");
        ["rabbit-1@test", "rabbit-2@test", "rabbit-3@test"].iter().position(|node| queue["node"] == *node)
    });
    let (other, last) = ((leader + 1) % 3, (leader + 2) % 3);
    for name in [ELECTED, "node-is-quorum-critical", "reached-target-cluster-size", "alarms"] {
        await_status(&cluster.nodes[last], name, 200);
    }
    cluster.nodes[last].ctl(&["check_if_node_is_quorum_critical"]);

    cluster.nodes[leader].kill();
    await_status(&cluster.nodes[last], "node-is-quorum-critical", 503);
    await_status(&cluster.nodes[last], "reached-target-cluster-size", 503);
    eventually(|| (terms(&cluster.nodes[last]) > before[last]).then_some(()));
    await_status(&cluster.nodes[last], ELECTED, 200);
    let refusal = cluster.nodes[last].ctl_refused(&["check_if_node_is_quorum_critical"]);
    assert!(refusal.contains("no majority for 1 of the quorum queues"), "{refusal}");

    cluster.nodes[other].kill();
    await_status(&cluster.nodes[last], ELECTED, 503);
    let (_, answer) = cluster.nodes[last].http().ask("GET", &format!("health/checks/{ELECTED}/pattern/ord"));
    assert_eq!(answer["queues"][0]["name"], "orders", "{answer}");
    await_status(&cluster.nodes[last], &format!("{ELECTED}/pattern/bills"), 200);
}
