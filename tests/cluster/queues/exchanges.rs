//! Deduplication exchanges and recent-history exchanges, which have one state for all nodes.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use posthouse_mqtt::packet::{Kind, Qos, Version};
use posthouse_testkit::calls::{Consume, persistent};
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{
    Broker, Exchange, FieldValue, Method, MqttPeer, Peer, Properties, Publish, Queue, expect_method, table,
    text,
};
use rustix::process::Signal;
use serde_json::json;

use super::schedules::now_ms;
use crate::cluster::Cluster;
use crate::cluster::replication::replicated::quorum;
use crate::management::eventually;

const ALL: [usize; 3] = [0, 1, 2];
const HEADER: &str = "x-deduplication-header";

/// Declares a queue, and a deduplication exchange of the same name in front of it.
pub(in crate::cluster) fn deduplicate(node: &Broker, queue: &Queue<'_>, persistence: &str) -> Peer {
    let (mut peer, name) = (node.peer(), queue.queue);
    let arguments =
        table([("x-cache-size", FieldValue::I32(100_000)), ("x-cache-persistence", text(persistence))]);
    let exchange = Exchange::named(name, "x-message-deduplication");
    peer.declare_exchange(1, &Exchange { durable: true, arguments, ..exchange });
    peer.declare(1, queue);
    peer.bind(1, name, name, "");
    peer
}

fn declare_history(node: &Broker, name: &str) {
    let arguments = table([("x-recent-history-length", FieldValue::I32(5))]);
    let exchange = Exchange { durable: true, arguments, ..Exchange::named(name, "x-recent-history") };
    node.peer().declare_exchange(1, &exchange);
}

/// A message whose body is its value.
fn message<'a>(exchange: &'a str, value: &'a str) -> Publish<'a> {
    let properties = Properties { headers: Some(table([(HEADER, text(value))])), ..persistent() };
    Publish { properties, body: value.as_bytes(), ..Publish::to(exchange, "") }
}

fn numbers(range: Range<u64>) -> Vec<String> {
    range.map(|number| number.to_string()).collect()
}

fn confirming(node: &Broker) -> Peer {
    let mut peer = node.peer();
    peer.select_confirms(1);
    peer
}

/// Publishes these values, and waits for their confirms.
#[track_caller]
pub(in crate::cluster) fn publish(node: &Broker, exchange: &str, values: Range<u64>) {
    let (mut peer, values) = (confirming(node), numbers(values));
    values.iter().for_each(|value| peer.publish_with(1, &message(exchange, value)));
    peer.confirmed_up_to(1, values.len() as u64);
}

/// The messages that a new binding gets.
fn history(node: &Broker, exchange: &str) -> Vec<String> {
    let mut peer = node.peer();
    let queue = peer.server_named(1);
    peer.bind(1, &queue, exchange, "");
    let messages = peer.drain(1, &queue);
    peer.delete(1, &queue);
    messages
}

#[test]
fn value_passes_once_through_whichever_nodes() {
    let cluster = Cluster::start();
    for queue in [Queue::durable("classic"), quorum("quorum")] {
        let (mut peer, name) = (deduplicate(&cluster.nodes[1], &queue, "memory"), queue.queue);
        cluster.nodes.iter().for_each(|node| publish(node, name, 0..3));
        let mut publishers = ALL.map(|node| confirming(&cluster.nodes[node]));
        for number in 1..=30 {
            let value = (number + 2).to_string();
            publishers.iter_mut().for_each(|peer| peer.publish_with(1, &message(name, &value)));
            for peer in &mut publishers {
                expect_method!(peer, 1, Method::BasicAck { .. });
            }
        }
        assert_eq!(peer.drain(1, name), numbers(0..33));
        scheduled_value_passes_once(&cluster, name);
        plain_messages_do_not_overtake_compared_ones(&cluster, name);
    }
    other_ways_to_publish_share_the_window(&cluster);
    refused_value_passes_later(&cluster, Queue::durable("full classic"));
    refused_value_passes_later(&cluster, quorum("full quorum"));
}

fn scheduled_value_passes_once(cluster: &Cluster, name: &str) {
    let due = FieldValue::I64(now_ms() as i64 + 500);
    for node in &cluster.nodes {
        let mut peer = confirming(node);
        for value in ["0", "99"] {
            let mut scheduled = message(name, value);
            scheduled.properties.headers =
                Some(table([(HEADER, text(value)), ("x-deliver-at", due.clone())]));
            peer.publish_with(1, &scheduled);
        }
        peer.confirmed_up_to(1, 2);
    }
    for node in &cluster.nodes {
        eventually(|| (node.ctl(&["list_vhosts", "messages_scheduled"]).trim() == "0").then_some(()));
    }
    let mut peer = cluster.nodes[0].peer();
    peer.await_counts(1, name, (1, 0));
    cluster.nodes.iter().for_each(|node| publish(node, name, 99..100));
    assert_eq!(peer.drain(1, name), ["99"]);
}

fn plain_messages_do_not_overtake_compared_ones(cluster: &Cluster, name: &str) {
    let (mut peer, mut bytes, values) = (cluster.nodes[2].peer(), Vec::new(), numbers(100..120));
    for pair in values.chunks(2) {
        Publish { body: pair[0].as_bytes(), ..Publish::to("", name) }.write(1, 131_072, &mut bytes);
        message(name, &pair[1]).write(1, 131_072, &mut bytes);
    }
    peer.send_bytes(&bytes);
    assert_eq!(peer.drain(1, name), values);
    peer.publish_with(1, &message(name, "before hanging up"));
    drop(peer);
    cluster.nodes[0].peer().await_counts(1, name, (1, 0));
}

fn other_ways_to_publish_share_the_window(cluster: &Cluster) {
    let mut peer = deduplicate(&cluster.nodes[0], &quorum("ways"), "memory");
    for node in &cluster.nodes {
        let properties = json!({"headers": {HEADER: "http"}});
        let body = json!({
            "routing_key": "", "properties": properties, "payload": "http", "payload_encoding": "string",
        });
        assert_eq!(node.http().send("POST", "exchanges/%2F/ways/publish", &body).1["routed"], true);

        let mut committer = node.peer();
        committer.send(1, &Method::TxSelect {});
        expect_method!(committer, 1, Method::TxSelectOk {});
        (0..2).for_each(|_| committer.publish_with(1, &Publish { mandatory: true, ..message("ways", "tx") }));
        committer.send(1, &Method::TxCommit {});
        expect_method!(committer, 1, Method::TxCommitOk {});
    }
    assert_eq!(peer.drain(1, "ways"), ["http", "tx"]);
    peer.unbind(1, "ways", "ways", "");
    peer.publish_with(1, &Publish { mandatory: true, ..message("ways", "unroutable") });
    expect_method!(peer, 1, Method::BasicReturn { reply_code: 312, .. });
}

fn refused_value_passes_later(cluster: &Cluster, mut queue: Queue<'_>) {
    let limit = table([("x-max-length", FieldValue::I32(1)), ("x-overflow", text("reject-publish"))]);
    queue.arguments.0.extend(limit.0);
    let (mut peer, name) = (deduplicate(&cluster.nodes[1], &queue, "memory"), queue.queue);
    (0..3).for_each(|_| peer.publish(1, "", name, "filler"));
    peer.counts(1, name);
    let mut publishers = ALL.map(|node| confirming(&cluster.nodes[node]));
    publishers.iter_mut().for_each(|peer| (0..2).for_each(|_| peer.publish_with(1, &message(name, "1"))));
    for peer in &mut publishers {
        expect_method!(peer, 1, Method::BasicNack { .. });
        expect_method!(peer, 1, Method::BasicNack { .. });
    }
    peer.drain(1, name);
    cluster.nodes.iter().for_each(|node| publish(node, name, 1..2));
    assert_eq!(peer.drain(1, name), ["1"]);
}

#[test]
fn windows_and_histories_outlive_each_node_and_reach_a_new_one() {
    /// More than one command carries.
    const MANY: u64 = 17_000;
    let mut cluster = Cluster::start();
    for name in ["memory", "disk"] {
        deduplicate(&cluster.nodes[0], &quorum(name), name);
    }
    declare_history(&cluster.nodes[0], "history");
    publish(&cluster.nodes[0], "memory", 100..100 + MANY);
    for lost in ALL {
        let (first, other) = (2 * lost as u64, (lost + 1) % 3);
        for name in ["history", "disk", "memory"] {
            publish(&cluster.nodes[lost], name, first..first + 1);
        }
        cluster.nodes[lost].kill();
        publish(&cluster.nodes[other], "history", first + 1..first + 2);
        for name in ["memory", "disk"] {
            publish(&cluster.nodes[other], name, 0..first + 2);
        }
        cluster.nodes[lost].start_again();
        assert_eq!(history(&cluster.nodes[lost], "history"), numbers(first.saturating_sub(3)..first + 2));
    }
    cluster.nodes.push(Broker::start(cluster.options_of("rabbit-4@test", 0)));
    assert_eq!(history(&cluster.nodes[3], "history"), numbers(1..6));
    cluster.nodes.iter().for_each(|node| publish(node, "memory", 0..6));
    publish(&cluster.nodes[3], "memory", 100..100 + MANY);
    cluster.nodes[0].peer().await_counts(1, "memory", (MANY as u32 + 6, 0));

    cluster.nodes[3].ctl(&["join_cluster", "rabbit-1@test"]);
    publish(&cluster.nodes[3], "disk", 6..7);
    cluster.nodes.iter_mut().for_each(Broker::kill);
    thread::scope(|scope| {
        for node in &mut cluster.nodes[..3] {
            scope.spawn(|| node.start_again());
        }
    });
    cluster.nodes[..3].iter().for_each(|node| publish(node, "disk", 0..8));
    assert_eq!(cluster.nodes[0].peer().drain(1, "disk"), numbers(0..8));
}

#[test]
fn node_that_misses_the_replacement_of_an_exchange_forgets_its_values() {
    let mut cluster = Cluster::start();
    let mut peer = deduplicate(&cluster.nodes[1], &Queue::durable("once"), "disk");
    publish(&cluster.nodes[0], "once", 0..3);
    cluster.nodes[0].stop();
    peer.call(1, &Method::ExchangeDelete { exchange: "once", if_unused: false, nowait: false });
    deduplicate(&cluster.nodes[1], &Queue::durable("once"), "disk");
    publish(&cluster.nodes[1], "once", 0..1);
    cluster.nodes[0].start_again();
    cluster.nodes[0].restart();
    publish(&cluster.nodes[0], "once", 0..3);
    assert_eq!(peer.drain(1, "once"), [numbers(0..3), numbers(0..3)].concat());
}

#[test]
fn node_that_is_behind_drops_no_first_copy_by_the_window_of_a_deleted_exchange() {
    let mut cluster = Cluster::start();
    let mut peer = deduplicate(&cluster.nodes[1], &Queue::durable("once"), "memory");
    publish(&cluster.nodes[1], "once", 0..1);
    let mut behind = confirming(&cluster.nodes[2]);
    cluster.nodes[2].process().signal(Signal::STOP);
    peer.call(1, &Method::ExchangeDelete { exchange: "once", if_unused: false, nowait: false });
    deduplicate(&cluster.nodes[1], &Queue::durable("once"), "memory");
    behind.publish_with(1, &message("once", "0"));
    cluster.nodes[2].process().signal(Signal::CONT);
    // A node that has not found the others again refuses it.
    if matches!(behind.method(1).get(), Method::BasicNack { .. }) {
        publish(&cluster.nodes[1], "once", 0..1);
    }
    assert_eq!(peer.drain(1, "once"), ["0", "0"]);
}

#[test]
fn paused_node_learns_what_it_has_missed() {
    let mut cluster = Cluster::start();
    let mut peer = deduplicate(&cluster.nodes[1], &Queue::durable("once"), "memory");
    declare_history(&cluster.nodes[1], "history");
    declare_history(&cluster.nodes[1], "replaced");
    publish(&cluster.nodes[1], "replaced", 0..2);
    cluster.nodes[0].process().signal(Signal::STOP);
    publish(&cluster.nodes[1], "once", 0..1);
    publish(&cluster.nodes[1], "once", 1..3);
    publish(&cluster.nodes[2], "once", 0..3);
    publish(&cluster.nodes[1], "history", 0..3);
    peer.call(1, &Method::ExchangeDelete { exchange: "replaced", if_unused: false, nowait: false });
    declare_history(&cluster.nodes[1], "replaced");
    publish(&cluster.nodes[1], "replaced", 2..4);
    cluster.nodes[0].process().signal(Signal::CONT);
    peer.declare(1, &Queue::durable("late"));
    cluster.all_print(&[0], &["list_queues"], "late");
    eventually(|| (history(&cluster.nodes[0], "history") == numbers(0..3)).then_some(()));
    let has_last = |history: &Vec<String>| history.last().is_some_and(|last| last == "3");
    assert_eq!(eventually(|| Some(history(&cluster.nodes[0], "replaced")).filter(has_last)), numbers(2..4));
    publish(&cluster.nodes[0], "once", 0..4);
    peer.await_counts(1, "once", (4, 0));
    assert_eq!(peer.drain(1, "once"), numbers(0..4));
}

#[test]
fn binding_under_load_gets_the_history_and_then_every_message_once() {
    let cluster = Cluster::start();
    history_has_mqtt_messages_and_dead_letters(&cluster);
    declare_history(&cluster.nodes[0], "history");
    (0..7).for_each(|number| publish(&cluster.nodes[number as usize % 3], "history", number..number + 1));
    for node in &cluster.nodes {
        assert_eq!(history(node, "history"), numbers(2..7));
    }
    let (mut publishers, is_over) =
        (ALL.map(|node| confirming(&cluster.nodes[node])), AtomicBool::new(false));
    thread::scope(|scope| {
        scope.spawn(|| {
            // Bounded, so that a failed assertion ends the test.
            for number in (7..20_000).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                let peer = &mut publishers[number % 3];
                peer.publish(1, "history", "", &number.to_string());
                expect_method!(peer, 1, Method::BasicAck { .. });
            }
        });
        for round in 0..9 {
            let (mut peer, queue) = (cluster.nodes[round % 3].peer(), format!("late {round}"));
            peer.declare(1, &Queue::durable(&queue));
            cluster.nodes[round / 3].peer().bind(1, &queue, "history", "");
            peer.consume(1, &Consume::no_ack(&queue));
            let got: Vec<_> = (0..20).map(|_| peer.message(1).text()).collect();
            let first = got[0].parse().unwrap();
            assert_eq!(got, numbers(first..first + 20));
        }
        is_over.store(true, Ordering::Relaxed);
    });
}

fn history_has_mqtt_messages_and_dead_letters(cluster: &Cluster) {
    declare_history(&cluster.nodes[0], "ways");
    let mut peer = cluster.nodes[0].peer();
    peer.bind_exchange(1, "ways", "amq.topic", "ways");
    for (node, qos, answer) in [(1, Qos::AtLeastOnce, Kind::PubAck), (2, Qos::ExactlyOnce, Kind::PubRec)] {
        let (address, name) = (cluster.nodes[node].mqtt_address(), node.to_string());
        let (mut device, _) = MqttPeer::open(address, &connect(&name, Version::V5, true));
        device.publish("ways", name.as_bytes(), qos, 1);
        device.acknowledged(answer, 1);
    }
    peer.declare(1, &Queue::durable("bound"));
    cluster.nodes[1].http().send("POST", "bindings/%2F/e/ways/q/bound", &json!({"routing_key": ""}));
    let arguments = table([("x-message-ttl", FieldValue::I32(0)), ("x-dead-letter-exchange", text("ways"))]);
    peer.declare(1, &Queue { arguments, ..Queue::durable("expiring") });
    peer.publish(1, "", "expiring", "3");
    peer.await_counts(1, "bound", (3, 0));
    assert_eq!(peer.drain(1, "bound"), numbers(1..4));
    assert_eq!(history(&cluster.nodes[2], "ways"), numbers(1..4));
}
