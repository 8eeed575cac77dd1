//! A dry run counts the same through every node, and admits what it cannot count.

use posthouse_testkit::{Consume, Queue};

use crate::cluster::{Cluster, eventually, name};
use crate::shell::dry_runs::{ctl, losses};

#[test]
fn all_nodes_count_the_same_and_a_stopped_node_is_not_taken_for_empty() {
    let mut cluster = Cluster::start();
    let nodes = &mut cluster.nodes;
    nodes[2].peer().declare_here(1, &Queue::durable("classic"));
    ctl(&nodes[0], "declare_queue quorum --type quorum");
    for queue in ["classic", "quorum"] {
        ctl(&nodes[0], &format!("publish {queue} m --count 4; publish {queue} m --header x-delay=3600000"));
        let mut peer = nodes[1].peer();
        peer.prefetch(1, 1, false);
        peer.consume(1, &Consume::from(queue));
        peer.message(1);
        let all = "3 ready messages, 1 unacknowledged messages, 1 consumers, 1 queues, 1 scheduled messages";
        for node in nodes.iter() {
            assert_eq!(losses(node, &format!("delete_queue {queue}")), all);
            assert_eq!(losses(node, &format!("purge_messages {queue}")), "3 messages");
        }
        assert_eq!(losses(&nodes[0], &format!("-n {} delete_queue {queue}", name(1))), all);
        peer.close();
    }
    eventually(|| ctl(&nodes[0], "list_connections").is_empty().then_some(()));
    let mut peer = nodes[1].peer();
    peer.declare_here(1, &Queue::exclusive("mine"));
    ctl(&nodes[0], "publish mine m");
    assert_eq!(losses(&nodes[0], "close_all_connections why"), "1 connections, 1 ready messages, 1 queues");
    assert!(losses(&nodes[1], "delete_vhost /").contains("1 connections, 2 scheduled messages"));

    nodes[2].stop();
    ctl(&nodes[1], "publish classic m --count 2");
    let lost = losses(&nodes[0], "delete_vhost /");
    assert!(lost.contains("unknown messages, 2 messages buffered on other nodes"), "{lost}");
}
