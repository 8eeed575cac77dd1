//! All replicas forget the same named publishers.

use crate::behaviour::stream_queues::many_publishers::{assert_longest_idle_are_forgotten, exceed_the_limit};
use crate::cluster::{Cluster, name};

#[test]
fn next_leader_has_forgotten_the_same_publishers() {
    for queue_type in ["quorum", "stream"] {
        let mut cluster = Cluster::start();
        exceed_the_limit(&cluster.nodes[0], queue_type);
        let listed = cluster.nodes[0].ctl(&["quorum_status", "q", "node", "state"]);
        let leader = (0..3).find(|node| listed.contains(&format!("{}\tleader", name(*node)))).expect(&listed);
        cluster.nodes[leader].kill();
        assert_longest_idle_are_forgotten(&cluster.nodes[(leader + 1) % 3]);
    }
}
