//! Clients consume on one node from queues of another.

use posthouse_testkit::calls::{Consume, persistent};
use posthouse_testkit::{FieldValue, Method, Peer, Properties, Publish, Queue, expect_method, table, text};
use rustix::process::Signal;

use crate::cluster::Cluster;

fn publish(peer: &mut Peer, body: &str) {
    let publish = Publish { body: body.as_bytes(), properties: persistent(), ..Publish::to("", "orders") };
    peer.publish_with(1, &publish);
}

/// A cluster whose first node has the queue, with a client on it.
fn cluster_with_queue() -> (Cluster, Peer) {
    let cluster = Cluster::start();
    let mut home = cluster.nodes[0].peer();
    home.declare(1, &Queue::durable("orders"));
    cluster.all_print(&[1, 2], &["list_queues"], "orders");
    (cluster, home)
}

#[test]
fn remote_consumer_behaves_like_a_local_one() {
    let (mut cluster, mut home) = cluster_with_queue();
    for body in ["a", "b", "c"] {
        publish(&mut home, body);
    }
    let mut other = cluster.nodes[1].peer();
    other.prefetch(1, 2, false);
    other.consume(1, &Consume::from("orders"));
    let (first, second) = (other.message(1), other.message(1));
    assert_eq!((first.text(), second.text()), ("a".to_owned(), "b".to_owned()));
    home.await_counts(1, "orders", (1, 1));
    other.ack(1, first.tag);
    let third = other.message(1);
    assert_eq!((third.text(), third.redelivered), ("c".to_owned(), false));
    other.send(1, &Method::BasicReject { delivery_tag: second.tag, requeue: true });
    let again = other.message(1);
    assert_eq!((again.text(), again.redelivered), ("b".to_owned(), true));
    other.ack(1, again.tag);
    // Acknowledgements that have not left a node die with it.
    cluster.all_print(&[0], &["list_queues", "name", "messages_unacknowledged"], "orders\t1");

    // Messages held by a dead node's clients are requeued.
    cluster.nodes[1].kill();
    home.await_counts(1, "orders", (1, 0));
    let mut other = cluster.nodes[2].peer();
    other.consume(1, &Consume::no_ack("orders"));
    let left = other.message(1);
    assert_eq!((left.text(), left.redelivered), ("c".to_owned(), true));
    home.await_counts(1, "orders", (0, 1));
    home.delete(1, "orders");
    expect_method!(other, 1, Method::BasicCancel { .. });
}

#[test]
fn consumer_resumes_after_the_queues_node_restarts() {
    let (mut cluster, mut home) = cluster_with_queue();
    let mut other = cluster.nodes[1].peer();
    other.consume(1, &Consume::from("orders"));
    publish(&mut home, "before");
    let before = other.message(1);
    home.await_counts(1, "orders", (0, 1));
    home.close();
    cluster.nodes[0].restart();
    let mut home = cluster.nodes[0].peer();
    home.await_counts(1, "orders", (0, 1));
    // The client still has the first message, and can acknowledge it.
    publish(&mut home, "after");
    let after = other.message(1);
    assert_eq!((before.text(), after.text()), ("before".to_owned(), "after".to_owned()));
    other.ack(1, before.tag);
    other.ack(1, after.tag);
    cluster.all_print(&[0], &["list_queues", "name", "messages"], "orders\t0");
    other.close();
    home.await_counts(1, "orders", (0, 0));
}

#[test]
fn deaths_are_counted_in_a_retry_loop_over_two_nodes() {
    let cluster = Cluster::start();
    let dead_letters = |to| [("x-dead-letter-exchange", text("")), ("x-dead-letter-routing-key", text(to))];
    let (mut worker, mut other) = (cluster.nodes[0].peer(), cluster.nodes[1].peer());
    worker.declare(1, &Queue { arguments: table(dead_letters("waiting")), ..Queue::durable("work") });
    let [exchange, key] = dead_letters("work");
    let arguments = table([exchange, key, ("x-message-ttl", FieldValue::I32(1))]);
    other.declare(1, &Queue { arguments, ..Queue::durable("waiting") });
    let properties = Properties { user_id: Some("guest".into()), ..persistent() };
    other.publish_with(1, &Publish { properties, ..Publish::to("", "work") });
    worker.consume(1, &Consume::from("work"));
    for failures in 0..4 {
        let message = worker.message(1);
        let headers = message.properties().headers.unwrap_or_default();
        let counts: Vec<_> = match headers.get("x-death") {
            Some(FieldValue::Array(deaths)) => deaths.iter().map(count_of).collect(),
            _ => vec![0, 0],
        };
        assert_eq!(counts, [failures, failures]);
        worker.send(1, &Method::BasicReject { delivery_tag: message.tag, requeue: false });
    }
}

fn count_of(death: &FieldValue) -> i64 {
    let FieldValue::Table(death) = death else { panic!("{death:?}") };
    death.get("count").and_then(FieldValue::as_int).unwrap()
}

#[test]
fn queue_that_two_nodes_declare_at_once_is_one_queue() {
    let mut cluster = Cluster::start();
    for queue in [Queue::durable("durable"), Queue::named("transient")] {
        let (name, mut peers) = (queue.queue, [0, 1].map(|node| cluster.nodes[node].peer()));
        // Both wake up with a declaration to read, and a commit takes longer than that.
        (0..2).for_each(|node| cluster.nodes[node].process().signal(Signal::STOP));
        for (node, peer) in peers.iter_mut().enumerate() {
            peer.send(1, &queue.method());
            peer.publish(1, "", name, &format!("early {node}"));
        }
        (0..2).for_each(|node| cluster.nodes[node].process().signal(Signal::CONT));
        peers.iter_mut().for_each(|peer| _ = peer.method(1));
        let mut publisher = cluster.nodes[2].peer();
        publisher.await_counts(1, name, (2, 0));
        let mut early = publisher.drain(1, name);
        early.sort();
        assert_eq!(early, ["early 0", "early 1"]);
        for peer in &mut peers {
            let tag = peer.consume(1, &Consume::no_ack(name));
            publisher.publish(1, "", name, "late");
            assert_eq!(peer.message(1).text(), "late");
            peer.cancel(1, &tag);
            publisher.await_counts(1, name, (0, 0));
        }
    }
}
