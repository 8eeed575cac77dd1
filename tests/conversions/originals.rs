//! The original bytes of AMQP 1.0 messages survive whatever the broker does with their records.
//!
//! The records enter by an import and leave by an export, so that these tests see what is stored.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use posthouse_amqp10::message::{self, Delivery, Reader, Sections};
use posthouse_amqp10::types::{Descriptor, Value, Writer};
use posthouse_model::message::record::{Record, append_head};
use posthouse_storage::meta::{self, SECTIONS_KEY};
use posthouse_testkit::{Broker, FieldValue, Options, Queue, table, text};
use serde_json::json;

use crate::management::eventually;

/// What other protocols get as the bodies of [`payloads`].
pub(crate) const BODIES: [&str; 4] = ["data", "two parts", "a string", "\0Sw@"];

/// Durable messages with each kind of body, and with what a content header cannot express.
pub(super) fn payloads() -> [Vec<u8>; 4] {
    let mut start = Vec::new();
    let mut writer = Writer::new(&mut start);
    writer.composite(0x70, |header| _ = header.bool(true));
    writer.composite(0x73, |fields| _ = fields.ulong(7).null().string("/queues/to").string("kind"));
    writer.descriptor(Descriptor::Name("amqp:application-properties:map")).map(|map| {
        map.string("colour").symbol("red").string(&"n".repeat(300)).value(Value::Uuid([9; 16]));
    });
    let bodies: [&[u8]; 4] =
        [b"\0Su\xb0\0\0\0\x04data", b"\0Su\xa0\x04two \0Su\xa0\x05parts", b"\0Sw\xa1\x08a string", b"\0Sw@"];
    bodies.map(|body| [&start, body, b"\0Sx\xc1\x05\x02\xa3\x01f\x41"].concat())
}

/// Returns lines to import: the records that a session makes of the payloads.
pub(crate) fn lines() -> String {
    let line = |payload: Vec<u8>| {
        let mut reader = Reader::default();
        let read = reader.read(&payload, 0).unwrap();
        let (header, body) = (STANDARD.encode(read.header.payload()), STANDARD.encode(read.body));
        format!("{}\n", json!({"properties_base64": header, "payload": body, "payload_encoding": "base64"}))
    };
    payloads().map(line).concat()
}

/// Returns the status and the text of the answer.
pub(crate) fn try_import(broker: &Broker, queue: &str, lines: &str) -> (u16, String) {
    let path = format!("queues/%2F/{queue}/messages/import");
    let answer = broker.http().call("POST", &path, Some(("text/plain", lines)));
    (answer.status, answer.body.to_string())
}

pub(super) fn import_lines(broker: &Broker, queue: &str, lines: &str) {
    let (status, text) = try_import(broker, queue, lines);
    assert_eq!(status, 200, "{text}");
}

pub(crate) fn import(broker: &Broker, queue: &str) {
    import_lines(broker, queue, &lines());
}

/// Waits until a queue has the messages, and checks that a consumer of AMQP 1.0 would get their original bytes.
/// Returns the payloads.
pub(crate) fn check(broker: &Broker, queue: &str) -> Vec<Vec<u8>> {
    let export = || broker.ctl(&["export_messages", queue]);
    let lines = eventually(|| Some(export()).filter(|lines| lines.lines().count() == BODIES.len()));
    let received: Vec<_> = lines.lines().map(payload_of).collect();
    let lasting =
        |payload: &Vec<u8>| Sections::parse(payload).map(|it| [it.prefix, it.body, it.footer].concat());
    assert_eq!(Vec::from_iter(received.iter().map(lasting)), payloads().each_ref().map(lasting));
    received
}

fn payload_of(line: &str) -> Vec<u8> {
    let line: serde_json::Value = serde_json::from_str(line).unwrap();
    let header = STANDARD.decode(line["properties_base64"].as_str().unwrap()).unwrap();
    let (body, mut record, mut payload) = (line["payload"].as_str().unwrap(), Vec::new(), Vec::new());
    append_head(&mut record, 0, 0, 0, b"\0\0", &header, body.len());
    record.extend_from_slice(body.as_bytes());
    message::write(&mut payload, &Record::parse(&record).unwrap(), Delivery::default());
    payload
}

/// Whether a stopped broker's directory has the entry that makes earlier releases refuse it.
pub(crate) fn allows_sections(broker: &Broker) -> bool {
    let census = meta::inspect(&broker.data_dir().join("meta.redb"), None).unwrap();
    census.system.iter().any(|(key, _)| key == SECTIONS_KEY)
}

#[test]
fn first_section_marks_the_directory_and_survives_kill_and_restart() {
    let mut broker = Broker::start(Options::log().http().standalone("it reads the data directory"));
    broker.peer().declare(1, &Queue::durable("q"));
    broker.peer().declare(1, &Queue::durable("plain"));
    import_lines(&broker, "plain", "{\"payload\": \"a\"}");
    broker.stop();
    assert!(!allows_sections(&broker));
    broker.start_again();
    import(&broker, "q");
    broker.kill();
    assert!(allows_sections(&broker));
    broker.start_again();
    check(&broker, "q");
    broker.restart();
    check(&broker, "q");
    broker.stop();
    broker.check();
}

#[test]
fn section_survives_dead_lettering_redrive_move_export_and_import() {
    let broker = Broker::start(Options::log().http());
    let mut peer = broker.peer();
    let arguments =
        table([("x-dead-letter-exchange", text("")), ("x-dead-letter-routing-key", text("grave"))]);
    peer.declare(1, &Queue { arguments, ..Queue::durable("q") });
    for queue in ["grave", "aside", "copy"] {
        peer.declare(1, &Queue::durable(queue));
    }
    import(&broker, "q");
    assert_eq!(BODIES.map(|_| peer.get(1, "q", false).unwrap().text()), BODIES);
    peer.send(1, &posthouse_testkit::Method::BasicNack { delivery_tag: 4, multiple: true, requeue: false });
    let dead = check(&broker, "grave");
    let deaths = Sections::parse(&dead[0]).unwrap().annotations.get("x-opt-deaths");
    assert!(matches!(deaths, Ok(Some(Value::Array(deaths))) if deaths.len() == 1), "{deaths:?}");
    broker.ctl(&["redrive_queue", "grave"]);
    check(&broker, "q");
    broker.ctl(&["move_messages", "q", "aside"]);
    check(&broker, "aside");
    import_lines(&broker, "copy", &broker.ctl(&["export_messages", "aside"]));
    check(&broker, "copy");
}

#[test]
fn section_survives_a_database_and_a_conversion_of_the_queue() {
    let mut broker = Broker::start(Options::log().http().standalone("a cluster has no default database"));
    let arguments = table([("x-database", text("default")), ("x-max-length", FieldValue::I32(9))]);
    broker.peer().declare(1, &Queue { arguments, ..Queue::durable("rows") });
    broker.peer().declare(1, &Queue::durable("converted"));
    import(&broker, "rows");
    import(&broker, "converted");
    broker.ctl(&["convert_queue", "converted", "--to", "quorum"]);
    broker.restart();
    broker.peer().await_counts(1, "rows", (4, 0));
    check(&broker, "rows");
    check(&broker, "converted");
}
