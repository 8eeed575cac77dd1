//! Deletions at a node that has missed the declaration.

use posthouse_testkit::calls::persistent;
use posthouse_testkit::{Exchange, FieldTable, Method, Peer, Queue};
use rustix::process::Signal;

use super::Cluster;
use super::first_member::store;
use super::replicated::quorum;

#[test]
fn node_that_has_missed_declarations_deletes_them_under_the_usual_conditions() {
    let mut cluster = Cluster::start();
    let delete = |queue, if_empty| Method::QueueDelete { queue, if_unused: false, if_empty, nowait: false };
    let (routing_key, arguments) = ("missed", FieldTable::default);
    let removals = [
        (delete("missed-quorum", false), "QueueDeleteOk"),
        (delete("missed-classic", true), "QueueDeleteOk"),
        (delete("full", true), "reply_code: 406"),
        (delete("never-declared", false), "QueueDeleteOk"),
        (Method::ExchangeDelete { exchange: "missed", if_unused: false, nowait: false }, "ExchangeDeleteOk"),
        (
            Method::QueueUnbind {
                queue: "full",
                exchange: "amq.direct",
                routing_key,
                arguments: arguments(),
            },
            "QueueUnbindOk",
        ),
        (
            Method::ExchangeUnbind {
                destination: "amq.fanout",
                source: "amq.direct",
                routing_key,
                nowait: false,
                arguments: arguments(),
            },
            "ExchangeUnbindOk",
        ),
    ];
    let mut behind: Vec<_> = removals.iter().map(|_| cluster.nodes[2].peer()).collect();
    cluster.nodes[2].process().signal(Signal::STOP);
    let mut ahead = cluster.nodes[0].peer();
    ahead.declare(1, &quorum("missed-quorum"));
    ahead.declare(1, &Queue::durable("missed-classic"));
    ahead.declare(1, &Queue::durable("full"));
    ahead.declare_exchange(1, &Exchange::named("missed", "topic"));
    ahead.bind(1, "full", "amq.direct", routing_key);
    ahead.bind_exchange(1, "amq.fanout", "amq.direct", routing_key);
    store(&mut ahead, ("", "full"), "stays", persistent());

    behind.iter_mut().zip(&removals).for_each(|(peer, (method, _))| peer.send(1, method));
    cluster.nodes[2].process().signal(Signal::CONT);
    for (peer, (method, expected)) in behind.iter_mut().zip(&removals) {
        let reply = format!("{:?}", peer.method(1).get());
        assert!(reply.contains(expected), "{method:?}: {reply}");
    }
    for listing in ["list_queues", "list_exchanges", "list_bindings"] {
        cluster.none_prints(&[0, 1, 2], &[listing], "missed");
    }
    assert_eq!(ahead.drain(1, "full"), ["stays"]);
}

#[test]
fn node_that_has_missed_a_deletion_uses_the_next_classic_queue_of_that_name() {
    let mut cluster = Cluster::start();
    let mut home = cluster.nodes[0].peer();
    let declare = |home: &mut Peer| {
        home.declare(1, &Queue::durable("orders"));
        home.declare_exchange(
            1,
            &Exchange { durable: true, auto_delete: true, ..Exchange::named("shop", "fanout") },
        );
        home.bind(1, "orders", "shop", "");
    };
    declare(&mut home);
    cluster.nodes[2].stop();
    home.delete(1, "orders");
    declare(&mut home);
    cluster.nodes[2].start_again();
    let mut behind = cluster.nodes[2].peer();
    super::publish(&mut behind, "shop", "", "new");
    home.await_counts(1, "orders", (1, 0));
    assert_eq!(behind.drain(1, "orders"), ["new"]);
}
