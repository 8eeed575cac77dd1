//! Logins of the console, leases and `ctl --node` do not depend on the node that is reached.

use posthouse_testkit::{Broker, HttpClient, Queue, TIMEOUT};
use serde_json::{Value, json};

use crate::cluster::replication::replicated::{publish, quorum};
use crate::cluster::{Cluster, eventually, name};

/// Returns the cookie.
fn log_in(node: &Broker) -> String {
    let answer = node.http().call("POST", "session", None);
    let cookie = answer.head.lines().find_map(|line| line.strip_prefix("set-cookie: ")).unwrap();
    cookie.split(';').next().unwrap().to_owned()
}

fn session(node: &Broker, method: &str, cookie: &str) -> u16 {
    let browser = HttpClient::stranger(node.http_address()).with_header("X-Console: 1");
    browser.with_header(&format!("Cookie: {cookie}")).ask(method, "session").0
}

#[test]
fn logins_and_logouts_hold_on_all_nodes_also_those_that_were_down() {
    let mut cluster = Cluster::start();
    let nodes = &mut cluster.nodes;
    let on_all = |nodes: &[Broker], cookie: &str| [0, 1, 2].map(|node| session(&nodes[node], "GET", cookie));
    let (first, unused) = (log_in(&nodes[2]), log_in(&nodes[2]));
    assert_eq!(on_all(nodes, &first), [200; 3]);
    assert_eq!(on_all(nodes, &format!("{first}x")), [401; 3]);

    nodes[2].kill();
    assert_eq!(session(&nodes[0], "GET", &unused), 200);
    assert_eq!(session(&nodes[1], "DELETE", &first), 200);
    let second = log_in(&nodes[0]);
    nodes[2].start_again();
    assert_eq!(on_all(nodes, &first), [401; 3]);
    assert_eq!(on_all(nodes, &second), [200; 3]);
    nodes[1].ctl(&["change_password", "guest", "another"]);
    assert_eq!(on_all(nodes, &second), [401; 3]);
}

#[test]
fn any_node_settles_a_lease_for_its_user() {
    let mut cluster = Cluster::start();
    let http: Vec<_> = cluster.nodes.iter().map(Broker::http).collect();
    cluster.nodes[0].ctl(&["add_user", "other", "pw"]);
    cluster.nodes[0].ctl(&["set_user_tags", "other", "management"]);
    let other = HttpClient::new(cluster.nodes[2].http_address(), "other", "pw");
    let (mut peer, mut lease) = (cluster.nodes[0].peer(), String::new());
    for queue in [Queue::durable("orders"), quorum("orders")] {
        peer.declare(1, &queue);
        (0..3).for_each(|_| publish(&mut peer, "m"));
        assert_eq!(peer.counts(1, "orders"), (3, 0));
        let (_, leased) = http[1].send("POST", "queues/%2F/orders/leases", &json!({"count": 3}));
        lease = format!("leases/{}", leased["lease"].as_str().unwrap());
        assert_eq!(other.ask("DELETE", &lease).0, 404);
        let first = json!({"tags": [leased["messages"][0]["tag"]]});
        assert_eq!(
            http[2].send("POST", &format!("{lease}/acknowledge"), &first),
            (200, json!({"messages": 1}))
        );
        assert_eq!(http[0].ask("DELETE", &lease), (200, json!({"messages": 2})));
        assert_eq!(peer.counts(1, "orders"), (2, 0));
        assert_eq!(http[2].ask("DELETE", &lease).0, 404);
        assert_eq!(http[1].ask("DELETE", "queues/%2F/orders/contents").0, 204);
        assert_eq!(peer.counts(1, "orders"), (0, 0));
        assert_eq!(http[2].ask("DELETE", "queues/%2F/orders").0, 204);
    }
    cluster.nodes[1].kill();
    assert_eq!(http[0].ask("DELETE", &lease).0, 503);
}

#[test]
fn command_runs_on_the_named_node_or_nowhere() {
    let mut cluster = Cluster::start();
    let [here, there, _] = &mut cluster.nodes[..] else { panic!("three nodes") };
    let named = name(1);
    let on_named = |words: &[&str]| here.ctl(&[&["-n", &named], words].concat());
    let status: Value = serde_json::from_str(&on_named(&["status", "--formatter", "json"])).unwrap();
    assert_eq!(status["pid"], there.process().id());
    on_named(&["declare_queue", "orders"]);
    assert_eq!(here.ctl(&["list_queues", "node"]).trim(), named);
    on_named(&["publish", "orders", "a payload"]);
    assert!(on_named(&["get", "orders", "--ack"]).contains("a payload"));
    assert_eq!(there.ctl(&["list_queues", "messages"]).trim(), "0");
    assert_eq!(here.ctl_refused(&["-n", "rabbit-2", "delete_user", "x"]), "user 'x' does not exist");
    for unknown in ["rabbit", "rabbit@localhost", "rabbit-1@elsewhere", ""] {
        let refusal = here.ctl_refused(&["-n", unknown, "stop"]);
        assert!(refusal.starts_with("--node: expected one of rabbit-"), "{refusal}");
    }

    on_named(&["stop"]);
    assert!(there.process().wait(TIMEOUT).success());
    let unreachable = format!("node '{named}' is not available: it is stopped or cannot be reached");
    eventually(|| (here.ctl_refused(&["-n", &named, "stop"]) == unreachable).then_some(()));
    here.ctl(&["-n", &name(0), "ping"]);
    let refusal = there.ctl_refused(&["-n", &name(0), "reset"]);
    assert_eq!(refusal, "reset: expected the data directory of rabbit-1@test, got that of rabbit-2@test");
    there.ctl(&["-n", &named, "reset"]);
}
