//! Publishing and getting messages by HTTP.

use posthouse_testkit::HttpClient;
use serde_json::{Value, json};

use crate::management::broker;

fn publish(http: &HttpClient, exchange: &str, key: &str, payload: &str) -> (u16, Value) {
    let body = json!({
        "routing_key": key, "payload": payload, "payload_encoding": "string",
        "properties": {"priority": 3, "headers": {"n": 1}},
    });
    http.send("POST", &format!("exchanges/%2F/{exchange}/publish"), &body)
}

fn get(http: &HttpClient, ackmode: &str, count: u64) -> Vec<Value> {
    let body = json!({"count": count, "ackmode": ackmode, "encoding": "auto"});
    let (status, messages) = http.send("POST", "queues/%2F/q/get", &body);
    assert_eq!(status, 200, "{messages}");
    messages.as_array().unwrap().clone()
}

#[test]
fn message_is_seen_without_a_trace_and_taken() {
    let broker = broker();
    let http = broker.http();
    http.send("PUT", "queues/%2F/q", &json!({}));
    assert_eq!(publish(&http, "amq.default", "q", "first"), (200, json!({"routed": true})));
    assert_eq!(publish(&http, "amq.default", "q", "second"), (200, json!({"routed": true})));
    assert_eq!(publish(&http, "amq.topic", "nosuch", "x"), (200, json!({"routed": false})));
    let first = json!({
        "payload_bytes": 5, "redelivered": false, "exchange": "", "routing_key": "q", "message_count": 1,
        "properties": {"priority": 3, "headers": {"n": 1}}, "payload": "first", "payload_encoding": "string",
    });
    for _ in 0..2 {
        assert_eq!(get(&http, "ack_requeue_true", 1), std::slice::from_ref(&first));
    }
    assert_eq!(get(&http, "ack_requeue_false", 1), [first]);
    assert_eq!(get(&http, "reject_requeue_true", 5)[0]["payload"], "second");
    assert_eq!(get(&http, "reject_requeue_false", 5)[0]["redelivered"], json!(true));
    assert_eq!(get(&http, "ack_requeue_false", 5), Vec::<Value>::new());
}

#[test]
fn payload_is_cut_and_encoded_as_asked() {
    let broker = broker();
    let http = broker.http();
    http.send("PUT", "queues/%2F/q", &json!({}));
    publish(&http, "amq.default", "q", "hello");
    let body = json!({"count": 1, "ackmode": "ack_requeue_true", "encoding": "base64", "truncate": 3});
    let message = http.send("POST", "queues/%2F/q/get", &body).1[0].clone();
    assert_eq!((&message["payload"], &message["payload_bytes"]), (&json!("aGVs"), &json!(5)));
}

#[test]
fn wrong_messages_are_refused() {
    let broker = broker();
    let http = broker.http();
    http.send(
        "PUT",
        "queues/%2F/q",
        &json!({"arguments": {"x-max-length": 0, "x-overflow": "reject-publish"}}),
    );
    let (status, full) = publish(&http, "amq.default", "q", "x");
    assert_eq!((status, &full["error"]), (400, &json!("bad_request")));
    assert_eq!(publish(&http, "nosuch", "q", "x").1["reason"], "exchange_not_found");
    let body = json!({"routing_key": "q", "payload": "x", "payload_encoding": "foo", "properties": {}});
    let refused = http.send("POST", "exchanges/%2F/amq.default/publish", &body);
    assert_eq!((refused.0, &refused.1["reason"]), (400, &json!(["unsupported_encoding", "foo"])));
    assert_eq!(http.send("POST", "queues/%2F/nosuch/get", &json!({})).1["reason"], "queue_not_found");
}
