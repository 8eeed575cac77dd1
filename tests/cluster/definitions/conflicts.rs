//! Changes that a node applies at once, and that a change of another node overtakes.

use std::process::Stdio;
use std::thread;

use posthouse_testkit::calls::persistent;
use posthouse_testkit::{Broker, Exchange, FieldTable, Method, Peer, Queue, program};
use rustix::process::Signal;
use serde_json::json;

use super::races::reply_code;
use crate::cluster::Cluster;
use crate::cluster::membership::first_member::store;

#[test]
fn binding_keeps_its_unused_exchange_or_is_refused() {
    let cluster = Cluster::start();
    let mut peers: Vec<_> = cluster.nodes.iter().map(Broker::peer).collect();
    peers[0].declare(1, &Queue::durable("old"));
    peers[0].declare(1, &Queue::durable("new"));
    for round in 0..36 {
        let (exchange, upstream) = (&*format!("x{round}"), &*format!("upstream{round}"));
        let (remover, binder, auto_delete) = (round % 3, (round + 1 + round % 2) % 3, round < 24);
        let (peer, arguments) = (&mut peers[remover], FieldTable::default);
        peer.declare_exchange(1, &Exchange { auto_delete, ..Exchange::named(exchange, "fanout") });
        peer.declare_exchange(1, &Exchange { auto_delete: true, ..Exchange::named(upstream, "fanout") });
        peer.bind_exchange(1, exchange, upstream, "");
        if auto_delete {
            peer.bind(1, "old", exchange, "");
            peer.send(
                1,
                &Method::QueueUnbind { queue: "old", exchange, routing_key: "", arguments: arguments() },
            );
        } else {
            peer.send(1, &Method::ExchangeDelete { exchange, if_unused: true, nowait: false });
        }
        let bind = Method::QueueBind {
            queue: "new",
            exchange,
            routing_key: "",
            nowait: false,
            arguments: arguments(),
        };
        peers[binder].send(1, &bind);
        let codes = [binder, remover].map(|node| reply_code(&mut peers[node]));
        let stays = codes != [404, 200];
        assert!(!stays || codes == [200, if auto_delete { 200 } else { 406 }], "round {round}: {codes:?}");
        for peer in &mut peers {
            peer.send(1, &Exchange { passive: true, ..Exchange::named(upstream, "fanout") }.method());
            assert_eq!(reply_code(peer), if stays { 200 } else { 404 }, "round {round}");
            if stays {
                store(peer, (upstream, ""), "routed", persistent());
                assert_eq!(peer.drain(1, "new"), ["routed"], "round {round}");
            }
        }
    }
}

#[test]
fn import_and_super_streams_report_the_names_that_they_lose() {
    let mut cluster = Cluster::start();
    let file = tempfile::NamedTempFile::new().unwrap();
    let document = json!({
        "queues": [{"vhost": "/", "name": "imported", "durable": true, "arguments": {"x-max-length": 9}}],
        "exchanges": [{"vhost": "/", "name": "imported", "type": "topic", "durable": true}],
        "bindings": [
            {"vhost": "/", "source": "imported", "destination": "imported", "destination_type": "queue",
             "routing_key": "key"}
        ],
    });
    std::fs::write(&file, document.to_string()).unwrap();
    let words = ["import_definitions", file.path().to_str().unwrap()];
    let import = overtake(&mut cluster, words, "queue\tkey", |ahead| {
        ahead.declare(1, &Queue::durable("imported"));
        ahead.declare_exchange(1, &Exchange { durable: true, ..Exchange::named("imported", "fanout") });
    });
    store(&mut cluster.nodes[2].peer(), ("imported", "key"), "routed", persistent());
    let first = overtake(&mut cluster, ["add_super_stream", "first"], "first-2", |ahead| {
        ahead.declare(1, &Queue::durable("first-1"));
    });
    let second = overtake(&mut cluster, ["add_super_stream", "second"], "second-2", |ahead| {
        ahead.declare_exchange(1, &Exchange::named("second", "fanout"));
    });
    for kind in ["queue", "exchange"] {
        let left_out = format!("{kind} 'imported' in vhost '/': it exists and stays as it is");
        assert!(import.1.contains(&left_out), "{import:?}");
    }
    assert!(!first.0 && first.1.contains("queue 'first-1' in vhost '/' already exists"), "{first:?}");
    assert!(!second.0 && second.1.contains("exchange 'second' in vhost '/' already exists"), "{second:?}");
    for node in &cluster.nodes {
        assert_eq!(
            node.http().get("queues?columns=name"),
            json!([{"name": "first-1"}, {"name": "imported"}])
        );
        assert!(!node.ctl(&["list_exchanges"]).contains("first"));
    }
    cluster.nodes[0].peer().await_counts(1, "imported", (1, 0));
}

/// Runs a command on a lone node until it shows a binding, and lets the majority decide on `rival` first. Returns
/// whether the command succeeded, and what it printed.
fn overtake(cluster: &mut Cluster, words: [&str; 2], binding: &str, rival: fn(&mut Peer)) -> (bool, String) {
    (0..2).for_each(|node| cluster.nodes[node].kill());
    let mut ctl = program();
    ctl.args(["ctl", "--data-dir"]).arg(cluster.nodes[2].data_dir()).args(words);
    let running = ctl.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    cluster.all_print(&[2], &["list_bindings"], binding);
    cluster.nodes[2].process().signal(Signal::STOP);
    thread::scope(|scope| {
        cluster.nodes[..2].iter_mut().for_each(|node| _ = scope.spawn(|| node.start_again()));
    });
    rival(&mut cluster.nodes[0].peer());
    cluster.nodes[2].process().signal(Signal::CONT);
    let output = running.wait_with_output().unwrap();
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}
