//! `publish` and `get`.

use std::io::Write;
use std::process::{Output, Stdio};

use posthouse_model::message::props::HeaderView;
use posthouse_testkit::{FieldTable, FieldValue, Handshake, Queue};
use serde_json::{Value, json};

use super::Broker;

impl Broker {
    /// Runs a command with this on its standard input.
    fn feed(&self, words: &[&str], input: &[u8]) -> Output {
        let mut command = self.command();
        let command = command.args(words).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        child.stdin.take().unwrap().write_all(input).unwrap();
        child.wait_with_output().unwrap()
    }

    /// Returns the messages that `get` shows, with these columns.
    fn got(&self, words: &[&str], columns: &str) -> Vec<Value> {
        let text = self.ok(&[&["get", "--formatter", "json", "--columns", columns], words].concat());
        serde_json::from_str(&text).unwrap()
    }

    fn declare(&self, queue: &str, arguments: &[(&str, FieldValue)]) {
        let mut client = self.connect(&Handshake::default());
        client.open_channel(1);
        let arguments = arguments.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect();
        client.declare(1, &Queue { arguments: FieldTable(arguments), ..Queue::durable(queue) });
        client.close();
    }
}

#[test]
fn published_messages_survive_a_crash_with_their_properties() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(&dir.path().join("data"));
    broker.declare("q", &[]);
    let words = ["publish", "q", "hello", "--content-type", "text/plain", "--property", "message-id=7"];
    broker.ok(&[&words[..], &["--header", "tenant=acme", "--header", "retries=3"]].concat());
    drop(broker);
    let broker = Broker::start(&dir.path().join("data"));
    let expected = json!({
        "exchange": "",
        "routing_key": "q",
        "payload": "hello",
        "payload_encoding": "string",
        "message_count": 0,
        "properties": {
            "content_type": "text/plain",
            "delivery_mode": 2,
            "message_id": "7",
            "headers": {"tenant": "acme", "retries": 3},
        },
    });
    let columns = "exchange,routing_key,payload,payload_encoding,message_count,properties";
    assert_eq!(broker.got(&["q"], columns), [expected]);
    broker.stop();
}

#[test]
fn bodies_come_from_standard_input_files_and_lines() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(&dir.path().join("data"));
    broker.declare("q", &[]);
    broker.declare("repeated", &[]);
    let bytes = [0xff, 0, b'\n'];
    assert!(broker.feed(&["publish", "q"], &bytes).status.success());
    assert!(broker.feed(&["publish", "q", "-", "--lines"], b"one\n\ntwo").status.success());
    let file = dir.path().join("body");
    std::fs::write(&file, "from a file\n").unwrap();
    let published =
        broker.ok(&["publish", "--file", file.to_str().unwrap(), "--count", "2", "q", "--formatter", "json"]);
    assert_eq!(published, "{\"messages\":2}\n");
    let rows = broker.got(&["q", "--count", "10"], "payload,payload_encoding");
    let shown = |payload: &str, encoding: &str| json!({"payload": payload, "payload_encoding": encoding});
    let texts = ["one", "", "two", "from a file\n", "from a file\n"].map(|text| shown(text, "string"));
    assert_eq!(rows, [&[shown("/wAK", "base64")], &texts[..]].concat());
    // More than fits into one request.
    let words = ["publish", "repeated", "--lines", "--count", "9000", "--formatter", "json"];
    let repeated = broker.feed(&words, b"a\nb\n");
    assert!(repeated.status.success());
    assert_eq!(String::from_utf8_lossy(&repeated.stdout), "{\"messages\":18000}\n");
    broker.stop();
}

#[test]
fn getting_changes_nothing_until_it_acknowledges() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(&dir.path().join("data"));
    broker.declare("q", &[("x-queue-type", FieldValue::string("quorum"))]);
    broker.feed(&["publish", "--lines", "q"], b"a\nb\nc\n");
    let row =
        |payload: &str, left: u64| json!({"payload": payload, "redelivered": false, "message_count": left});
    let columns = "payload,redelivered,message_count";
    for _ in 0..2 {
        assert_eq!(broker.got(&["q", "--count", "2"], columns), [row("a", 2), row("b", 1)]);
    }
    assert_eq!(broker.got(&["--ack", "q"], columns), [row("a", 2)]);
    let mut client = broker.connect(&Handshake::default());
    client.open_channel(1);
    let next = client.get(1, "q", true).unwrap();
    assert_eq!(next.body, b"b");
    assert!(!next.redelivered);
    let header = HeaderView::parse(&next.header).unwrap();
    assert_eq!(header.headers_bytes(), None, "no attempt is counted");
    assert_eq!(broker.got(&["--ack", "q", "--count", "5"], columns), [row("c", 0)]);
    assert_eq!(broker.got(&["q"], columns), [] as [Value; 0]);
    broker.stop();
}

#[test]
fn messages_that_cannot_be_printed_are_not_acknowledged() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(&dir.path().join("data"));
    broker.declare("q", &[]);
    broker.ok(&["publish", "q", "precious"]);
    let full = std::fs::File::create("/dev/full").unwrap();
    let failed = broker.command().args(["get", "--ack", "q"]).stdout(full).output().unwrap();
    assert_eq!(failed.status.code(), Some(1));
    let mut client = broker.connect(&Handshake::default());
    client.open_channel(1);
    client.await_counts(1, "q", (1, 0));
    assert_eq!(broker.got(&["--ack", "q"], "payload"), [json!({"payload": "precious"})]);
    assert_eq!(client.counts(1, "q"), (0, 0));
    broker.stop();
}

#[test]
fn failed_publishes_report_a_reason() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(&dir.path().join("data"));
    let overflow = ("x-overflow", FieldValue::string("reject-publish"));
    broker.declare("full", &[("x-max-length", FieldValue::I32(1)), overflow]);
    for (words, expected) in [
        (&["nosuch", "m"][..], (1, "no queue 'nosuch' in vhost '/'")),
        (
            &["--exchange", "amq.direct", "--routing-key", "k", "m"],
            (1, "exchange 'amq.direct' in vhost '/' routes the message to no queue"),
        ),
        (&["--exchange", "x", "m"], (1, "no exchange 'x' in vhost '/'")),
        (&["-p", "v", "q", "m"], (1, "virtual host 'v' does not exist")),
        (
            &["full", "m", "--count", "3"],
            (1, "a queue is full and refused 2 of the messages; 1 messages were processed before that"),
        ),
        (
            &["full", "m", "--property", "priority=high"],
            (2, "priority: expected a number from 0 to 255, got \"high\""),
        ),
        (&["full", "two", "words"], (2, "expected one message, got more: quote one that has spaces")),
        (&["--header", "a", "full", "m"], (2, "--header: expected NAME=VALUE, got \"a\"")),
        (&[], (2, "expected a queue, --exchange or --routing-key")),
    ] {
        let (code, text) = broker.fails(&[&["publish"], words].concat());
        assert_eq!((code, text.as_str()), expected, "{words:?}");
    }
    assert_eq!(broker.fails(&["get", "nosuch"]), (1, "no queue 'nosuch' in vhost '/'".to_owned()));
    broker.declare("s", &[("x-queue-type", FieldValue::string("stream"))]);
    broker.ok(&["publish", "s", "m"]);
    assert_eq!(broker.got(&["s"], "payload"), [json!({"payload": "m"})]);
    assert_eq!(broker.fails(&["get", "--ack", "s"]).0, 1);
    broker.stop();
}

#[test]
fn queue_name_that_is_too_long_replaces_no_other_queue() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(&dir.path().join("data"));
    let longest = "x".repeat(255);
    broker.ok(&["declare_queue", &longest]);
    broker.ok(&["publish", &longest, "kept"]);
    let (code, text) = broker.fails(&["declare_queue", &format!("{longest}y")]);
    assert!(code == 1 && text.ends_with("a name has at most 255 bytes, got 256"), "{text}");
    drop(broker);
    let broker = Broker::start(&dir.path().join("data"));
    assert_eq!(broker.ok(&["list_queues", "-s"]), format!("{longest}\t1\n"));
}
