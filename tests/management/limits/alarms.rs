//! Calls that add messages are refused during an alarm.

use posthouse_testkit::{Broker, Options};
use serde_json::json;

use crate::management::eventually;

#[test]
fn alarm_refuses_publishes_and_copies_and_fails_the_aliveness_test() {
    let mut broker = Broker::start(Options::log().http());
    let http = broker.http();
    for queue in ["a", "b"] {
        assert_eq!(http.send("PUT", &format!("queues/%2F/{queue}"), &json!({"durable": true})).0, 201);
    }
    let batch = json!({"messages": [{"routing_key": "a", "payload": "x"}]});
    assert_eq!(http.send("POST", "exchanges/%2F/amq.default/messages", &batch).0, 200);
    assert_eq!(http.ask("GET", "aliveness-test/%2F").0, 200);
    broker.stop();
    broker.start_again_with(Options::log().http().set("POSTHOUSE__DISK__FREE_LIMIT", 1_u64 << 50));
    let http = broker.http();
    eventually(|| (http.ask("GET", "aliveness-test/%2F").0 == 503).then_some(()));
    let single = json!({"routing_key": "b", "properties": {}, "payload": "x", "payload_encoding": "string"});
    for (path, body, expected) in [
        ("exchanges/%2F/amq.default/publish", single, 400),
        ("exchanges/%2F/amq.default/messages", batch, 400),
        ("queues/%2F/a/messages/copy", json!({"to": "b"}), 503),
    ] {
        let (status, refusal) = http.send("POST", path, &body);
        assert_eq!(status, expected, "{path}: {refusal}");
        assert_eq!(refusal["reason"], "publishers are blocked: the broker is low on disk", "{path}");
    }
    assert!(broker.ctl_refused(&["copy_messages", "a", "b"]).contains("low on disk"));
    assert_eq!(http.get("queues/%2F/b/messages"), json!([]));
    assert_eq!(http.send("POST", "queues/%2F/a/messages/purge", &json!({})).1["messages"], 1);
}
