//! Messages of queues are saved as lines of JSON, and published again.

use std::io::{Read, Write};
use std::net::TcpStream;

use posthouse_testkit::{Broker, FieldValue, Options, Properties, Publish, Queue, table};
use serde_json::json;

use crate::management::broker;

fn declare(broker: &Broker, queues: &[&str]) {
    for queue in queues {
        assert_eq!(
            broker.http().send("PUT", &format!("queues/%2F/{queue}"), &json!({"durable": true})).0,
            201
        );
    }
}

#[test]
fn messages_are_the_same_after_export_and_import() {
    let broker = Broker::start(Options::log().http());
    let (http, mut peer) = (broker.http(), broker.peer());
    declare(&broker, &["work", "again"]);
    peer.bind(1, "work", "amq.topic", "a.*");
    let headers = table([("n", FieldValue::U8(1)), ("raw", FieldValue::Bytes(vec![0, 255]))]);
    let properties = Properties { headers: Some(headers), priority: Some(2), ..Properties::default() };
    let body = &[0xff, 0, b'\n'][..];
    peer.publish_with(
        1,
        &Publish { body, properties: properties.clone(), ..Publish::to("amq.topic", "a.b") },
    );
    peer.publish(1, "", "work", "plain\n");
    peer.await_counts(1, "work", (2, 0));

    let (status, lines) = http.text("api/queues/%2F/work/messages/export");
    assert_eq!((status, lines.lines().filter(|line| line.starts_with('{')).count()), (200, 2), "{lines}");
    let lines: String =
        lines.lines().filter(|line| line.starts_with('{')).map(|line| format!("{line}\r\n")).collect();
    let imported =
        http.call("POST", "queues/%2F/again/messages/import", Some(("application/x-ndjson", &lines)));
    assert_eq!((imported.status, imported.body), (200, json!({"lines": 2, "published": 2})));
    let got = peer.get(1, "again", true).unwrap();
    assert_eq!((&*got.exchange, &*got.routing_key, &*got.body), ("amq.topic", "a.b", body));
    // A message without a delivery mode is imported as persistent.
    let properties = Properties { delivery_mode: Some(2), ..properties };
    assert_eq!(got.properties(), properties);
    assert_eq!(peer.get(1, "again", true).unwrap().text(), "plain\n");
    assert_eq!(peer.counts(1, "work"), (2, 0));

    let file = broker.data_dir().join("saved.jsonl");
    let file = file.to_str().unwrap();
    assert_eq!(broker.ctl(&["export_messages", "--filter", "priority=2", "work", file]), "");
    assert_eq!(std::fs::read_to_string(file).unwrap(), format!("{}\n", lines.lines().next().unwrap()));
    broker.ctl(&["import_messages", "again", file]);
    assert_eq!(peer.get(1, "again", true).unwrap().properties(), properties);
    std::fs::write(file, "{\"payload\": \"a\"}\n{}\n").unwrap();
    let refused = broker.ctl_refused(&["import_messages", "again", file]);
    assert_eq!(refused, "line 2: expected a payload, got none; 1 messages were processed before that");
}

#[test]
fn wrong_line_is_named_and_those_before_it_are_published() {
    let broker = broker();
    declare(&broker, &["work"]);
    let lines = "{\"payload\": \"a\"}\n\n{\"payload\": 1}\n{\"payload\": \"c\"}";
    let refused = broker.http().call("POST", "queues/%2F/work/messages/import", Some(("text/plain", lines)));
    let reason = "line 3: expected payload to be a text, got 1";
    assert_eq!((refused.status, &refused.body["reason"]), (400, &json!(reason)));
    assert_eq!(refused.body["published"], 1);
    assert_eq!(broker.http().ask("POST", "queues/%2F/nosuch/messages/import").0, 404);
}

/// Files larger than the API's body limit are streamed in and out, and are never in memory as a whole.
#[test]
fn files_may_be_longer_than_any_other_body() {
    const LINES: usize = 90;
    let broker = broker();
    declare(&broker, &["work"]);
    let line = format!("{{\"payload\": \"{}\"}}\n", "x".repeat(1 << 20));
    let mut socket = TcpStream::connect(broker.http_address()).unwrap();
    let head = "POST /api/queues/%2F/work/messages/import HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\
                Authorization: Basic Z3Vlc3Q6Z3Vlc3Q=\r\nTransfer-Encoding: chunked\r\n\r\n";
    socket.write_all(head.as_bytes()).unwrap();
    for _ in 0..LINES {
        socket.write_all(format!("{:x}\r\n{line}\r\n", line.len()).as_bytes()).unwrap();
    }
    socket.write_all(b"0\r\n\r\n").unwrap();
    let mut answer = String::new();
    socket.read_to_string(&mut answer).unwrap();
    assert!(answer.ends_with(&json!({"lines": LINES, "published": LINES}).to_string()), "{answer}");
    let (_, exported) = broker.http().text("api/queues/%2F/work/messages/export?count=80");
    assert!(exported.len() > 80 << 20, "{}", exported.len());
    let mut peer = broker.peer();
    assert_eq!(peer.declare(1, &Queue::passive("work")).1 as usize, LINES);
}
