//! Deletions at a node that has missed the declaration, and declarations after a deletion that it has missed.

use posthouse_testkit::calls::persistent;
use posthouse_testkit::{Exchange, FieldTable, Method, Peer, Queue};
use rustix::process::Signal;

use crate::cluster::Cluster;
use crate::cluster::membership::first_member::store;
use crate::cluster::replication::replicated::quorum;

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

/// Declares a queue, and an exchange of the same name that is deleted with it.
fn declare_bound(peer: &mut Peer, name: &str, kind: &str) {
    peer.declare(1, &if kind == "quorum" { quorum(name) } else { Queue::durable(name) });
    peer.declare_exchange(
        1,
        &Exchange { durable: true, auto_delete: true, ..Exchange::named(name, "fanout") },
    );
    peer.bind(1, name, name, "");
}

/// Replaces queues of all kinds, and an exchange, while a node is away. It also misses so many other changes.
fn declare_again_while_a_node_is_away(mut cluster: Cluster, other_changes: u32) {
    let mut ahead = cluster.nodes[0].peer();
    let kinds = [("classic", "classic"), ("classic", "quorum"), ("quorum", "classic"), ("quorum", "quorum")];
    let queues = kinds.map(|(old, new)| (format!("{old}-then-{new}"), old, new));
    for (name, old, _) in &queues {
        declare_bound(&mut ahead, name, old);
        crate::cluster::publish(&mut ahead, name, "", "old");
        ahead.await_counts(1, name, (1, 0));
    }
    ahead.declare(1, &Queue::durable("kept"));
    let route = |peer: &mut Peer, kind| {
        peer.declare_exchange(1, &Exchange { durable: true, ..Exchange::named("retyped", kind) });
        peer.bind(1, "kept", "retyped", "");
    };
    route(&mut ahead, "direct");
    cluster.nodes[2].stop();
    for (name, _, new) in &queues {
        ahead.delete(1, name);
        declare_bound(&mut ahead, name, new);
    }
    ahead.call(1, &Method::ExchangeDelete { exchange: "retyped", if_unused: false, nowait: false });
    route(&mut ahead, "fanout");
    for _ in 0..other_changes / 2 {
        ahead.bind(1, "kept", "amq.direct", "");
        ahead.unbind(1, "kept", "amq.direct", "");
    }
    cluster.nodes[2].start_again();
    let mut behind = cluster.nodes[2].peer();
    let names = queues.iter().map(|(name, ..)| (&**name, &**name));
    for (exchange, queue) in names.chain([("retyped", "kept")]) {
        crate::cluster::publish(&mut behind, exchange, "", "new");
        ahead.await_counts(1, queue, (1, 0));
        assert_eq!(behind.drain(1, queue), ["new"], "{queue}");
    }
}

#[test]
fn node_that_has_missed_deletions_uses_the_next_queues_of_those_names() {
    declare_again_while_a_node_is_away(Cluster::start(), 0);
}

#[test]
fn node_that_gets_a_snapshot_uses_the_next_queues_of_deleted_names() {
    let cluster = Cluster::start_with(|options| options.set("FAILPOINTS", "definitions.long_log=skip"));
    cluster.nodes[0].await_fail_point("definitions.long_log");
    // More than the log keeps.
    declare_again_while_a_node_is_away(cluster, 80);
}
