//! A panic in a lasting thread or task of the cluster ends its node.

use crate::cluster::*;
use crate::durability::lifecycle::panics::{assert_dies_after, assert_dies_of, dooming};

#[test]
fn those_that_begin_with_a_node_end_it_and_it_rejoins() {
    let mut cluster = Cluster::start();
    cluster.nodes[2].kill();
    let threads = "definitions queues convert";
    let tasks = "peers agreement replicas leader-watch members placement conditions absences exchanges tails \
        mqtt-nodes";
    for name in threads.split(' ').chain(tasks.split(' ')) {
        assert_dies_of(name, &mut cluster.nodes[2].attempt_start(&dooming(name, &cluster.options[2])));
    }
    let with_kafka = dooming("kafka-brokers", &cluster.options[2]).kafka();
    assert_dies_of("kafka-brokers", &mut cluster.nodes[2].attempt_start(&with_kafka));
    cluster.nodes[2].start_again();
    cluster.nodes[2].ctl(&["await_online_nodes", "3"]);
}

#[test]
fn those_that_an_operator_begins_end_their_node() {
    let mut cluster = Cluster::start_nodes(3, |node, options| dooming(["", "tail", "drain"][node], &options));
    cluster.nodes[0].peer().declare(1, &Queue::durable("orders"));
    cluster.all_print(&[1], &["list_queues"], "orders");
    assert_dies_after("drain", &mut cluster.nodes[2], |node| node.ctl(&["drain"]));
    assert_dies_after("tail", &mut cluster.nodes[1], |node| node.http().stream("queues/%2F/orders/tail"));
}
