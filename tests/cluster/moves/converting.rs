//! Classic queues of one node that are converted to replicated quorum queues.

use std::collections::BTreeMap;
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_testkit::calls::Consume;
use posthouse_testkit::{Broker, Exchange, Method, Peer, Queue, program};

use crate::cluster::Cluster;
use crate::cluster::replication::replicated::{await_confirm, publish};

const CONVERT: [&str; 4] = ["convert_queue", "orders", "--to", "quorum"];

/// The number of deliveries that keep a conversion waiting.
const HELD: u64 = 300;

/// Starts a cluster whose first node has the classic queue `orders`.
pub(in crate::cluster) fn cluster_with_queue() -> Cluster {
    let cluster = Cluster::start();
    cluster.nodes[0].peer().declare(1, &Queue::durable("orders"));
    cluster
}

/// Publishes and confirms messages that have a name and a number, for as long as `goes_on` accepts their count.
/// Returns that.
pub(in crate::cluster) fn publish_while(
    node: &Broker,
    name: &str,
    padding: usize,
    goes_on: impl Fn(u64) -> bool,
) -> u64 {
    let (mut peer, mut count) = (node.peer(), 0);
    peer.select_confirms(1);
    while goes_on(count) {
        (count..count + 10)
            .for_each(|number| publish(&mut peer, &format!("{name} {number} {}", " ".repeat(padding))));
        count += 10;
        await_confirm(&mut peer, count);
    }
    count
}

/// Consumes until it has so many messages of each name. Checks their order, and that repeated ones are marked. Returns
/// how many were repeated.
pub(in crate::cluster) fn consume_all(node: &Broker, counts: &[(&str, u64)]) -> usize {
    let (mut peer, mut next, mut repeated) = (node.peer(), BTreeMap::<String, u64>::new(), 0);
    peer.consume(1, &Consume::no_ack("orders"));
    while counts.iter().any(|(name, count)| next.get(*name) != Some(count)) {
        let message = peer.message(1);
        let text = message.text();
        let mut words = text.split(' ');
        let (name, number) = words.next().zip(words.next()).unwrap();
        let (number, next) = (number.parse::<u64>().unwrap(), next.entry(name.to_owned()).or_default());
        assert!(number == *next || number < *next && message.redelivered, "{name} {number}, expected {next}");
        *next += u64::from(number == *next);
        repeated += usize::from(number + 1 != *next);
    }
    repeated
}

pub(in crate::cluster) fn begin_conversion(node: &Broker) -> Child {
    let mut command = program();
    command.args(["ctl", "--data-dir"]).arg(node.data_dir()).args(CONVERT);
    command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap()
}

/// Returns a client that holds new messages named `held`.
fn hold(node: &Broker) -> Peer {
    publish_while(node, "held", 0, |count| count < HELD);
    let mut holder = node.peer();
    let consumer = holder.consume(1, &Consume::from("orders"));
    holder.messages(1, HELD as usize);
    holder.cancel(1, &consumer);
    holder
}

impl Cluster {
    /// Begins the conversion, and keeps it from moving messages during `meanwhile`: the holder slowly requeues its own.
    fn while_converting(&self, holder: &mut Peer, meanwhile: impl FnOnce()) -> Child {
        let (is_over, converting) = (AtomicBool::new(false), begin_conversion(&self.nodes[1]));
        thread::scope(|scope| {
            scope.spawn(|| {
                for delivery_tag in (1..HELD).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                    holder.send(1, &Method::BasicReject { delivery_tag, requeue: true });
                    thread::sleep(Duration::from_millis(300));
                }
            });
            self.all_print(&[0], &["list_queues", "type", "state"], "quorum\tconverting");
            meanwhile();
            is_over.store(true, Ordering::Relaxed);
        });
        converting
    }

    fn forget_home(&self) {
        self.all_print(&[1, 2], &["cluster_status"], "rabbit-1@test\tfalse");
        let mut command = program();
        command.args(["ctl", "--data-dir"]).arg(self.nodes[2].data_dir());
        let said = command.args(["forget_cluster_node", "rabbit-1@test"]).output().unwrap();
        assert!(said.status.success(), "{said:?}");
    }
}

#[test]
fn queue_is_converted_under_load_and_survives_its_former_node() {
    let mut cluster = Cluster::start();
    let mut home = cluster.nodes[0].peer();
    let arguments = FieldTable(vec![("x-max-length".to_owned(), FieldValue::I64(7_000_000))]);
    home.declare(1, &Queue { arguments, ..Queue::durable("orders") });
    home.declare_exchange(
        1,
        &Exchange { durable: true, auto_delete: true, ..Exchange::named("shop", "topic") },
    );
    home.bind(1, "orders", "shop", "order.#");
    let mut counts =
        vec![("backlog", publish_while(&cluster.nodes[0], "backlog", 4000, |count| count < 1000))];
    let is_converted = AtomicBool::new(false);
    thread::scope(|scope| {
        let start = |(node, name)| {
            let goes_on = |_| !is_converted.load(Ordering::Relaxed);
            scope.spawn(move || (name, publish_while(node, name, 0, goes_on)))
        };
        let publishers: Vec<_> = cluster.nodes.iter().zip(["a", "b", "c"]).map(start).collect();
        let said = begin_conversion(&cluster.nodes[1]).wait_with_output();
        is_converted.store(true, Ordering::Relaxed);
        assert!(said.as_ref().unwrap().status.success(), "{said:?}");
        counts.extend(publishers.into_iter().map(|publisher| publisher.join().unwrap()));
    });
    cluster.nodes[0].kill();
    cluster.forget_home();
    let mut peer = cluster.nodes[2].peer();
    peer.select_confirms(1);
    crate::cluster::publish(&mut peer, "shop", "order.new", "bound 0");
    await_confirm(&mut peer, 1);
    counts.push(("bound", 1));
    let total: u64 = counts.iter().map(|(_, count)| count).sum();
    cluster.all_print(
        &[1, 2],
        &["list_queues", "name", "type", "messages"],
        &format!("orders\tquorum\t{total}\n"),
    );
    assert_eq!(cluster.nodes[1].http().get("queues")[0]["arguments"]["x-max-length"], 7_000_000);
    assert_eq!(consume_all(&cluster.nodes[1], &counts), 0);
}

#[test]
fn consumers_go_on_and_unsettled_deliveries_return_once() {
    let cluster = cluster_with_queue();
    let (mut holder, mut publisher) = (hold(&cluster.nodes[0]), cluster.nodes[2].peer());
    // Without credit, they take nothing that the holder requeues.
    let mut consumers = [0, 1].map(|node| {
        let mut peer = cluster.nodes[node].peer();
        peer.prefetch(1, 1, false);
        peer.consume(1, &Consume::from("orders"));
        publish(&mut publisher, "settled in time");
        assert_eq!(peer.message(1).text(), "settled in time");
        peer
    });
    let mut converting = cluster.while_converting(&mut holder, || {
        cluster.all_print(&[0], &["list_queues", "state", "consumers"], "converting\t2");
        consumers.iter_mut().for_each(|peer| peer.ack(1, 1));
    });
    assert!(converting.wait().unwrap().success());
    for peer in &mut consumers {
        let message = peer.message(1);
        assert!(message.text().starts_with("held") && message.redelivered, "{message:?}");
    }
    holder.close();
    // The former queue is checked for requeued messages once a second.
    thread::sleep(Duration::from_secs(2));
    cluster.all_print(&[2], &["list_queues", "name", "messages"], &format!("orders\t{HELD}\n"));
}

#[test]
fn messages_that_an_offline_node_has_buffered_arrive_without_the_former_node() {
    let mut cluster = cluster_with_queue();
    let first = publish_while(&cluster.nodes[1], "first", 0, |count| count < 50);
    cluster.nodes[0].peer().await_counts(1, "orders", (50, 0));
    cluster.nodes[0].stop();
    cluster.all_print(&[2], &["cluster_status"], "rabbit-1@test\tfalse");
    let refusal = cluster.nodes[2].ctl_refused(&CONVERT);
    assert!(refusal.ends_with("its node rabbit-1@test is down"), "{refusal}");
    let buffered = publish_while(&cluster.nodes[1], "buffered", 0, |count| count < 50);
    cluster.nodes[1].kill();
    cluster.nodes[0].start_again();
    cluster.nodes[2].ctl(&CONVERT);
    cluster.nodes[0].kill();
    cluster.nodes[1].start_again();
    cluster.forget_home();
    assert_eq!(consume_all(&cluster.nodes[2], &[("first", first), ("buffered", buffered)]), 0);
}

#[test]
fn conversion_goes_on_after_its_node_was_killed_or_stopped() {
    let mut cluster = Cluster::start();
    for (is_moving, end) in
        [(false, Broker::kill as fn(&mut Broker)), (true, Broker::kill), (true, Broker::stop)]
    {
        let mut home = cluster.nodes[0].peer();
        home.declare(1, &Queue::durable("orders"));
        let before = publish_while(&cluster.nodes[0], "before", 20_000, |count| count < 500);
        let mut converting = begin_conversion(&cluster.nodes[1]);
        while is_moving
            && converting.try_wait().unwrap().is_none()
            && !(1..500).contains(&home.counts(1, "orders").0)
        {
            thread::sleep(Duration::from_millis(2));
        }
        end(&mut cluster.nodes[0]);
        let meanwhile = publish_while(&cluster.nodes[2], "meanwhile", 0, |count| count < 20);
        converting.wait().unwrap();
        cluster.nodes[0].start_again();
        if is_moving {
            cluster.all_print(&[0], &["list_queues", "type", "state"], "quorum\trunning");
        }
        consume_all(&cluster.nodes[2], &[("before", before), ("meanwhile", meanwhile)]);
        cluster.nodes[0].peer().delete(1, "orders");
    }
}

#[test]
fn publishers_are_confirmed_while_the_former_node_is_down() {
    let mut cluster = cluster_with_queue();
    let mut holder = hold(&cluster.nodes[0]);
    let converting = cluster.while_converting(&mut holder, || ());
    cluster.nodes[0].kill();
    let said = String::from_utf8(converting.wait_with_output().unwrap().stderr).unwrap();
    assert!(said.contains("the conversion goes on when it is back"), "{said}");
    let mut publisher = cluster.nodes[2].peer();
    publisher.select_confirms(1);
    publish(&mut publisher, &format!("held {HELD}"));
    await_confirm(&mut publisher, 1);
    cluster.nodes[2].restart();
    cluster.nodes[0].start_again();
    cluster.all_print(&[1], &["list_queues", "state", "messages"], &format!("running\t{}", HELD + 1));
    assert_eq!(consume_all(&cluster.nodes[1], &[("held", HELD + 1)]), 0);
}

#[test]
fn queue_that_is_deleted_during_its_conversion_leaves_nothing() {
    let mut cluster = cluster_with_queue();
    let mut home = hold(&cluster.nodes[0]);
    let mut converting = cluster.while_converting(&mut home, || {
        assert_eq!(cluster.nodes[0].http().get("queues").as_array().unwrap().len(), 1);
        cluster.nodes[2].peer().delete(1, "orders");
    });
    converting.wait().unwrap();
    home.declare(1, &Queue::durable("orders"));
    home.close();
    publish_while(&cluster.nodes[1], "new", 0, |count| count < 10);
    cluster.nodes[2].ctl(&CONVERT);
    cluster.nodes[0].restart();
    let expected: Vec<_> = (0..10).map(|number| format!("new {number} ")).collect();
    assert_eq!(cluster.nodes[0].peer().drain(1, "orders"), expected);
}

/// The log is kept for that node, so no checkpoint can reach its end.
#[test]
fn replicated_queue_changes_its_type_while_a_node_is_down() {
    let mut cluster = cluster_with_queue();
    cluster.nodes[0].ctl(&CONVERT);
    cluster.nodes[0].ctl(&["convert_queue", "orders", "--to", "classic"]);
    cluster.nodes[2].kill();
    let count = publish_while(&cluster.nodes[0], "a", 0, |count| count < 20);
    cluster.nodes[1].ctl(&CONVERT);
    cluster.all_print(&[0, 1], &["list_queues", "name", "type"], "orders\tquorum");
    consume_all(&cluster.nodes[1], &[("a", count)]);
}
