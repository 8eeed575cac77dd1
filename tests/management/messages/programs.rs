//! Programs without a client library publish and consume, and operators look into queues and move messages.

use posthouse_testkit::{Broker, Consume, HttpClient, Queue, repeat_if_slow};
use serde_json::{Value, json};

use crate::management::{broker, eventually};

fn declare(broker: &Broker, queues: &[&str]) -> HttpClient {
    let http = broker.http();
    for queue in queues {
        assert_eq!(http.send("PUT", &format!("queues/%2F/{queue}"), &json!({"durable": true})).0, 201);
    }
    http
}

fn publish(http: &HttpClient, payloads: &[Value]) {
    let message = |payload: &Value| json!({"routing_key": "work", "payload": payload});
    let messages: Vec<Value> = payloads.iter().map(message).collect();
    let path = "exchanges/%2F/amq.default/messages";
    let published = http.send("POST", path, &json!({"messages": messages}));
    assert_eq!(published, (200, json!({"published": payloads.len(), "refused": null})));
}

fn payloads(messages: &Value) -> Vec<&str> {
    messages.as_array().unwrap().iter().map(|message| message["payload"].as_str().unwrap()).collect()
}

#[test]
fn leased_messages_return_unless_they_are_acknowledged() {
    repeat_if_slow(1_000, |limit| {
        let broker = broker();
        let http = declare(&broker, &["work"]);
        publish(&http, &[json!("a"), json!({"b": 1}), json!("c")]);
        let request = json!({"count": 2, "visibility": limit.ms / 1_000});
        limit.start();
        let (status, leased) = http.send("POST", "queues/%2F/work/leases", &request);
        assert_eq!((status, payloads(&leased["messages"])), (200, vec!["a", "{\"b\":1}"]));
        assert_eq!(leased["messages"][1]["properties"]["content_type"], "application/json");
        let lease = leased["lease"].as_str().unwrap();
        let acknowledged = http.send("POST", &format!("leases/{lease}/acknowledge"), &json!({"tags": [1]}));
        limit.stop();
        assert_eq!(acknowledged, (200, json!({"messages": 1})));
        let messages = eventually(|| {
            let messages = http.get("queues/%2F/work/messages");
            (messages.as_array().unwrap().len() == 2).then_some(messages)
        });
        assert_eq!(payloads(&messages), ["{\"b\":1}", "c"]);
        assert_eq!((&messages[0]["redelivered"], &messages[1]["redelivered"]), (&json!(true), &json!(false)));
        let (status, refusal) = http.send("POST", &format!("leases/{lease}/acknowledge"), &json!({}));
        assert!(
            status == 404 && refusal["reason"].as_str().unwrap().contains("expired"),
            "{status} {refusal}"
        );
    });
}

#[test]
fn json_payload_is_stored_as_written() {
    let broker = broker();
    let http = declare(&broker, &["work"]);
    let payload = r#"{"z": 1,"id":123456789012345678901234,"price":1.10}"#;
    let body = format!(r#"{{"messages": [{{"routing_key": "work", "payload": {payload} }}]}}"#);
    assert_eq!(
        http.call("POST", "exchanges/%2F/amq.default/messages", Some(("application/json", &body))).status,
        200
    );
    assert_eq!(payloads(&http.get("queues/%2F/work/messages")), [payload]);
}

#[test]
fn routing_key_of_the_query_applies_to_messages_without_one() {
    let broker = broker();
    let http = declare(&broker, &["work", "other"]);
    let second = json!({"payload": "Yg==", "payload_encoding": "base64", "routing_key": "other"});
    let messages = json!({"messages": [{"payload": "a\n"}, second]});
    assert_eq!(http.send("POST", "exchanges/%2F/amq.default/messages?routing_key=work", &messages).0, 200);
    assert_eq!(payloads(&http.get("queues/%2F/work/messages")), ["a\n"]);
    assert_eq!(payloads(&http.get("queues/%2F/other/messages")), ["b"]);
}

#[test]
fn message_that_several_queues_refuse_is_counted_once() {
    let broker = broker();
    let http = broker.http();
    let arguments = json!({"x-max-length": 0, "x-overflow": "reject-publish"});
    for queue in ["a", "b"] {
        http.send("PUT", &format!("queues/%2F/{queue}"), &json!({"durable": true, "arguments": arguments}));
        let binding = format!("bindings/%2F/e/amq.fanout/q/{queue}");
        assert_eq!(http.send("POST", &binding, &json!({})).0, 201);
    }
    let messages = json!({"messages": [{"routing_key": "", "payload": "x"}]});
    let (_, published) = http.send("POST", "exchanges/%2F/amq.fanout/messages", &messages);
    assert_eq!(published["published"], 0, "{published}");
}

#[test]
fn a_call_waits_for_the_first_message() {
    let broker = broker();
    let http = declare(&broker, &["work"]);
    let waiting = http.clone();
    let waiting =
        std::thread::spawn(move || waiting.send("POST", "queues/%2F/work/leases", &json!({"wait": 30})).1);
    let path = "exchanges/%2F/amq.default/messages?routing_key=work";
    let raw = http.call("POST", path, Some(("text/csv", "1,2")));
    assert_eq!((raw.status, raw.body), (200, json!({"published": 1, "refused": null})));
    let leased = waiting.join().unwrap();
    assert_eq!(payloads(&leased["messages"]), ["1,2"]);
    assert_eq!(leased["messages"][0]["properties"]["content_type"], "text/csv");
    let mut owner = broker.peer();
    owner.declare_here(1, &Queue::exclusive("mine"));
    let (status, refused) = http.send("POST", "queues/%2F/mine/leases", &json!({}));
    let reason = refused["reason"].as_str().unwrap();
    assert!(status == 400 && reason.starts_with("cannot obtain exclusive access"), "{status} {refused}");
    let none = http.send("POST", "queues/%2F/work/leases", &json!({}));
    assert_eq!(none, (200, json!({"lease": null, "messages": []})));
}

#[test]
fn messages_are_filtered_counted_and_moved() {
    let broker = broker();
    let http = declare(&broker, &["work", "other"]);
    publish(&http, &[json!("a"), json!({"n": 1}), json!({"n": 2})]);
    let filter = "content_type=application/json";
    let found = http.get(&format!("queues/%2F/work/messages?filter={filter}"));
    assert_eq!(payloads(&found), ["{\"n\":1}", "{\"n\":2}"]);
    let request = |dry_run| json!({"to": "other", "filter": filter, "dry_run": dry_run});
    let moved = json!({"messages": 2, "stayed": 0, "progress": null});
    for dry_run in [true, false] {
        let (status, report) = http.send("POST", "queues/%2F/work/messages/move", &request(dry_run));
        assert_eq!((status, &report), (200, &moved));
    }
    assert_eq!(payloads(&http.get("queues/%2F/work/messages")), ["a"]);
    assert_eq!(http.get("queues/%2F/other/messages").as_array().unwrap().len(), 2);
}

#[test]
fn one_message_is_removed_by_its_id() {
    let broker = broker();
    let http = declare(&broker, &[]);
    let arguments = json!({"x-max-priority": 5});
    http.send("PUT", "queues/%2F/work", &json!({"durable": true, "arguments": arguments}));
    let message = |body: &str| json!({"routing_key": "work", "properties": {"priority": 3}, "payload": body});
    let messages = json!([message("a"), message("b"), message("c")]);
    let path = "exchanges/%2F/amq.default/messages";
    assert_eq!(http.send("POST", path, &json!({"messages": messages})).0, 200);
    let id = http.get("queues/%2F/work/messages")[1]["id"].clone();
    for removed in [1, 0] {
        let (status, report) = http.send("POST", "queues/%2F/work/messages/purge", &json!({"id": id}));
        assert_eq!((status, &report["messages"]), (200, &json!(removed)));
        assert_eq!(payloads(&http.get("queues/%2F/work/messages")), ["a", "c"]);
    }
    let (status, refusal) = http.send("POST", "queues/%2F/work/messages/purge", &json!({"id": "b"}));
    assert_eq!((status, &refusal["reason"]), (400, &json!("expected id as digits, got \"b\"")));
}

#[test]
fn dead_letters_are_found_with_their_reasons() {
    let broker = broker();
    let http = declare(&broker, &["dead"]);
    let arguments =
        json!({"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead", "x-message-ttl": 1});
    http.send("PUT", "queues/%2F/work", &json!({"durable": true, "arguments": arguments}));
    let ordinary = http.send("POST", "exchanges/%2F/amq.default/messages?routing_key=dead", &json!({}));
    assert_eq!(ordinary.0, 200);
    publish(&http, &[json!("a")]);
    let rows = eventually(|| Some(http.get("dead-letters")).filter(|rows| *rows != json!([])));
    assert_eq!((&rows[0]["name"], &rows[0]["examined"]), (&json!("dead"), &json!(2)));
    assert_eq!(http.get("dead-letters")[0]["messages"], 2);
    assert_eq!(
        rows[0]["reasons"],
        json!([{"reason": "expired", "queue": "work", "messages": 1, "again": 0}])
    );
}

#[test]
fn redriven_messages_are_no_dead_letters_any_more() {
    let broker = broker();
    let http = declare(&broker, &["dead"]);
    let arguments = json!({"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"});
    http.send("PUT", "queues/%2F/work", &json!({"durable": true, "arguments": arguments}));
    publish(&http, &[json!("a")]);
    let reject = json!({"count": 1, "ackmode": "reject_requeue_false", "encoding": "auto"});
    assert_eq!(http.send("POST", "queues/%2F/work/get", &reject).0, 200);
    eventually(|| (http.get("dead-letters")[0]["name"] == "dead").then_some(()));
    let (status, report) = http.send("POST", "queues/%2F/dead/messages/redrive", &json!({}));
    assert_eq!((status, &report["messages"]), (200, &json!(1)));
    eventually(|| (http.get("queues/%2F/work")["messages"] == 1).then_some(()));
    assert_eq!(http.get("dead-letters"), json!([]));
    let (_, again) = http.send("POST", "queues/%2F/work/messages/redrive", &json!({"dry_run": true}));
    assert_eq!(again, json!({"messages": 0, "stayed": 1, "progress": null}));
    let problems =
        eventually(|| Some(http.get("problems")).filter(|found| found[0]["queues"][0]["name"] == "work"));
    assert_eq!(problems[0]["problem"], "no_consumer");
}

#[test]
fn routes_and_policies_are_previewed() {
    let broker = broker();
    let mut peer = broker.peer();
    peer.declare(1, &Queue::durable("orders"));
    peer.bind(1, "orders", "amq.topic", "order.#");
    let http = broker.http();
    let route = |key: &str| {
        http.send("POST", "exchanges/%2F/amq.topic/route", &json!({"routing_key": key})).1["queues"].clone()
    };
    assert_eq!((route("order.new"), route("other")), (json!(["orders"]), json!([])));
    let policy = json!({"pattern": "^o", "definition": {"max-length": 5}});
    let (_, matches) = http.send("POST", "policy-preview/%2F", &policy);
    assert_eq!(matches, json!([{"name": "orders", "type": "classic", "applies": true, "policy": null}]));
    assert_eq!(http.get("policies"), json!([]));
}

#[test]
fn one_call_publishes_ten_thousand_messages_and_no_more() {
    let broker = broker();
    let http = declare(&broker, &["work"]);
    publish(&http, &vec![json!("x"); 10_000]);
    let too_many = json!({"messages": vec![json!({"routing_key": "work", "payload": "x"}); 10_001]});
    let (status, refusal) = http.send("POST", "exchanges/%2F/amq.default/messages", &too_many);
    let reason = "expected messages to be a list of at most 10000 messages";
    assert_eq!((status, &refusal["reason"]), (400, &json!(reason)));
    assert_eq!(broker.ctl(&["list_queues", "messages"]), "10000\n");
}

#[test]
fn paused_queue_accepts_messages_and_delivers_them_once_resumed() {
    let broker = broker();
    let http = declare(&broker, &["work"]);
    assert_eq!(http.ask("POST", "queues/%2F/work/pause").0, 204);
    publish(&http, &[json!("a")]);
    let mut peer = broker.peer();
    peer.consume(1, &Consume::from("work"));
    assert_eq!(broker.ctl(&["list_queues", "messages_ready"]), "1\n");
    assert_eq!(http.ask("POST", "queues/%2F/work/resume").0, 204);
    assert_eq!(peer.message(1).body, b"a");
}

#[test]
fn published_counts_only_the_messages_before_the_first_refusal() {
    let broker = broker();
    let http = declare(&broker, &["open"]);
    let arguments =
        json!({"arguments": {"x-max-length": 1, "x-overflow": "reject-publish"}, "durable": true});
    for queue in ["full", "imported"] {
        assert_eq!(http.send("PUT", &format!("queues/%2F/{queue}"), &arguments).0, 201);
    }
    let messages = ["full", "full", "open"].map(|key| json!({"routing_key": key, "payload": "x"}));
    let (status, refusal) =
        http.send("POST", "exchanges/%2F/amq.default/messages", &json!({"messages": messages}));
    assert_eq!((status, &refusal["published"]), (400, &json!(1)), "{refusal}");
    let reason =
        "a queue is full and refused 1 of the messages, and 1 after the first of these were published";
    assert_eq!(refusal["refused"], reason);

    let lines = "{\"payload\": \"x\"}\n".repeat(5);
    let refusal = http.call("POST", "queues/%2F/imported/messages/import", Some(("text/plain", &lines))).body;
    assert_eq!(refusal["published"], 1, "{refusal}");
    assert_eq!(refusal["refused"], "up to line 5: a queue is full and refused 4 of the messages");
}

#[test]
fn content_type_that_does_not_fit_is_refused() {
    let broker = broker();
    let (http, kind) = (declare(&broker, &["work"]), format!("text/{}", "x".repeat(300)));
    let answer = http.call("POST", "exchanges/%2F/amq.default/messages?routing_key=work", Some((&kind, "x")));
    assert_eq!(answer.status, 400, "{}", answer.body);
}
