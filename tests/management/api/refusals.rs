//! Invalid requests get RabbitMQ's status and error, and a reason.

use std::net::TcpStream;

use posthouse_testkit::{Broker, Options};
use serde_json::json;

use crate::management::{broker, eventually};

#[test]
fn wrong_calls_are_told_what_is_wrong() {
    let broker = broker();
    let http = broker.http();
    http.send("PUT", "queues/%2F/q", &json!({"durable": true}));
    for (method, path, body, status, reason) in [
        ("GET", "nosuch", "", 404, "Not Found"),
        ("GET", "queues/%2F/nosuch", "", 404, "Not Found"),
        ("GET", "queues/nosuch", "", 404, "Not Found"),
        ("GET", "aliveness-test/nosuch", "", 404, "Not Found"),
        ("PUT", "queues/%2F/q", "{", 400, "not_json"),
        ("PUT", "queues/%2F/q", "[]", 400, "not_json"),
        ("PUT", "queues/%2F/q", "{\"durable\": 1}", 400, "expected durable to be true or false, got 1"),
        (
            "PUT",
            "queues/%2F/q",
            "{}",
            400,
            "inequivalent arg 'durable' for queue 'q' in vhost '/': received 'false' but current is 'true'",
        ),
        ("PUT", "exchanges/%2F/x", "{\"type\": \"nosuch\"}", 400, "unknown exchange type 'nosuch'"),
        ("PUT", "users/x", "{\"password\": \"x\"}", 400, "tags_not_present"),
        (
            "PUT",
            "permissions/%2F/guest",
            "{\"read\": \"\"}",
            400,
            "[{key_missing,configure},{key_missing,write}]",
        ),
        (
            "PUT",
            "permissions/%2F/nosuch",
            "{\"configure\": \"\", \"write\": \"\", \"read\": \"\"}",
            400,
            "vhost_or_user_not_found",
        ),
        ("GET", "health/checks/port-listener/1", "", 503, "No active listener"),
    ] {
        let body = (!body.is_empty()).then_some(("application/json", body));
        let answer = http.call(method, path, body);
        let told = (answer.status, answer.body["reason"].as_str().unwrap_or_default());
        assert_eq!(told, (status, reason), "{method} {path}");
    }
    assert_eq!(http.ask("POST", "overview"), (405, json!(null)));
}

#[test]
fn body_of_a_browser_must_say_that_it_is_json() {
    let broker = broker();
    let http = broker.http().with_header("Origin: http://x");
    let answer = http.call("PUT", "queues/%2F/q", Some(("application/x-www-form-urlencoded", "{}")));
    assert_eq!((answer.status, &answer.body["error"]), (415, &json!("unsupported_media_type")));
    let typed = Some(("application/json; charset=utf-8", "{}"));
    assert_eq!(http.call("PUT", "queues/%2F/q", typed).status, 201);
}

/// An ignored misspelt field could be the one that prevents a purge.
#[test]
fn misspelt_fields_of_calls_that_change_messages_are_refused() {
    let broker = broker();
    let http = broker.http();
    assert_eq!(http.send("PUT", "queues/%2F/work", &json!({})).0, 201);
    let messages = json!({"messages": [{"routing_key": "work", "payload": "1"}]});
    assert_eq!(http.send("POST", "exchanges/%2F/amq.default/messages", &messages).0, 200);
    for (path, body, reason) in [
        (
            "queues/%2F/work/messages/purge",
            json!({"dryrun": true}),
            "there is no field \"dryrun\"; the nearest is \"dry_run\"",
        ),
        (
            "queues/%2F/work/messages/purge?dry_run=true",
            json!({}),
            "expected \"dry_run\" in the body, not in the query",
        ),
        (
            "queues/%2F/work/leases",
            json!({"seconds": 9}),
            "there is no field \"seconds\"; there are count, visibility, wait",
        ),
        ("leases/1/acknowledge", json!({"tag": [1]}), "there is no field \"tag\"; the nearest is \"tags\""),
    ] {
        let (status, refusal) = http.send("POST", path, &body);
        assert_eq!((status, refusal["reason"].as_str()), (400, Some(reason)), "{path}");
    }
    assert_eq!(http.get("queues/%2F/work/messages").as_array().unwrap().len(), 1);
}

/// An ignored value could be the one that limits a deletion.
#[test]
fn mistyped_values_are_refused_with_a_reason_and_remove_nothing() {
    let broker = broker();
    let http = broker.http();
    let (purge, publish) =
        ("queues/%2F/work/messages/purge", "exchanges/%2F/amq.default/messages?routing_key=work");
    assert_eq!(http.send("PUT", "queues/%2F/work", &json!({})).0, 201);
    assert_eq!(http.send("POST", publish, &json!({"order": 1})).0, 200);
    let encoded =
        |payload, encoding| json!({"messages": [{"payload": payload, "payload_encoding": encoding}]});
    for (method, path, body, reason) in [
        ("POST", purge, json!({"filter": [{"headers.tenant": "acme"}]}), "expected filter to be a text"),
        ("POST", purge, json!({"filter": ["exchange", null]}), "expected filter to be a text"),
        ("POST", purge, json!({"id": ""}), "expected id as digits"),
        ("POST", purge, json!([]), "expected the body to be a JSON object, got a list"),
        ("POST", "queues/%2F/work/messages/move", json!({}), "expected the field \"to\""),
        ("POST", publish, json!([1]), "expected the body to be a JSON object, got a list"),
        ("POST", publish, json!({"messages": [{}]}), "expected a payload in each message"),
        (
            "POST",
            publish,
            encoded(json!("aGk="), "base-64"),
            "expected payload_encoding to be string or base64",
        ),
        ("POST", publish, encoded(json!(1), "base64"), "expected payload as a text"),
        (
            "DELETE",
            "queues/%2F/work/contents?dry_run=true",
            json!({}),
            "this call removes all ready messages",
        ),
        ("DELETE", "queues/%2F/work?dry_run=true", json!({}), "this call has no dry run"),
        ("DELETE", "queues/%2F/work/contents?dry-run", json!({}), "this call has no dry run"),
        ("DELETE", "vhosts/%2F", json!({"dryRun": true}), "this call has no dry run"),
        ("DELETE", "queues/%2F/work?if-empty=1", json!({}), "expected if-empty to be true or false"),
        ("DELETE", "scheduled/%2F?filter=exchange&queue=", json!({}), "expected queue to be a name"),
        (
            "PUT",
            "stream/super-streams/%2F/s",
            json!({"binding-keys": ["a"]}),
            "expected binding-keys to be a text",
        ),
        ("PUT", "queues/%2F/a%FF", json!({}), "expected percent-encoded UTF-8"),
    ] {
        let (status, refusal) = http.send(method, path, &body);
        let got = refusal["reason"].as_str().unwrap_or_default();
        assert!(status == 400 && got.starts_with(reason), "{method} {path} {body}: {status} {refusal}");
    }
    assert!(broker.ctl_refused(&["purge_messages", "--filter", "", "work"]).contains("filter"));
    assert_eq!(http.get("queues/%2F/work/messages").as_array().unwrap().len(), 1);
}

#[test]
fn message_for_no_queue_is_refused_and_counted() {
    let broker = broker();
    let http = broker.http();
    let messages = json!({"messages": [{"routing_key": "nowhere", "payload": "1"}]});
    let (status, refusal) = http.send("POST", "exchanges/%2F/amq.default/messages", &messages);
    assert_eq!((status, &refusal["published"]), (400, &json!(0)), "{refusal}");
    eventually(|| {
        let (_, text) = broker.metrics().text("metrics");
        text.lines()
            .any(|line| {
                line.starts_with("rabbitmq_global_messages_unroutable_returned_total") && line.ends_with(" 1")
            })
            .then_some(())
    });
}

#[test]
fn clients_of_the_api_leave_metrics_their_places() {
    let broker = Broker::start(
        Options::memory()
            .standalone("the setting limits one node")
            .http()
            .set("POSTHOUSE__HTTP__MAX_CONNECTIONS", 4),
    );
    let silent: Vec<_> = (0..4).map(|_| TcpStream::connect(broker.http_address()).unwrap()).collect();
    let scrape = || broker.metrics().text("metrics");
    // The address gets at most half of the places, and fewer while refused sockets still hold theirs.
    let refused = [2, 3, 4].map(|count| format!("\nposthouse_connections_turned_away_total {count}\n"));
    eventually(|| refused.iter().any(|line| scrape().1.contains(line)).then_some(()));
    drop(silent);
}
