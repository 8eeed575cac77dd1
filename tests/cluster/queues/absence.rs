//! The lifetimes of queues whose nodes, or whose consumers' nodes, are dead or out of reach.

use posthouse_mqtt::packet::{Packet, Qos, Version};
use posthouse_testkit::calls::persistent;
use posthouse_testkit::{
    Consume, Exchange, FieldValue, Method, Peer, Queue, TimeLimit, repeat_if_slow, table,
};
use rustix::process::Signal;

use crate::cluster::Cluster;
use crate::cluster::membership::first_member::store;
use crate::management::eventually;
use crate::mqtt::{client, expect};

fn auto_delete(queue: Queue<'_>) -> Queue<'_> {
    Queue { auto_delete: true, ..queue }
}

fn expiring(queue: Queue<'_>, ms: i32) -> Queue<'_> {
    Queue { arguments: table([("x-expires", FieldValue::I32(ms))]), ..queue }
}

#[track_caller]
fn expect_cancel(peer: &mut Peer) {
    let method = peer.method(1);
    assert!(matches!(method.get(), Method::BasicCancel { .. }), "{method:?}");
}

#[test]
fn declarations_wait_for_a_restarting_node_to_delete_its_transient_queues() {
    let mut cluster = Cluster::start();
    let [mut home, mut next, mut subscriber] = [2, 1, 1].map(|node| cluster.nodes[node].peer());
    let news = Exchange { auto_delete: true, ..Exchange::named("news", "fanout") };
    home.declare_exchange(1, &news);
    home.declare(1, &Queue::exclusive("mine"));
    home.bind(1, "mine", "news", "");
    cluster.nodes[2].kill();
    let slow = cluster.options[2].clone().set("FAILPOINTS", "rejoin.caught_up=sleep(2000)");
    let starting = cluster.nodes[2].attempt_start(&slow);
    eventually(|| starting.has_reached("rejoin.caught_up").then_some(()));

    subscriber.send(1, &news.method());
    next.declare(1, &Queue::exclusive("mine"));
    subscriber.method(1);
    next.bind(1, "mine", "news", "");
    store(&mut subscriber, ("news", ""), "new", persistent());
    next.await_counts(1, "mine", (1, 0));
}

#[test]
fn names_of_a_dead_nodes_transient_queues_become_free() {
    let mut cluster = Cluster::start();
    let transient = [
        Queue::exclusive("exclusive"),
        Queue { durable: true, ..Queue::exclusive("durable-exclusive") },
        Queue::named("plain"),
        auto_delete(Queue::named("auto-delete")),
        expiring(Queue::named("expiring"), 600_000),
    ];
    let durable = [auto_delete(Queue::durable("kept")), expiring(Queue::durable("kept-expiring"), 600_000)];
    let [mut home, mut next, mut other] = [0, 1, 2].map(|node| cluster.nodes[node].peer());
    home.declare_exchange(1, &Exchange { auto_delete: true, ..Exchange::named("old", "fanout") });
    for queue in &transient {
        home.declare(1, queue);
        home.bind(1, queue.queue, "old", "");
        home.bind(1, queue.queue, "amq.direct", "old");
    }
    let news = Exchange { auto_delete: true, ..Exchange::named("news", "fanout") };
    home.declare_exchange(1, &news);
    home.bind(1, "exclusive", "news", "");
    let mut subscriber = cluster.nodes[1].peer();
    durable.iter().for_each(|queue| _ = home.declare(1, queue));
    other.consume(1, &Consume::no_ack("auto-delete"));
    cluster.nodes[0].kill();
    cluster.all_print(&[1], &["cluster_status"], "rabbit-1@test\tfalse");

    // The first declaration of each client waits for its name.
    subscriber.send(1, &news.method());
    transient.iter().for_each(|queue| _ = next.declare(1, queue));
    subscriber.method(1);
    next.bind(1, "exclusive", "news", "");
    expect_cancel(&mut other);
    for listing in ["list_bindings", "list_exchanges"] {
        cluster.none_prints(&[1, 2], &[listing], "old");
    }
    for Queue { queue, .. } in transient.iter().chain(&durable) {
        store(&mut other, ("", queue), "new", persistent());
    }
    // The node deletes its own transient queues as it starts, and not those that have their names now.
    cluster.nodes[0].start_again();
    let mut home = cluster.nodes[0].peer();
    for Queue { queue, .. } in transient.iter().chain(&durable) {
        store(&mut home, ("", queue), "new", persistent());
        next.await_counts(1, queue, (2, 0));
    }
}

#[test]
fn node_that_was_out_of_reach_cancels_its_subscribers_and_resumes_durable_queues() {
    let mut cluster = Cluster::start();
    let news = Exchange { auto_delete: true, ..Exchange::named("news", "fanout") };
    let subscribe = |peer: &mut Peer, name| {
        peer.declare_exchange(1, &news);
        peer.declare(1, &Queue::exclusive(name));
        peer.bind(1, name, "news", "");
        peer.consume(1, &Consume::no_ack(name));
    };
    let [mut home, mut moved] = [0, 1].map(|node| cluster.nodes[node].peer());
    let [mut staying, mut leaving, mut worker, mut casual, mut quitter] =
        [(); 5].map(|()| cluster.nodes[2].peer());
    subscribe(&mut staying, "staying");
    subscribe(&mut leaving, "moving");
    let consumers = [
        (&mut worker, Queue::durable("jobs")),
        (&mut quitter, Queue::durable("left")),
        (&mut casual, Queue::named("casual")),
    ];
    for (consumer, queue) in consumers {
        let (name, ..) = home.declare(1, &auto_delete(queue));
        consumer.consume(1, &Consume::from(&name));
        home.await_counts(1, &name, (0, 1));
    }
    let mut device = client(&cluster.nodes[2], Version::V5);
    device.subscribe("weather", Qos::AtMostOnce);

    cluster.nodes[2].process().signal(Signal::STOP);
    drop((leaving, quitter));
    for name in ["staying", "moving", "casual"] {
        cluster.none_prints(&[0, 1], &["list_queues", "name"], name);
    }
    home.await_counts(1, "jobs", (0, 0));
    store(&mut home, ("", "jobs"), "job", persistent());
    subscribe(&mut moved, "moving");
    cluster.nodes[2].process().signal(Signal::CONT);

    assert_eq!(worker.message(1).text(), "job");
    expect_cancel(&mut staying);
    expect_cancel(&mut casual);
    device.packet(|packet| assert!(matches!(packet, Packet::Disconnect(_)), "{packet:?}"));
    subscribe(&mut staying, "staying");
    store(&mut casual, ("news", ""), "rain", persistent());
    assert_eq!([staying.message(1).text(), moved.message(1).text()], ["rain"; 2]);
    let mut device = client(&cluster.nodes[2], Version::V5);
    device.subscribe("weather", Qos::AtMostOnce);
    home.publish(1, "amq.topic", "weather", "sun");
    expect(&mut device, "weather", "sun");
    drop(worker);
    for name in ["jobs", "left"] {
        cluster.none_prints(&[0, 1, 2], &["list_queues", "name"], name);
    }
}

#[test]
fn queue_expires_neither_while_other_nodes_use_it_nor_while_they_cannot() {
    repeat_if_slow(3_000, use_and_abandon_queues);
}

fn use_and_abandon_queues(round: &mut TimeLimit) {
    // Two uses of a queue are at most two rounds apart.
    let expires_ms = 2 * round.ms;
    let mut cluster = Cluster::start();
    let queue = |name| expiring(Queue::durable(name), expires_ms);
    let used = ["declared", "looked-up", "got", "consumed"];
    let [mut home, mut other] = [0, 1].map(|node| cluster.nodes[node].peer());
    round.start();
    used.into_iter().for_each(|name| _ = home.declare(1, &queue(name)));
    store(&mut home, ("", "declared"), "proof", persistent());
    other.consume(1, &Consume::no_ack("consumed"));
    home.declare(1, &queue("idle"));
    let listed = |cluster: &Cluster| cluster.nodes[0].ctl(&["list_queues", "name"]);
    eventually(|| {
        round.start();
        assert_eq!(other.declare(1, &queue("declared")).1, 1);
        other.counts(1, "looked-up");
        other.get(1, "got", true);
        (!listed(&cluster).contains("idle")).then_some(())
    });
    // A transient queue shows when the time is over.
    home.declare(1, &expiring(Queue::named("clock"), expires_ms + 1000));
    (1..3).for_each(|node| cluster.nodes[node].kill());
    round.stop();
    cluster.none_prints(&[0], &["list_queues", "name"], "clock");
    let left = listed(&cluster);
    assert!(used.iter().all(|name| left.contains(name)), "{left}");
    cluster.nodes[2].start_again();
    used[..3].iter().for_each(|name| cluster.none_prints(&[0, 2], &["list_queues", "name"], name));
    // Its consumer may only be cut off.
    assert!(listed(&cluster).contains("consumed"));
    cluster.nodes[1].start_again();
    cluster.none_prints(&[0, 2], &["list_queues", "name"], "consumed");
}

#[test]
fn queue_does_not_expire_while_the_node_of_its_consumer_is_out_of_reach() {
    let mut cluster = Cluster::start();
    let [mut home, mut other] = [0, 2].map(|node| cluster.nodes[node].peer());
    home.declare(1, &expiring(Queue::durable("orders"), 3_000));
    other.consume(1, &Consume::from("orders"));
    cluster.nodes[2].process().signal(Signal::STOP);
    // Listings do not count as a use.
    cluster.all_print(&[0], &["list_queues", "name", "consumers"], "orders\t0");
    home.declare(1, &expiring(Queue::named("clock"), 4_000));
    cluster.none_prints(&[0], &["list_queues", "name"], "clock");
    store(&mut home, ("", "orders"), "kept", persistent());
    cluster.nodes[2].process().signal(Signal::CONT);
    assert_eq!(other.message(1).body, b"kept");
}
