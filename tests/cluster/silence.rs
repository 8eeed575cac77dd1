//! Operators' actions that need a silent node.

use std::time::{Duration, Instant};

use posthouse_testkit::Queue;
use posthouse_testkit::calls::persistent;
use rustix::process::Signal;
use serde_json::json;

use super::first_member::store;
use super::{Cluster, name};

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
