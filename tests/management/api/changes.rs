//! An object that is put can be read back unchanged, and is gone after it is deleted.

use posthouse_testkit::{Broker, Consume, Options};
use serde_json::{Value, json};

use crate::management::broker;

/// Puts an object twice and deletes it twice; in between it must have the values that were put.
#[track_caller]
fn expect_kept(http: &posthouse_testkit::HttpClient, path: &str, body: &Value) {
    assert_eq!(http.ask("GET", path).0, 404, "{path}");
    assert_eq!(http.send("PUT", path, body), (201, Value::Null), "{path}");
    assert_eq!(http.send("PUT", path, body), (204, Value::Null), "{path}, again");
    let kept = http.get(path);
    for (field, value) in body.as_object().unwrap() {
        assert_eq!(kept[field], *value, "{path}: {field}");
    }
    assert_eq!(http.ask("DELETE", path), (204, Value::Null), "{path}");
    assert_eq!(http.ask("DELETE", path).0, 404, "{path}, again");
}

#[test]
fn objects_come_back_as_they_were_put() {
    let broker = broker();
    let http = broker.http();
    assert_eq!(http.send("PUT", "vhosts/v", &json!({})).0, 201);
    assert_eq!(http.send("PUT", "users/ann", &json!({"password": "secret", "tags": ""})).0, 201);
    let arguments = json!({"x-max-length": 5, "x-queue-type": "quorum"});
    for (path, body) in [
        ("queues/v/q", json!({"durable": true, "auto_delete": false, "arguments": arguments})),
        ("exchanges/v/x", json!({"type": "topic", "durable": true, "auto_delete": false, "internal": true})),
        (
            "policies/v/p",
            json!({"pattern": "^a", "definition": {"max-length": 3}, "priority": 2, "apply-to": "queues"}),
        ),
        (
            "operator-policies/v/o",
            json!({"pattern": "", "definition": {"max-length": 3}, "apply-to": "queues"}),
        ),
        ("permissions/v/ann", json!({"configure": "^a", "write": ".*", "read": ""})),
        ("users/bob", json!({"tags": ["monitoring"], "password_hash": ""})),
        ("global-parameters/g", json!({"value": {"a": [1]}})),
        ("vhosts/w", json!({"description": "d", "tags": ["a"], "default_queue_type": "quorum"})),
    ] {
        expect_kept(&http, path, &body);
    }
}

#[test]
fn binding_is_found_by_the_location_of_its_answer() {
    let broker = broker();
    let http = broker.http();
    assert_eq!(http.send("PUT", "queues/%2F/q", &json!({"durable": true})).0, 201);
    let body = json!({"routing_key": "a b/#", "arguments": {"n": 1}}).to_string();
    let made = http.call("POST", "bindings/%2F/e/amq.topic/q/q", Some(("application/json", &body)));
    assert_eq!(made.status, 201);
    let location = made.head.lines().find_map(|line| line.strip_prefix("location: ")).unwrap();
    // It is relative to the path of the request.
    let location = &format!("bindings/%2F/e/amq.topic/q/{location}");
    let binding = http.get(location);
    assert_eq!((&binding["routing_key"], &binding["arguments"]), (&json!("a b/#"), &json!({"n": 1})));
    assert_eq!(http.ask("DELETE", location).0, 204);
    assert_eq!(http.ask("GET", location).0, 404);
}

#[test]
fn limits_are_set_one_by_one() {
    let broker = broker();
    let http = broker.http();
    assert_eq!(http.send("PUT", "vhost-limits/%2F/max-queues", &json!({"value": 1})).0, 204);
    assert_eq!(http.send("PUT", "vhost-limits/%2F/max-connections", &json!({"value": 7})).0, 204);
    let limits = json!([{"vhost": "/", "value": {"max-queues": 1, "max-connections": 7}}]);
    assert_eq!(http.get("vhost-limits/%2F"), limits);
    assert_eq!(http.send("PUT", "queues/%2F/a", &json!({})).0, 201);
    assert_eq!(http.send("PUT", "queues/%2F/b", &json!({})).0, 400);
    for limit in ["max-queues", "max-connections"] {
        assert_eq!(http.ask("DELETE", &format!("vhost-limits/%2F/{limit}")).0, 204);
    }
    assert_eq!(http.get("vhost-limits"), json!([]));
    assert_eq!(http.send("PUT", "user-limits/guest/max-channels", &json!({"value": 3})).0, 204);
    assert_eq!(http.get("user-limits/guest"), json!([{"user": "guest", "value": {"max-channels": 3}}]));
}

#[test]
fn definitions_move_from_one_broker_to_another() {
    let (from, to) = (broker(), broker());
    let (from, to) = (from.http(), to.http());
    from.send("PUT", "vhosts/v", &json!({"description": "moved"}));
    from.send("PUT", "queues/v/q", &json!({"durable": true}));
    from.send("PUT", "queues/%2F/other", &json!({"durable": true}));
    let all = from.get("definitions");
    assert_eq!(to.send("POST", "definitions", &all), (204, Value::Null));
    assert_eq!(to.get("vhosts/v")["description"], "moved");
    assert_eq!(to.get("queues/v/q")["durable"], json!(true));
    let one = from.get("definitions/v");
    assert_eq!((&one["queues"][0]["vhost"], &one["original_vhost_name"]), (&Value::Null, &json!("v")));
    to.send("PUT", "vhosts/w", &json!({}));
    assert_eq!(to.send("POST", "definitions/w", &one), (204, Value::Null));
    assert_eq!(to.get("queues/w")[0]["name"], "q");
}

#[test]
fn queue_is_purged_and_deleted_if_nobody_needs_it() {
    let broker = broker();
    let (http, mut peer) = (broker.http(), broker.peer());
    http.send("PUT", "queues/%2F/q", &json!({}));
    peer.publish(1, "", "q", "x");
    peer.counts(1, "q");
    assert_eq!(http.ask("DELETE", "queues/%2F/q?if-empty=true").0, 400);
    assert_eq!(http.ask("DELETE", "queues/%2F/q/contents").0, 204);
    assert_eq!(peer.counts(1, "q"), (0, 0));
    peer.consume(1, &Consume { consumer_tag: "c", ..Consume::from("q") });
    assert_eq!(http.ask("DELETE", "queues/%2F/q?if-unused=true").0, 400);
    peer.cancel(1, "c");
    assert_eq!(http.ask("DELETE", "queues/%2F/q?if-unused=true").0, 204);
}

#[test]
fn closed_connection_is_told_the_reason() {
    let broker = broker();
    let (http, mut peer) = (broker.http(), broker.peer());
    let name = http.get("connections")[0]["name"].as_str().unwrap().replace(' ', "%20").replace('>', "%3E");
    assert_eq!(http.ask("DELETE", &format!("connections/{name}")).0, 204);
    assert!(peer.connection_closed().reply_text.contains("Closed via management API"));
}

#[test]
fn super_streams_are_created_and_quorum_queues_tell_their_replicas() {
    let broker = Broker::start(Options::memory().http().standalone("it expects the only replica of a queue"));
    let http = broker.http();
    let path = "stream/super-streams/%2F/orders";
    assert_eq!(http.send("PUT", path, &json!({"partitions": 2, "arguments": {"x-max-age": "1D"}})).0, 201);
    for partition in ["orders-0", "orders-1"] {
        let queue = http.get(&format!("queues/%2F/{partition}"));
        assert_eq!((&queue["type"], &queue["arguments"]["x-max-age"]), (&json!("stream"), &json!("1D")));
    }
    let (status, refusal) = http.send("PUT", path, &json!({"partitions": 2, "binding-keys": "a"}));
    assert_eq!((status, refusal["error"].as_str()), (400, Some("bad_request")));
    let arguments = json!({"x-queue-type": "quorum"});
    http.send("PUT", "queues/%2F/safe", &json!({"durable": true, "arguments": arguments}));
    let node = http.get("overview")["node"].clone();
    let replicas = http.get("queues/quorum/%2F/safe/status");
    assert_eq!(
        replicas,
        json!([{"Node Name": node, "Raft State": "leader", "Membership": "voter", "Term": 1}])
    );
    assert_eq!(http.ask("GET", "queues/quorum/%2F/orders-0/status").0, 400);
    let start = |node: &str| http.send("POST", &format!("vhosts/%2F/start/{node}"), &json!({})).0;
    assert_eq!([start(node.as_str().unwrap()), start("rabbit@elsewhere")], [204, 404]);
}
