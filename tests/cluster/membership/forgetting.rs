//! The durable classic queues of a forgotten node move to another one.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use posthouse_testkit::calls::persistent;
use posthouse_testkit::{Consume, FieldValue, Peer, Properties, Queue, table};

use super::first_member::store;
use crate::cluster::{Cluster, name, publish};

impl Cluster {
    /// Starts five nodes of which any two may fail. With the default of three replicas, some group would need them.
    fn with_five_replicas() -> Self {
        Self::start_nodes(5, |_, options| options.set("POSTHOUSE__CLUSTER__REPLICAS", "all"))
    }

    /// Kills a node, and waits until these have noticed that.
    fn lose(&mut self, node: usize, others: &[usize]) {
        self.nodes[node].kill();
        self.all_print(others, &["cluster_status"], &format!("{}\tfalse", name(node)));
    }
}

fn with_argument<'a>(queue: &'a str, name: &str, value: i32) -> Queue<'a> {
    Queue { arguments: table([(name, FieldValue::I32(value))]), ..Queue::durable(queue) }
}

#[test]
fn queues_move_with_bindings_settings_consumers_and_buffered_messages() {
    let mut cluster = Cluster::start();
    let mut home = cluster.nodes[2].peer();
    let queues = [
        Queue::durable("orders"),
        Queue::durable("consumed"),
        with_argument("short", "x-max-length", 3),
        with_argument("stale", "x-message-ttl", 1),
        Queue::named("transient"),
    ];
    for queue in &queues {
        home.declare(1, queue);
        home.bind(1, queue.queue, "amq.fanout", "");
    }
    home.declare(1, &with_argument("ranked", "x-max-priority", 5));
    let mut consumers = [0, 1].map(|node| cluster.nodes[node].peer());
    for consumer in &mut consumers {
        consumer.prefetch(1, 1, false);
        consumer.consume(1, &Consume::from("consumed"));
    }
    cluster.lose(2, &[0, 1]);
    let mut peers = [0, 1].map(|node| cluster.nodes[node].peer());
    let bodies = |node: usize| (0..250).map(move |number| format!("{node}.{number}"));
    for (node, peer) in peers.iter_mut().enumerate() {
        peer.select_confirms(1);
        bodies(node).for_each(|body| publish(peer, "amq.fanout", "", &body));
        peer.confirmed(1, 250);
        for priority in [1, 4] {
            store(
                peer,
                ("", "ranked"),
                &priority.to_string(),
                Properties { priority: Some(priority), ..persistent() },
            );
        }
    }
    cluster.nodes[0].ctl(&["forget_cluster_node", &name(2)]);

    for peer in &mut peers {
        assert_eq!(["orders", "short", "stale"].map(|queue| peer.counts(1, queue).0), [500, 3, 0]);
    }
    assert_eq!(peers[0].drain(1, "ranked"), ["4", "4", "1", "1"]);
    consumers.iter_mut().for_each(|consumer| _ = consumer.message(1));
    cluster.none_prints(&[0, 1], &["list_queues"], "transient");
    peers.iter_mut().for_each(|peer| store(peer, ("amq.fanout", ""), "later", persistent()));
    for node in &mut cluster.nodes[..2] {
        node.kill();
        node.start_again();
    }
    cluster.nodes[1].ctl(&["convert_queue", "orders", "--to", "quorum"]);
    let mut orders = cluster.nodes[0].peer().drain(1, "orders");
    assert_eq!(orders.split_off(500), ["later"; 2]);
    orders.sort_by_key(|body| body.starts_with('1'));
    assert_eq!(orders, Vec::from_iter(bodies(0).chain(bodies(1))));
}

#[test]
fn publishers_keep_their_order_while_their_queue_moves() {
    let mut cluster = Cluster::start();
    cluster.nodes[2].peer().declare(1, &Queue::durable("orders"));
    let peers = [0, 1].map(|node| cluster.nodes[node].peer());
    let is_moved = AtomicBool::new(false);
    let sent = std::thread::scope(|scope| {
        let send = |node: usize, mut peer: Peer| {
            peer.select_confirms(1);
            let mut count = 0;
            while !is_moved.load(Ordering::Relaxed) {
                publish(&mut peer, "", "orders", &format!("{node} {count}"));
                count += 1;
                std::thread::sleep(Duration::from_millis(5));
            }
            peer.confirmed(1, count);
            count
        };
        // They begin while the node is not known to be down, so that their first messages wait for it.
        cluster.lose(2, &[0]);
        let threads = [0, 1].into_iter().zip(peers).map(|(node, peer)| scope.spawn(move || send(node, peer)));
        let threads: Vec<_> = threads.collect();
        cluster.nodes[0].ctl(&["forget_cluster_node", &name(2)]);
        is_moved.store(true, Ordering::Relaxed);
        threads.into_iter().map(|thread| thread.join().unwrap()).collect::<Vec<_>>()
    });
    let mut peer = cluster.nodes[0].peer();
    peer.await_counts(1, "orders", (sent.iter().sum::<u64>() as u32, 0));
    let mut arrived = peer.drain(1, "orders");
    arrived.sort_by_key(|body| body.starts_with('1'));
    let bodies = |node: usize| (0..sent[node]).map(move |number| format!("{node} {number}"));
    assert_eq!(arrived, Vec::from_iter(bodies(0).chain(bodies(1))));
}

#[test]
fn moved_queue_is_not_empty_while_a_stopped_node_may_have_messages_for_it() {
    let mut cluster = Cluster::with_five_replicas();
    cluster.nodes[4].peer().declare(1, &Queue::durable("orders"));
    cluster.lose(4, &[0, 3]);
    store(&mut cluster.nodes[3].peer(), ("", "orders"), "buffered", persistent());
    cluster.lose(3, &[0, 1, 2]);
    cluster.nodes[0].ctl(&["forget_cluster_node", &name(4)]);
    assert!(cluster.nodes[1].ctl_refused(&["delete_queue", "orders", "--if-empty"]).contains("not empty"));
    cluster.nodes[3].start_again();
    cluster.nodes[1].peer().await_counts(1, "orders", (1, 0));
}

#[test]
fn node_that_was_offline_delivers_its_buffer_to_a_queue_that_was_replaced_twice() {
    let mut cluster = Cluster::with_five_replicas();
    cluster.nodes[4].peer().declare(1, &Queue::durable("orders"));
    cluster.lose(4, &[0, 1, 2, 3]);
    store(&mut cluster.nodes[3].peer(), ("", "orders"), "buffered", persistent());
    cluster.lose(3, &[0, 1, 2]);
    cluster.nodes[0].ctl(&["forget_cluster_node", &name(4)]);
    cluster.nodes[0].ctl(&["convert_queue", "orders", "--to", "quorum"]);
    cluster.nodes[3].start_again();
    let mut peer = cluster.nodes[1].peer();
    peer.await_counts(1, "orders", (1, 0));
    assert_eq!(peer.drain(1, "orders"), ["buffered"]);
}
