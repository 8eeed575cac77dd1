//! The warnings of limits that hold for all nodes together.

use posthouse_testkit::Queue;
use serde_json::json;

use crate::cluster::Cluster;
use crate::cluster::queues::schedules::{now_ms, schedule};
use crate::management::eventually;
use crate::management::monitoring::limits::near;

#[test]
fn limits_of_a_cluster_are_added_up_and_reported_once_through_every_node() {
    let cluster = Cluster::start();
    let nodes = &cluster.nodes;
    nodes[0].ctl(&["set_vhost_limits", r#"{"max-connections":5,"max-scheduled-messages":10}"#]);
    nodes[0].ctl(&["set_user_limits", "guest", r#"{"max-channels":4}"#]);
    let mut peers = [0, 0, 1, 1].map(|node| nodes[node].peer());
    for (peer, queue) in peers.iter_mut().zip(["a", "b", "c"]) {
        peer.declare(1, &Queue::named(queue));
        (0..3).for_each(|_| schedule(peer, queue, now_ms() + 3_600_000, ""));
    }
    let expected =
        json!([[null, "user_channels", 100], ["/", "scheduled_messages", 90], ["/", "connections", 80]]);
    for node in nodes {
        eventually(|| (near(&node.http()) == expected).then_some(()));
    }
    let listed = || nodes[2].ctl(&["list_limits", "vhost", "kind", "used"]);
    eventually(|| (listed().matches("/\tconnections\t4").count() == 3).then_some(()));
    let rows = nodes[2].http().get("limits");
    assert_eq!(rows.as_array().unwrap().iter().filter(|row| row["limit"] == 5).count(), 3);
}
