//! Idle workers get equal parts of a batch, in a cluster as on one broker.

use std::slice::from_ref;

use posthouse_mqtt::packet::{Qos, Version};
use posthouse_testkit::amqp10::source;
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{
    Amqp10Peer, Broker, Consume, Method, MqttPeer, Options, Peer, Queue, StompPeer, table, text,
};

use crate::cluster::replication::replicated::quorum;
use crate::cluster::{Cluster, publish};

const WORKERS: usize = 6;
const PREFETCH: u16 = 250;

/// Waits for a worker's next job. Workers acknowledge nothing, so one that got too much leaves another one waiting.
type Worker = Box<dyn FnMut()>;

fn amqp_worker(node: &Broker, consume: &Consume<'_>) -> Worker {
    let mut peer = node.peer();
    peer.prefetch(1, PREFETCH, false);
    peer.consume(1, consume);
    peer.counts(1, consume.queue);
    Box::new(move || _ = peer.message(1))
}

fn stomp_worker(node: &Broker, queue: &str) -> Worker {
    let mut peer = StompPeer::guest(node.stomp_address());
    peer.call(
        &format!("SUBSCRIBE id:s destination:/amq/queue/{queue} ack:client prefetch-count:{PREFETCH}"),
        "",
    );
    Box::new(move || _ = peer.message())
}

fn amqp10_worker(node: &Broker, queue: &str) -> Worker {
    let mut peer = Amqp10Peer::guest(node.address());
    let link = peer.receiver("jobs", source(queue)).unwrap();
    peer.grant(link, PREFETCH.into(), false);
    // The queue has the credit once it has answered a later request.
    let other = peer.receiver("other", source(queue)).unwrap();
    peer.detach(other, true);
    Box::new(move || _ = peer.receive(link).unwrap())
}

fn mqtt_worker(node: &Broker, number: usize) -> Worker {
    let (mut peer, _) =
        MqttPeer::open(node.mqtt_address(), &connect(&format!("w{number}"), Version::V5, true));
    peer.subscribe("$share/workers/jobs", Qos::AtLeastOnce);
    Box::new(move || _ = peer.message())
}

/// Commits one transaction for each of `parts`, and expects that many jobs at every worker.
fn expect_equal_parts(
    publisher: &mut Peer,
    exchange: &str,
    key: &str,
    workers: &mut [Worker],
    parts: &[usize],
) {
    for &part in parts {
        (0..part * workers.len()).for_each(|_| publish(publisher, exchange, key, "job"));
        publisher.call(1, &Method::TxCommit {});
        for next_job in &mut *workers {
            (0..part).for_each(|_| next_job());
        }
    }
}

fn check_fair_dispatch(nodes: &[Broker]) {
    let node = |worker: usize| &nodes[worker % nodes.len()];
    let mut publisher = nodes[0].peer();
    publisher.call(1, &Method::TxSelect {});
    for queue in [Queue::durable("classic"), quorum("quorum")] {
        let (name, ..) = publisher.declare(1, &queue);
        let mut workers = Vec::from_iter((0..WORKERS).map(|worker| match worker / 2 {
            0 => amqp10_worker(node(worker), &name),
            1 => stomp_worker(node(worker), &name),
            _ => amqp_worker(node(worker), &Consume::from(&name)),
        }));
        expect_equal_parts(&mut publisher, "", &name, &mut workers, &[10, 10, 1, 10, 100, 10]);
    }

    let mut subscribers = Vec::from_iter((0..WORKERS).map(|worker| mqtt_worker(node(worker), worker)));
    publisher.declare(1, &Queue::durable("selected"));
    let selecting =
        Consume { arguments: table([("x-selector", text("colour IS NULL"))]), ..Consume::from("selected") };
    let mut workers = Vec::from_iter((0..WORKERS).map(|worker| amqp_worker(node(worker), &selecting)));
    expect_equal_parts(&mut publisher, "", "selected", &mut workers, &[10, 1, 10]);
    expect_equal_parts(&mut publisher, "amq.topic", "jobs", &mut subscribers, &[3, 3]);
}

#[test]
fn idle_workers_of_one_broker_get_equal_parts_of_a_transaction() {
    check_fair_dispatch(from_ref(&Broker::start(
        Options::log().stomp().standalone("the next test has a cluster"),
    )));
}

#[test]
fn idle_workers_on_all_nodes_get_equal_parts_of_a_transaction() {
    check_fair_dispatch(&Cluster::start_with(Options::stomp).nodes);
}

#[test]
fn workers_that_do_not_read_leave_their_parts_to_the_others() {
    const JOBS: usize = 900;
    let cluster = Cluster::start();
    let mut publisher = cluster.nodes[0].peer();
    publisher.declare(1, &Queue::durable("jobs"));
    let _stalled = [0, 1].map(|node| cluster.consumer_on(node, 0, &Consume::from("jobs")));
    let mut worker = cluster.consumer_on(2, 0, &Consume::no_ack("jobs"));
    let body = "x".repeat(64 << 10);
    (0..JOBS).for_each(|_| publish(&mut publisher, "", "jobs", &body));
    // The sockets of the other two hold far less than their thirds.
    (0..JOBS / 2).for_each(|_| _ = worker.message(1));
}
