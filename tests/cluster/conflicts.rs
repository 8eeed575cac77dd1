//! Changes that a node applies at once, and that a change of another node overtakes.

use std::process::Stdio;
use std::thread;

use posthouse_testkit::calls::persistent;
use posthouse_testkit::{Broker, Exchange, FieldTable, Method, Queue, program};
use rustix::process::Signal;
use serde_json::json;

use super::Cluster;
use super::first_member::store;
use super::races::reply_code;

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
    (0..2).for_each(|node| cluster.nodes[node].kill());
    let commands = [
        (["import_definitions", file.path().to_str().unwrap()], "queue\tkey"),
        (["add_super_stream", "first"], "first-2"),
        (["add_super_stream", "second"], "second-2"),
    ];
    let running = commands.map(|(words, binding)| {
        let mut ctl = program();
        ctl.args(["ctl", "--data-dir"]).arg(cluster.nodes[2].data_dir()).args(words);
        let running = ctl.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        cluster.all_print(&[2], &["list_bindings"], binding);
        running
    });
    cluster.nodes[2].process().signal(Signal::STOP);
    thread::scope(|scope| {
        cluster.nodes[..2].iter_mut().for_each(|node| _ = scope.spawn(|| node.start_again()))
    });
    let mut ahead = cluster.nodes[0].peer();
    for (queue, exchange) in [("imported", "imported"), ("first-1", "second")] {
        ahead.declare(1, &Queue::durable(queue));
        ahead.declare_exchange(1, &Exchange::named(exchange, "fanout"));
    }
    cluster.nodes[2].process().signal(Signal::CONT);

    let [import, first, second] = running.map(|ctl| {
        let output = ctl.wait_with_output().unwrap();
        (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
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
        store(&mut node.peer(), ("imported", "key"), "routed", persistent());
    }
    ahead.await_counts(1, "imported", (3, 0));
}
