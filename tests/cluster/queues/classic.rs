//! Messages for the classic queues of other nodes: their home node decides, and they are buffered while it is down.

use std::ops::Range;

use posthouse_testkit::calls::{Consume, persistent};
use posthouse_testkit::{FieldValue, Method, Peer, Properties, Publish, Queue, table, text};
use rustix::process::Signal;
use serde_json::json;

use super::schedules::{now_ms, schedule};
use crate::cluster::operating::views::metric;
use crate::cluster::{Cluster, name, publish};
use crate::management::eventually;

/// A client that counts its publishes.
struct Producer {
    peer: Peer,
    sent: u64,
    answered: u64,
}

impl Producer {
    fn on(cluster: &Cluster, node: usize) -> Self {
        let mut peer = cluster.nodes[node].peer();
        peer.select_confirms(1);
        Self { peer, sent: 0, answered: 0 }
    }

    fn send(&mut self, queue: &str, numbers: Range<u32>) -> &mut Self {
        self.send_with(queue, numbers, &persistent())
    }

    fn send_with(&mut self, queue: &str, numbers: Range<u32>, properties: &Properties) -> &mut Self {
        for body in bodies(numbers) {
            let (body, properties) = (body.as_bytes(), properties.clone());
            self.peer.publish_with(1, &Publish { body, properties, ..Publish::to("", queue) });
            self.sent += 1;
        }
        self
    }

    /// Waits for all answers, and counts the acks and the nacks.
    fn answers(&mut self) -> (usize, usize) {
        let (mut open, mut counts): (Vec<_>, _) = ((self.answered + 1..=self.sent).collect(), (0, 0));
        while !open.is_empty() {
            let (count, last, multiple) = match self.peer.method(1).get() {
                Method::BasicAck { delivery_tag, multiple } => (&mut counts.0, delivery_tag, multiple),
                Method::BasicNack { delivery_tag, multiple, .. } => (&mut counts.1, delivery_tag, multiple),
                other => panic!("{other:?}"),
            };
            *count += open.extract_if(.., |tag| *tag == last || multiple && *tag < last).count();
        }
        self.answered = self.sent;
        counts
    }
}

fn bodies(numbers: Range<u32>) -> Vec<String> {
    numbers.map(|number| number.to_string()).collect()
}

fn limited(name: &str, length: i32) -> Queue<'_> {
    let arguments =
        table([("x-max-length", FieldValue::I32(length)), ("x-overflow", text("reject-publish"))]);
    Queue { arguments, ..Queue::durable(name) }
}

fn dead_lettering(name: &str) -> Queue<'_> {
    Queue { arguments: table([("x-dead-letter-exchange", text("amq.direct"))]), ..Queue::durable(name) }
}

#[test]
fn home_node_decides_the_confirm_and_gets_whole_messages() {
    let cluster = Cluster::start();
    let (mut home, mut producer) = (cluster.nodes[0].peer(), Producer::on(&cluster, 1));
    home.declare(1, &limited("short", 1));
    assert_eq!(producer.send("short", 0..30).answers(), (1, 29));
    let mut other = cluster.nodes[2].peer();
    other.call(1, &Method::TxSelect {});
    publish(&mut other, "", "short", "too many");
    other.refused(1, &Method::TxCommit {}, 406, "PRECONDITION_FAILED - partial tx completion");
    assert_eq!(home.drain(1, "short"), ["0"]);

    home.declare(1, &dead_lettering("work"));
    for number in 0..50 {
        assert_eq!(producer.send("work", number..number + 1).answers(), (1, 0));
        let delete = Method::QueueDelete { queue: "work", if_unused: false, if_empty: true, nowait: false };
        cluster.nodes[0].peer().refused(
            1,
            &delete,
            406,
            "PRECONDITION_FAILED - queue 'work' in vhost '/' not empty",
        );
        assert_eq!(home.drain(1, "work").len(), 1);
    }

    let mut third = cluster.nodes[2].peer();
    third.declare(1, &Queue::durable("dead"));
    third.bind(1, "dead", "amq.direct", "hidden");
    let headers = Some(table([("BCC", FieldValue::Array(vec![text("hidden")]))]));
    assert_eq!(producer.send_with("work", 0..1, &Properties { headers, ..persistent() }).answers(), (1, 0));
    let delivery_tag = home.get(1, "work", false).unwrap().tag;
    home.send(1, &Method::BasicReject { delivery_tag, requeue: false });
    third.await_counts(1, "dead", (1, 0));

    // Dead letters wait for room in a queue of another node, in order.
    third.declare(1, &limited("narrow", 2));
    third.bind(1, "narrow", "amq.direct", "work");
    let expiring = Properties { expiration: Some("1".into()), ..persistent() };
    assert_eq!(producer.send_with("work", 0..6, &expiring).answers(), (6, 0));
    for number in 0..6 {
        third.await_counts(1, "narrow", (2.min(6 - number), 0));
        assert_eq!(third.get(1, "narrow", true).unwrap().text(), number.to_string());
    }

    // A limit holds for a lane that was in use before it.
    cluster.nodes[2].ctl(&["set_policy", "two", "^work$", r#"{"max-length":2,"overflow":"reject-publish"}"#]);
    assert_eq!(producer.send("work", 0..5).answers(), (2, 3));
}

#[test]
fn queue_that_drops_keeps_its_dead_letters_while_their_target_is_silent() {
    let mut cluster = Cluster::start();
    let mut home = cluster.nodes[2].peer();
    home.declare(1, &limited("dead", 2_000));
    home.bind(1, "dead", "amq.direct", "work");
    let (mut peer, mut work) = (cluster.nodes[0].peer(), dead_lettering("work"));
    work.arguments.0.extend(table([("x-max-length", FieldValue::I32(0))]).0);
    peer.declare(1, &work);
    peer.bind(1, "work", "amq.topic", "last");
    peer.declare(1, &Queue::durable("near"));
    peer.bind(1, "near", "amq.direct", "last");
    let mut producer = Producer::on(&cluster, 0);
    assert_eq!(producer.send("work", 0..1).answers(), (1, 0));
    home.await_counts(1, "dead", (1, 0));

    cluster.nodes[2].process().signal(Signal::STOP);
    assert_eq!(producer.send("work", 1..1_500).answers(), (1_499, 0));
    // When this one arrives, all others have been tried.
    publish(&mut peer, "amq.topic", "last", "last");
    peer.await_counts(1, "near", (1, 0));
    cluster.nodes[2].process().signal(Signal::CONT);
    cluster.nodes[2].peer().await_counts(1, "dead", (1_500, 0));
}

#[test]
fn buffer_is_bounded_keeps_order_and_age_and_outlives_a_restart() {
    let mut cluster = Cluster::start_with(|options| options.set("POSTHOUSE__CLUSTER__BUFFER_LIMIT", "64KiB"));
    let mut home = cluster.nodes[2].peer();
    let brief =
        Queue { arguments: table([("x-message-ttl", FieldValue::I32(2000))]), ..Queue::durable("brief") };
    for queue in
        [Queue::durable("orders"), limited("short", 3), brief, dead_lettering("work"), Queue::durable("dead")]
    {
        home.declare(1, &queue);
    }
    home.bind(1, "dead", "amq.direct", "work");
    cluster.nodes[2].stop();
    let mut producer = Producer::on(&cluster, 0);
    assert_eq!(producer.send("brief", 0..10).answers(), (10, 0));
    let expired_ms = now_ms() + 2000;
    assert_eq!(producer.send("orders", 0..600).answers(), (512, 88));
    assert_eq!(producer.send("short", 0..5).answers(), (3, 2));
    let expiring = Properties { expiration: Some("1".into()), ..persistent() };
    assert_eq!(producer.send_with("work", 0..4, &expiring).answers(), (4, 0));
    cluster.nodes[0].restart();
    eventually(|| (now_ms() > expired_ms).then_some(()));

    cluster.nodes[2].start_again();
    let (mut home, mut producer) = (cluster.nodes[2].peer(), Producer::on(&cluster, 0));
    home.await_counts(1, "dead", (4, 0));
    assert_eq!(producer.send("orders", 512..600).answers(), (88, 0));
    assert_eq!(home.drain(1, "brief"), bodies(0..0));
    home.consume(1, &Consume::no_ack("orders"));
    for body in bodies(0..600) {
        let message = home.message(1);
        assert_eq!((message.text(), message.redelivered), (body, false));
    }
}

#[test]
fn home_node_that_was_paused_gets_each_message_once() {
    let mut cluster = Cluster::start();
    cluster.nodes[2].peer().declare(1, &Queue::durable("orders"));
    let mut producer = Producer::on(&cluster, 0);
    assert_eq!(producer.send("orders", 0..10).answers(), (10, 0));
    cluster.nodes[2].process().signal(Signal::STOP);
    assert_eq!(producer.send("orders", 10..100).answers(), (90, 0));
    assert_eq!(producer.send("orders", 100..200).answers(), (100, 0));
    cluster.nodes[2].process().signal(Signal::CONT);
    assert_eq!(producer.send("orders", 200..300).answers(), (100, 0));
    let mut home = cluster.nodes[2].peer();
    home.consume(1, &Consume::no_ack("orders"));
    assert_eq!(home.messages(1, 300), bodies(0..300));
}

#[test]
fn node_without_a_majority_confirms_nothing_for_a_queue_that_was_replaced() {
    let mut cluster = Cluster::start();
    let mut home = cluster.nodes[0].peer();
    home.declare(1, &Queue::durable("orders"));
    let mut producer = Producer::on(&cluster, 2);
    assert_eq!(producer.send("orders", 0..1).answers(), (1, 0));
    cluster.nodes[2].process().signal(Signal::STOP);
    // Once its links are given up, the paused node finds no changes in its sockets.
    eventually(|| {
        cluster.nodes[0].process().stderr().contains("lost the connection to a node").then_some(())
    });
    home.delete(1, "orders");
    home.declare(1, &Queue::durable("orders"));
    let mut signal =
        |nodes: Range<usize>, signal| nodes.for_each(|node| cluster.nodes[node].process().signal(signal));
    signal(0..2, Signal::STOP);
    signal(2..3, Signal::CONT);
    producer.send("orders", 0..50);
    assert!(matches!(producer.peer.method(0).get(), Method::ConnectionBlocked { .. }));
    signal(0..2, Signal::CONT);
    assert!(matches!(producer.peer.method(0).get(), Method::ConnectionUnblocked { .. }));
    let (confirmed, _) = producer.answers();
    home.await_counts(1, "orders", (confirmed as u32, 0));
}

#[test]
fn drain_hands_on_scheduled_and_buffered_messages() {
    let mut cluster = Cluster::start();
    cluster.nodes[0].peer().declare(1, &Queue::durable("orders"));
    let mut producer = Producer::on(&cluster, 2);
    // Those for a queue of the same node are not replicated.
    producer.peer.declare(1, &Queue::durable("own"));
    for (queue, body) in ["orders", "own"].into_iter().cycle().zip(bodies(0..200)) {
        schedule(&mut producer.peer, queue, now_ms() + 3_600_000, &body);
        producer.sent += 1;
    }
    cluster.nodes[0].stop();
    assert_eq!(producer.send("orders", 0..100).answers(), (300, 0));
    drop(producer);
    cluster.nodes[2].ctl(&["drain"]);
    cluster.nodes[2].stop();
    cluster.nodes[0].start_again();
    cluster.nodes[1].ctl(&["forget_cluster_node", &name(2)]);
    let mut home = cluster.nodes[0].peer();
    home.await_counts(1, "orders", (100, 0));
    let first = home.get(1, "orders", true).unwrap();
    assert!(first.redelivered, "a crash could have left a second copy");
    assert_eq!(vec![String::from_utf8(first.body.to_vec()).unwrap()], bodies(0..1));
    assert_eq!(home.drain(1, "orders"), bodies(1..100));
    assert_eq!(cluster.nodes[0].ctl(&["list_scheduled", "id", "--count", "1000"]).lines().count(), 200);
}

/// Either copy may arrive first.
#[test]
fn both_copies_of_a_scheduled_message_are_marked_after_a_crash_during_a_drain() {
    let mut cluster = Cluster::start();
    let mut producer = Producer::on(&cluster, 2);
    producer.peer.declare(1, &Queue::durable("own"));
    schedule(&mut producer.peer, "own", now_ms() + 15_000, "late");
    producer.sent += 1;
    assert_eq!(producer.answers(), (1, 0));
    cluster.nodes[2].fail_at("schedule.handed_on", "abort");
    cluster.nodes[2].ctl_refused(&["drain"]);
    cluster.nodes[2].kill();
    cluster.nodes[2].start_again();
    let mut peer = cluster.nodes[2].peer();
    for copy in 0..2 {
        assert!(eventually(|| peer.get(1, "own", true)).redelivered, "copy {copy}");
    }
}

#[test]
fn queue_is_not_empty_while_a_stopped_node_may_have_messages_for_it() {
    let delete = |queue| Method::QueueDelete { queue, if_unused: false, if_empty: true, nowait: false };
    let mut cluster = Cluster::start();
    cluster.nodes[2].peer().declare(1, &Queue::durable("orders"));
    cluster.nodes[2].kill();
    assert_eq!(Producer::on(&cluster, 1).send("orders", 0..5).answers(), (5, 0));
    cluster.nodes[1].stop();
    cluster.nodes[2].start_again();
    let not_empty = "queue 'orders' in vhost '/' not empty";
    cluster.nodes[2].peer().refused(1, &delete("orders"), 406, &format!("PRECONDITION_FAILED - {not_empty}"));
    assert_eq!(cluster.nodes[2].ctl_refused(&["delete_queue", "orders", "--if-empty"]), not_empty);

    // That node knows no newer queue.
    eventually(|| {
        let mut peer = cluster.nodes[2].peer();
        peer.delete(1, "newer");
        peer.declare(1, &Queue::durable("newer"));
        matches!(peer.call(1, &delete("newer")).get(), Method::QueueDeleteOk { .. }).then_some(())
    });
    cluster.nodes[1].start_again();
    cluster.nodes[2].peer().await_counts(1, "orders", (5, 0));
}

#[test]
fn late_acknowledgements_of_messages_that_a_crash_lost_remove_no_new_ones() {
    let mut cluster = Cluster::start();
    let features = [
        ("plain", table([])),
        ("ranked", table([("x-max-priority", FieldValue::I32(3))])),
        ("timed", table([("x-message-ttl", FieldValue::I32(600_000)), ("x-max-length", FieldValue::I32(9))])),
    ];
    let ranked = |properties| Properties { priority: Some(2), ..properties };
    let mut producer = Producer::on(&cluster, 0);
    let consumers = features.map(|(name, arguments)| {
        producer.peer.declare(1, &Queue { arguments, ..Queue::durable(name) });
        producer.send_with(name, 0..1, &ranked(persistent()));
        assert_eq!(producer.send_with(name, 1..4, &ranked(Properties::default())).answers(), (4, 0));
        let mut consumer = cluster.nodes[1].peer();
        (0..4).for_each(|_| assert!(consumer.get(1, name, false).is_some()));
        (name, consumer)
    });
    cluster.nodes[0].kill();
    cluster.nodes[0].start_again();
    let mut producer = Producer::on(&cluster, 0);
    for (name, mut consumer) in consumers {
        assert_eq!(producer.send_with(name, 4..7, &ranked(persistent())).answers(), (3, 0));
        (1..=4).for_each(|tag| consumer.ack(1, tag));
        consumer.await_counts(1, name, (3, 0));
        consumer.close();
    }
    cluster.nodes[0].kill();
    cluster.nodes[0].start_again();
    for name in ["plain", "ranked", "timed"] {
        assert!(cluster.nodes[0].peer().drain(1, name).ends_with(&bodies(4..7)), "{name}");
    }
}

#[test]
fn node_that_is_behind_confirms_no_message_as_unroutable() {
    let mut cluster = Cluster::start();
    let mut producer = Producer::on(&cluster, 2);
    assert_eq!(producer.send("orders", 0..5).answers(), (5, 0));
    cluster.nodes[2].process().signal(Signal::STOP);
    let mut home = cluster.nodes[1].peer();
    home.declare(1, &Queue::durable("orders"));
    producer.send("orders", 5..10);
    cluster.nodes[2].process().signal(Signal::CONT);
    assert_eq!(producer.answers(), (5, 0));
    assert_eq!(home.drain(1, "orders"), bodies(5..10));

    producer.peer.declare(1, &Queue::durable("local"));
    (0..2).for_each(|node| cluster.nodes[node].kill());
    eventually(|| (producer.send("unknown", 0..1).send("local", 0..1).answers() == (1, 1)).then_some(()));
}

#[test]
fn refused_purge_and_deletion_do_not_happen_when_a_paused_node_resumes() {
    let mut cluster = Cluster::start();
    cluster.nodes[2].peer().declare(1, &Queue::durable("orders"));
    let mut producer = Producer::on(&cluster, 1);
    assert_eq!(producer.send("orders", 0..5).answers(), (5, 0));
    let mut peers = [0, 1].map(|node| cluster.nodes[node].peer());
    cluster.nodes[2].process().signal(Signal::STOP);
    peers[0].send(1, &Method::QueuePurge { queue: "orders", nowait: false });
    peers[1]
        .send(1, &Method::QueueDelete { queue: "orders", if_unused: false, if_empty: false, nowait: false });
    for peer in &mut peers {
        assert!(matches!(peer.method(1).get(), Method::ChannelClose { reply_code: 404, .. }));
    }
    cluster.nodes[2].process().signal(Signal::CONT);
    assert_eq!(Producer::on(&cluster, 2).send("orders", 5..6).answers(), (1, 0));
    cluster.all_print(&[0, 1], &["list_queues", "name", "messages"], "orders\t6");
}

#[test]
fn drained_node_hands_on_the_messages_that_it_gets_later() {
    let mut cluster = Cluster::start();
    cluster.nodes[0].peer().declare(1, &Queue::durable("orders"));
    cluster.nodes[0].stop();
    cluster.nodes[2].ctl(&["drain"]);
    let properties = json!({"delivery_mode": 2, "headers": {"x-opt-delivery-time": now_ms() + 3_600_000}});
    let message = json!({
        "routing_key": "orders", "properties": properties, "payload": "late", "payload_encoding": "string",
    });
    assert_eq!(cluster.nodes[2].http().send("POST", "exchanges/%2F/amq.default/publish", &message).0, 200);
    let buffered =
        |node: usize| metric(&cluster.nodes[node..=node], "metrics", "posthouse_messages_buffered");
    eventually(|| (buffered(1) == 1 && buffered(2) == 0).then_some(()));
    cluster.all_print(&[1], &["list_queues", "name", "messages_buffered"], "orders\t1");
}
