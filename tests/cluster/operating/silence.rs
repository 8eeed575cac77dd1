//! Operators' actions that need a silent node.

use std::time::{Duration, Instant};

use posthouse_testkit::calls::persistent;
use posthouse_testkit::{Queue, table, text};
use rustix::process::Signal;
use serde_json::json;

use crate::cluster::membership::first_member::store;
use crate::cluster::{Cluster, name};
use crate::management::eventually;

/// A second, and time for a busy machine; the link to a paused node lasts five.
const SOON: Duration = Duration::from_secs(3);

#[test]
fn actions_that_need_a_paused_node_fail_soon_and_name_it() {
    let mut cluster = Cluster::start();
    let mut home = cluster.nodes[2].peer();
    home.declare(1, &Queue::durable("orders"));
    store(&mut home, ("", "orders"), "stays", persistent());
    let (http, mut reached) = (cluster.nodes[0].http(), cluster.nodes[1].peer());
    cluster.nodes[2].process().signal(Signal::STOP);
    assert!(cluster.nodes[0].ctl_refused(&["-n", &name(2), "stop"]).contains(&name(2)));
    for (method, path, expected) in [
        ("GET", "queues/%2F/orders/messages", 404),
        ("DELETE", "queues/%2F/orders/contents", 404),
        ("DELETE", "queues/%2F/orders", 404),
        ("DELETE", "connections/username/guest", 503),
        ("DELETE", "connections/unknown", 503),
    ] {
        let began = Instant::now();
        let (status, body) = http.ask(method, path);
        assert!(began.elapsed() < SOON, "{path}: {:?}", began.elapsed());
        assert!(status == expected && body.to_string().contains(&name(2)), "{path}: {status} {body}");
    }
    assert_eq!(reached.connection_closed().reply_code, 320);
    let commands: [&[&str]; 3] =
        [&["purge_queue", "orders"], &["close_all_connections", "why"], &["trace_on"]];
    for words in commands {
        let refusal = cluster.nodes[0].ctl_refused(words);
        assert!(refusal.contains(&name(2)), "{words:?}: {refusal}");
    }
    assert_eq!(http.send("PUT", "vhosts/new", &json!({"tracing": false})).0, 201);
    cluster.nodes[2].process().signal(Signal::CONT);
    cluster.all_print(&[2], &["list_vhosts"], "new");
    cluster.all_print(&[0], &["list_queues", "name", "messages"], "orders\t1");
}

#[test]
fn calls_that_need_a_lost_majority_fail_soon_and_change_nothing() {
    let mut cluster = Cluster::start();
    let mut peer = cluster.nodes[0].peer();
    let arguments = table([("x-queue-type", text("quorum"))]);
    peer.declare(1, &Queue { arguments, ..Queue::durable("orders") });
    store(&mut peer, ("", "orders"), "stays", persistent());
    (1..3).for_each(|node| cluster.nodes[node].kill());
    let http = cluster.nodes[0].http();
    eventually(|| (http.ask("GET", "health/checks/is-in-service").0 == 503).then_some(()));
    let get = json!({"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"});
    let batch = json!({"messages": [{"routing_key": "orders", "payload": "refused"}]});
    for (method, path, body, expected) in [
        ("POST", "queues/%2F/orders/get", Some(get), 404),
        ("POST", "queues/%2F/orders/leases", Some(json!({})), 404),
        ("POST", "exchanges/%2F/amq.default/messages", Some(batch), 400),
        ("GET", "queues/%2F/orders/messages", None, 404),
        ("DELETE", "queues/%2F/orders/contents", None, 404),
    ] {
        let began = Instant::now();
        let (status, answer) =
            body.map_or_else(|| http.ask(method, path), |body| http.send(method, path, &body));
        assert!(began.elapsed() < SOON, "{path}: {:?}", began.elapsed());
        assert_eq!(status, expected, "{path}: {answer}");
    }
    assert!(!cluster.nodes[0].ctl(&["list_replicas", "state"]).contains("leader"));
    cluster.nodes[1].start_again();
    store(&mut cluster.nodes[0].peer(), ("", "orders"), "later", persistent());
    assert_eq!(peer.drain(1, "orders"), ["stays", "later"]);
}
