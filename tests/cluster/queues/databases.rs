//! Queues in databases, through any node and after the loss of their owner.

use posthouse_testkit::{Broker, Consume, Method, Queue, table, text};
use rustix::process::Signal;

use crate::cluster::{Cluster, name};
use crate::databases::{
    Shop, await_problem, await_rows, await_state, insert, publish, publish_confirmed, stored,
};
use crate::management::eventually;

impl Cluster {
    /// The node that runs a database, as one of these nodes sees it.
    pub(in crate::cluster) fn owner_of(&self, database: &str, running: &[usize]) -> usize {
        eventually(|| {
            let row = self.nodes[running[0]].http().get(&format!("databases/{database}"));
            running.iter().copied().find(|node| row["state"] == "running" && row["owner"] == name(*node))
        })
    }

    fn with_shop(shop: &Shop) -> (Self, [usize; 3]) {
        let cluster = Self::start_nodes(3, |_, options| shop.add_to(options, ""));
        let owner = cluster.owner_of("shop", &[0, 1, 2]);
        let nodes = [0, 1, 2].map(|after| (owner + after) % 3);
        cluster.nodes[nodes[1]].peer().declare(1, &stored("orders", table([])));
        (cluster, nodes)
    }
}

#[test]
fn another_node_takes_over_with_the_consumers_and_their_messages() {
    let shop = Shop::postgres();
    let ((mut cluster, [owner, one, two]), sql) = (Cluster::with_shop(&shop), shop.sql());
    publish_confirmed(&cluster.nodes[one], "orders", &["held", "next"]);
    let (mut consumer, mut publisher) = (cluster.nodes[two].peer(), cluster.nodes[one].peer());
    consumer.prefetch(1, 1, false);
    consumer.consume(1, &Consume::from("orders"));
    let held = consumer.message(1);
    publisher.select_confirms(1);
    cluster.nodes[owner].kill();
    publish(&mut publisher, "orders", &["during"]);
    publisher.confirmed(1, 1);
    sql.run(&insert("", "orders", "inserted"));
    consumer.ack(1, held.tag);
    for body in ["next", "during", "inserted"] {
        let message = consumer.message(1);
        assert_eq!(message.text(), body);
        consumer.ack(1, message.tag);
    }
    await_rows(&sql, "posthouse_messages", 0);
    assert_eq!(sql.column("SELECT node FROM posthouse_owner"), [name(cluster.owner_of("shop", &[one, two]))]);

    // The former owner learns of a deletion in its absence, and does not bring the queue back.
    publish_confirmed(&cluster.nodes[one], "orders", &["deleted"]);
    cluster.nodes[two].ctl(&["delete_queue", "orders"]);
    await_rows(&sql, "posthouse_queues", 0);
    cluster.nodes[owner].start_again();
    await_state(&cluster.nodes[owner], "running");
    assert_eq!(
        (cluster.nodes[owner].ctl(&["list_queues"]), sql.count("posthouse_messages")),
        (String::new(), 0)
    );
}

#[test]
fn owner_that_was_paused_is_fenced_and_its_publishers_lose_nothing() {
    let shop = Shop::postgres();
    let ((mut cluster, [owner, one, two]), sql) = (Cluster::with_shop(&shop), shop.sql());
    let mut publisher = cluster.nodes[owner].peer();
    publisher.select_confirms(1);
    let bodies: Vec<_> = (0..600).map(|number| number.to_string()).collect();
    let bodies: Vec<_> = bodies.iter().map(String::as_str).collect();
    publish(&mut publisher, "orders", &bodies[..300]);
    cluster.nodes[owner].process().signal(Signal::STOP);
    publish(&mut publisher, "orders", &bodies[300..]);
    cluster.owner_of("shop", &[one, two]);
    publish_confirmed(&cluster.nodes[two], "orders", &["meanwhile"]);
    cluster.nodes[owner].process().signal(Signal::CONT);
    publisher.confirmed(1, 600);
    assert_eq!(
        sql.column("SELECT body FROM posthouse_messages WHERE body <> 'meanwhile' ORDER BY seq"),
        bodies
    );
    cluster.all_print(&[0, 1, 2], &["list_queues", "name", "messages"], "orders\t601");
}

#[test]
fn replicated_queue_settles_dead_letters_that_a_database_was_late_for() {
    let shop = Shop::postgres();
    let ((cluster, [owner, one, _]), sql) = (Cluster::with_shop(&shop), shop.sql());
    let arguments = table([
        ("x-queue-type", text("quorum")),
        ("x-dead-letter-exchange", text("")),
        ("x-dead-letter-routing-key", text("orders")),
    ]);
    let mut peer = cluster.nodes[one].peer();
    peer.declare(1, &Queue { arguments, ..Queue::durable("jobs") });
    // Only the owner's own mover stops waiting for a database.
    cluster.move_leaders(&["jobs"], owner);
    publish_confirmed(&cluster.nodes[one], "jobs", &["late"]);
    let delivery_tag = peer.get(1, "jobs", false).unwrap().tag;
    sql.run("BEGIN; UPDATE posthouse_owner SET node = node");
    peer.send(1, &Method::BasicReject { delivery_tag, requeue: false });
    // The mover waits less long for the database than its owner does.
    await_problem(&cluster.nodes[owner], "the server does not answer");
    let pending = ["list_queues", "name", "messages_dlx"];
    let await_pending = |row| eventually(|| cluster.nodes[owner].ctl(&pending).contains(row).then_some(()));
    await_pending("jobs\t1");
    sql.run("ROLLBACK");
    await_pending("jobs\t0");
    assert_eq!(sql.column("SELECT body FROM posthouse_messages"), ["late"]);
}

#[test]
fn default_database_is_on_one_node_and_waits_for_it() {
    let mut cluster = Cluster::start();
    let queue = Queue { arguments: table([("x-database", text("default"))]), ..Queue::durable("orders") };
    cluster.nodes[1].peer().declare(1, &queue);
    let owner = cluster.owner_of("default", &[1, 0, 2]);
    let (one, two) = ((owner + 1) % 3, (owner + 2) % 3);
    publish_confirmed(&cluster.nodes[one], "orders", &["before"]);
    let has_file = |node: usize| cluster.nodes[node].data_dir().join("databases").exists();
    assert_eq!([owner, one, two].map(has_file), [true, false, false]);
    cluster.nodes[owner].kill();
    let mut publisher = cluster.nodes[two].peer();
    publisher.select_confirms(1);
    publish(&mut publisher, "orders", &["during"]);
    cluster.all_print(&[one, two], &["list_databases"], "which has its file, is down");
    assert_eq!(
        cluster.nodes[one].http().get("problems").to_string().matches("which has its file").count(),
        1
    );
    cluster.nodes[owner].start_again();
    assert!(matches!(publisher.method(1).get(), Method::BasicAck { .. }));
    assert_eq!(cluster.nodes[one].peer().drain(1, "orders"), ["before", "during"]);
}

#[test]
fn node_that_inherits_a_database_without_its_file_waits_until_the_messages_are_given_up() {
    let mut cluster = Cluster::start();
    let queue = Queue { arguments: table([("x-database", text("default"))]), ..Queue::durable("orders") };
    cluster.nodes[1].peer().declare(1, &queue);
    let owner = cluster.owner_of("default", &[1, 0, 2]);
    let other = (owner + 1) % 3;
    publish_confirmed(&cluster.nodes[other], "orders", &["lost"]);
    cluster.nodes[owner].kill();
    cluster.nodes[owner] = Broker::start(cluster.options[owner].clone());
    let give_up = ["clear_global_parameter", "expected_database.default", "--dry-run"];
    cluster.all_print(&[0, 1, 2], &["list_databases"], &give_up[..2].join(" "));
    cluster.all_print(&[0, 1, 2], &["list_queues", "name", "state"], "orders\tdown");
    assert!(cluster.nodes[other].ctl(&give_up).contains("all messages"));
    assert!(!cluster.nodes[owner].data_dir().join("databases").exists());
    cluster.nodes[other].ctl(&give_up[..2]);
    publish_confirmed(&cluster.nodes[other], "orders", &["new"]);
    assert_eq!(cluster.nodes[other].peer().drain(1, "orders"), ["new"]);
    cluster.all_print(&[0, 1, 2], &["list_global_parameters"], give_up[1]);
}

#[test]
fn outbox_reaches_replicated_queues_and_those_of_other_nodes() {
    let shop = Shop::postgres();
    let ((cluster, [_, one, two]), sql) = (Cluster::with_shop(&shop), shop.sql());
    let mut peer = cluster.nodes[one].peer();
    let limit =
        [("x-max-length", posthouse_testkit::FieldValue::I32(3)), ("x-overflow", text("reject-publish"))];
    peer.declare(1, &Queue { arguments: table(limit), ..Queue::durable("short") });
    peer.declare(1, &crate::cluster::replication::replicated::quorum("replicated"));
    ["orders", "short", "replicated"].iter().for_each(|queue| peer.bind(1, queue, "amq.fanout", ""));
    let bodies: Vec<_> = (0..10).map(|number| number.to_string()).collect();
    sql.run(&bodies.iter().map(|body| insert("amq.fanout", "", body)).collect::<String>());
    await_rows(&sql, "posthouse_outbox", 7);
    let mut consumer = cluster.nodes[two].peer();
    consumer.consume(1, &Consume::no_ack("short"));
    assert_eq!(consumer.messages(1, 10), bodies);
    await_rows(&sql, "posthouse_outbox", 0);
    assert_eq!((peer.drain(1, "orders"), peer.drain(1, "replicated")), (bodies.clone(), bodies));
}

#[test]
fn other_channels_get_their_confirms_through_another_node() {
    let shop = Shop::postgres();
    let (cluster, [_, other, _]) = Cluster::with_shop(&shop);
    crate::databases::channels::only_the_channels_of_a_database_wait(&shop, &cluster.nodes[other]);
}
