//! Whatever a broker exports, another one imports.

use std::io::{Read, Write};
use std::net::TcpStream;

use posthouse_testkit::{Broker, Options, Queue};
use serde_json::{Value, json};

fn start() -> Broker {
    Broker::start(Options::log().http().standalone("a test of clusters imports the same"))
}

/// Returns an export of three registries that have more than 64 MiB together.
pub(crate) fn three_registries() -> String {
    let broker = start();
    let source = json!({"type": "string", "doc": "x".repeat(1_000_000)}).to_string();
    let records = (1..=23).flat_map(|id| {
        let content = json!({"type": "avro", "source": source, "references": []});
        let schema = json!({"fingerprint": id.to_string(), "guid": format!("{id:036}"), "content": content});
        [(format!("id/{id}"), schema), (format!("version/1/s{id}"), json!({"id": id, "deleted": false}))]
    });
    let records =
        records.map(|(name, value)| json!({"component": "schema-registry", "name": name, "value": value}));
    let document = json!({"parameters": Value::from_iter(records)}).to_string();
    for vhost in ["a", "b", "c"] {
        broker.ctl(&["add_vhost", vhost]);
        broker.ctl(&["set_permissions", "-p", vhost, "guest", ".*", ".*", ".*"]);
        import(&broker, &format!("definitions/{vhost}"), &document);
    }
    broker.ctl(&["export_definitions", "-"])
}

pub(crate) fn import(broker: &Broker, path: &str, document: &str) {
    assert_eq!(broker.http().call("POST", path, Some(("application/json", document))).status, 204);
}

pub(crate) fn assert_has_registries(broker: &Broker) {
    for vhost in ["a", "b", "c"] {
        assert_eq!(broker.http().get(&format!("registry/{vhost}/subjects")).as_array().unwrap().len(), 23);
    }
}

/// Imports a document in each of the three ways.
fn import_everywhere(document: &str, check: fn(&Broker)) {
    assert!(document.len() > 64 << 20);
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, document).unwrap();
    let (path, by_http, by_ctl) = (file.path().to_str().unwrap(), start(), start());
    import(&by_http, "definitions", document);
    by_ctl.ctl(&["import_definitions", path]);
    let options = Options::log().http().standalone("every node would read the file");
    let at_start = Broker::start(options.set("POSTHOUSE__SERVER__LOAD_DEFINITIONS", path));
    [by_http, by_ctl, at_start].iter().for_each(check);
}

#[test]
#[ignore = "long: it exports and imports 70 MB"]
fn three_large_registries_are_imported_in_every_way() {
    import_everywhere(&three_registries(), assert_has_registries);
}

#[test]
fn export_with_a_lowered_limit_and_the_largest_parameter_is_imported() {
    let (from, to) = (start(), start());
    for queue in ["a", "b"] {
        from.peer().declare(1, &Queue::durable(queue));
    }
    from.ctl(&["set_vhost_limits", r#"{"max-queues":1}"#]);
    assert_eq!(from.http().send("PUT", "global-parameters/wide", &json!({"value": vec![0; 249_999]})).0, 201);
    import(&to, "definitions", &from.ctl(&["export_definitions", "-"]));
    assert_eq!(to.peer().counts(1, "b"), (0, 0));
    assert_eq!(to.http().get("global-parameters/wide")["value"][249_998], 0);
}

#[test]
fn only_definitions_of_administrators_may_exceed_64_mib() {
    let broker = start();
    broker.ctl(&["add_user", "a", "a"]);
    broker.ctl(&["set_user_tags", "a", "policymaker"]);
    let (guest, policymaker) = ("Z3Vlc3Q6Z3Vlc3Q=", "YTph");
    for (login, path, bytes, expected) in [
        (guest, "definitions", 65_u64 << 20, "100"),
        (guest, "definitions", 1 << 50, "413"),
        (guest, "exchanges/%2F/amq.default/messages", 65 << 20, "413"),
        (policymaker, "definitions", 65 << 20, "401"),
    ] {
        let (mut socket, mut status) = (TcpStream::connect(broker.http_address()).unwrap(), [0; 12]);
        let head = format!("POST /api/{path} HTTP/1.1\r\nHost: x\r\nAuthorization: Basic {login}\r\n");
        write!(socket, "{head}Content-Length: {bytes}\r\nExpect: 100-continue\r\n\r\n").unwrap();
        socket.read_exact(&mut status).unwrap();
        assert_eq!(String::from_utf8_lossy(&status[9..]), expected, "{path}, {bytes} bytes");
    }
}
