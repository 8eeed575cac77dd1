//! Clients and operators get the same answers on every node, whichever leads the queue.

use posthouse_testkit::calls::Consume;
use posthouse_testkit::{Broker, FieldValue, Method, Peer, Queue, table, text};
use serde_json::json;

use crate::cluster::replication::replicated::{publish, quorum};
use crate::cluster::{Cluster, eventually};

/// Runs a check for a classic and a quorum queue `orders`, on each node.
fn on_every_node(check: impl Fn(&Cluster, usize)) {
    let cluster = Cluster::start();
    let mut home = cluster.nodes[0].peer();
    for queue in [Queue::durable("orders"), quorum("orders")] {
        for node in 0..3 {
            home.declare(1, &queue);
            check(&cluster, node);
            home.delete(1, "orders");
        }
    }
}

/// Connects, and publishes these bodies.
fn fill(node: &Broker, bodies: &[&str]) -> Peer {
    let mut peer = node.peer();
    bodies.iter().for_each(|body| publish(&mut peer, body));
    peer.await_counts(1, "orders", (bodies.len() as u32, 0));
    peer
}

#[test]
fn counts_are_those_of_the_leader() {
    on_every_node(|cluster, node| {
        let mut peer = cluster.nodes[node].peer();
        peer.bind(1, "orders", "amq.direct", "key");
        for body in ["a", "b", "c"] {
            crate::cluster::publish(&mut peer, "amq.direct", "key", body);
        }
        peer.await_counts(1, "orders", (3, 0));
        // The first message stays unacknowledged, which no follower knows.
        for left in [2, 1] {
            assert_eq!(peer.get(1, "orders", false).unwrap().left, left);
        }
        let mut other = cluster.nodes[(node + 1) % 3].peer();
        other.prefetch(1, 1, false);
        let tag = other.consume(1, &Consume::from("orders"));
        assert_eq!(other.message(1).text(), "c");
        assert_eq!(peer.counts(1, "orders"), (0, 1));
        other.call(1, &Method::BasicCancel { consumer_tag: &tag, nowait: false });
        assert_eq!(other.counts(1, "orders"), (0, 0));
    });
}

#[test]
fn operators_see_and_change_the_messages_of_a_queue() {
    on_every_node(|cluster, node| {
        let node = &cluster.nodes[node];
        let mut tail = node.http().stream("queues/%2F/orders/tail?filter=body:c");
        let mut peer = fill(node, &["a", "b", "c", "d"]);
        assert_eq!(tail.data()["payload"], "c");
        assert_eq!(node.ctl(&["browse_queue", "orders", "--skip", "2", "payload"]), "c\nd\n");
        assert_eq!(node.http().get("queues/%2F/orders/messages?filter=body:b")[0]["payload"], "b");
        let get = json!({"count": 1, "ackmode": "ack_requeue_true", "encoding": "auto"});
        assert_eq!(node.http().send("POST", "queues/%2F/orders/get", &get).1[0]["message_count"], 3);
        assert_eq!(node.ctl(&["export_messages", "orders"]).lines().count(), 4);

        node.ctl(&["pause_queue", "orders"]);
        assert_eq!(peer.get(1, "orders", true), None);
        assert_eq!(node.http().send("POST", "queues/%2F/orders/resume", &json!({})).0, 204);
        assert_eq!(peer.get(1, "orders", true).unwrap().text(), "a");

        peer.declare(1, &Queue::durable("aside"));
        node.ctl(&["purge_messages", "orders", "--filter", "body:b"]);
        let (_, moved) = node.http().send("POST", "queues/%2F/orders/messages/move", &json!({"to": "aside"}));
        assert_eq!(moved["messages"], 2, "{moved}");
        peer.await_counts(1, "aside", (2, 0));
        assert_eq!(peer.drain(1, "aside"), ["c", "d"]);
        assert_eq!(peer.counts(1, "orders"), (0, 0));
    });
}

#[test]
fn operators_see_the_consumers_of_all_nodes_and_their_messages() {
    on_every_node(|cluster, node| {
        let _publisher = fill(&cluster.nodes[0], &["a", "b", "c"]);
        let consume = |(number, node): (usize, &Broker)| {
            let mut peer = node.peer();
            peer.prefetch(1, 1, false);
            peer.consume(1, &Consume { consumer_tag: &format!("on-{number}"), ..Consume::from("orders") });
            peer.message(1);
            peer
        };
        let _consumers: Vec<_> = (1..).zip(&cluster.nodes).map(consume).collect();
        let node = &cluster.nodes[node];
        // A listing is incomplete while the leader changes.
        let held = || node.ctl(&["list_unacknowledged", "orders", "payload", "consumer_tag"]);
        eventually(|| (held() == "a\ton-1\nb\ton-2\nc\ton-3\n").then_some(()));
        let shown = || node.http().get("queues/%2F/orders")["consumer_details"].as_array().cloned();
        let mut consumers = eventually(|| shown().filter(|consumers| consumers.len() == 3));
        consumers.sort_by_key(|consumer| consumer["consumer_tag"].to_string());
        for (number, consumer) in (1..).zip(consumers) {
            assert_eq!(consumer["consumer_tag"], format!("on-{number}"));
            assert_eq!(consumer["channel_details"]["node"], format!("rabbit-{number}@test"));
        }
    });
}

#[test]
fn dead_letters_keep_their_failures_and_are_found_under_the_next_leader() {
    let mut cluster = Cluster::start();
    let mut peer = cluster.nodes[0].peer();
    peer.declare(1, &quorum("orders"));
    let arguments = table([
        ("x-queue-type", text("quorum")),
        ("x-delivery-limit", FieldValue::I32(0)),
        ("x-dead-letter-exchange", text("")),
        ("x-dead-letter-routing-key", text("orders")),
    ]);
    peer.declare(1, &Queue { arguments, ..Queue::durable("work") });
    crate::cluster::publish(&mut peer, "", "work", "poison");
    peer.await_counts(1, "work", (1, 0));
    let delivery_tag = peer.get(1, "work", false).unwrap().tag;
    peer.send(1, &Method::BasicReject { delivery_tag, requeue: true });
    peer.await_counts(1, "orders", (1, 0));
    for node in &cluster.nodes {
        eventually(|| (node.http().get("dead-letters")[0]["name"] == "orders").then_some(()));
    }
    let leader = cluster.leader(&[0, 1, 2]);
    cluster.nodes[leader].kill();
    let node = &cluster.nodes[(leader + 1) % 3];
    assert_eq!(node.ctl(&["browse_queue", "orders", "payload"]), "poison\n");
    let letter = eventually(|| node.peer().get(1, "orders", true));
    assert_eq!(
        letter.properties().headers.unwrap().get("x-delivery-count").and_then(FieldValue::as_int),
        Some(1)
    );
}
