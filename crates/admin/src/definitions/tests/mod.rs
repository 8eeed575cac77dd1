//! Documents of RabbitMQ 3 and 4 are imported and exported again, and mistakes are refused before anything is changed.

use std::sync::Arc;

use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_model::name::Name;
use posthouse_node::lifecycle::start::testing::{PLENTY_BYTES, broker};
use posthouse_node::lifecycle::start::{self, StorageMode};
use posthouse_queue::topology::{BindingRecord, DestinationName};
use posthouse_storage::wal::WalOptions;
use serde_json::{Value, json};

use super::*;
use crate::definitions::remarks::NOTES_MAX;

mod files;
mod moving;

/// As RabbitMQ 4 exports it, with settings that only its plugins know.
const OF_RABBITMQ_4: &str = include_str!("rabbitmq-4.json");

fn in_memory() -> Arc<Broker> {
    broker(StorageMode::InMemory, PLENTY_BYTES)
}

fn imported(broker: &Broker, document: &Value) -> Imported {
    import(broker, document.to_string().as_bytes(), ImportOptions::default()).unwrap()
}

fn refused(broker: &Broker, document: &Value) -> String {
    import(broker, document.to_string().as_bytes(), ImportOptions::default()).unwrap_err().to_string()
}

/// Every object of a section but those a new broker has, as text, sorted.
fn section(document: &Value, name: &str) -> Vec<String> {
    let is_own = |object: &&Value| {
        object["name"] != json!("guest") && object["user"] != json!("guest") && object["name"] != json!("/")
    };
    let objects = document[name].as_array().unwrap().iter();
    let mut texts: Vec<String> = objects.filter(is_own).map(Value::to_string).collect();
    texts.sort();
    texts
}

#[test]
fn document_of_rabbitmq_4_survives_import_and_export() {
    let broker = in_memory();
    let document: Value = serde_json::from_str(OF_RABBITMQ_4).unwrap();
    assert_eq!(imported(&broker, &document).left_out, Vec::<String>::new());
    let exported = export(&broker, "4.3.0", "1");
    let sections = document.as_object().unwrap().iter().filter(|(_, value)| value.is_array());
    let mut compared = 0;
    for (name, _) in sections {
        assert_eq!(section(&exported, name), section(&document, name), "{name}");
        compared += 1;
    }
    assert_eq!(compared, 10);
    let again = exported.to_string();
    imported(&broker, &exported);
    assert_eq!(export(&broker, "4.3.0", "1").to_string(), again);
    crate::authenticate_user(broker.authorities(), "alice", b"test12").unwrap();
    crate::authenticate_user(broker.authorities(), "strong", b"pw").unwrap();
    assert!(crate::authenticate_user(broker.authorities(), "nobody", b"test12").is_err());
}

#[test]
fn imported_definitions_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("data");
    let keep = || StorageMode::InDirectory {
        keys: None,
        path: path.clone(),
        wal: WalOptions::default(),
        reserve_bytes: 0,
        undefined_queues: start::UndefinedQueues::default(),
        groups: None,
    };
    let first = broker(keep(), PLENTY_BYTES);
    import(&first, OF_RABBITMQ_4.as_bytes(), ImportOptions::default()).unwrap();
    let exported = export(&first, "4.3.0", "1");
    let durable = |document: &Value, section: &str| -> Vec<Value> {
        let objects = document[section].as_array().unwrap().iter();
        objects.filter(|object| object["durable"] != json!(false)).cloned().collect()
    };
    start::stop(&first).unwrap();
    drop(first);
    while posthouse_storage::datadir::DataDir::open_read_only(&path).is_err() {
        std::thread::yield_now();
    }
    let second = broker(keep(), PLENTY_BYTES);
    let back = export(&second, "4.3.0", "1");
    for name in
        ["users", "vhosts", "permissions", "topic_permissions", "parameters", "global_parameters", "policies"]
    {
        assert_eq!(back[name], exported[name], "{name}");
    }
    for name in ["queues", "exchanges"] {
        assert_eq!(durable(&back, name), durable(&exported, name), "{name}");
    }
    assert_eq!(back["bindings"].as_array().unwrap().len(), exported["bindings"].as_array().unwrap().len());
    crate::delete_vhost(&second, "orders").unwrap();
    crate::clear_global_parameter(&second, "cluster_tags").unwrap();
    start::stop(&second).unwrap();
    drop(second);
    while posthouse_storage::datadir::DataDir::open_read_only(&path).is_err() {
        std::thread::yield_now();
    }
    let third = export(&broker(keep(), PLENTY_BYTES), "4.3.0", "1");
    assert_eq!(third["parameters"], json!([]));
    assert!(!third["global_parameters"].to_string().contains("cluster_tags"));
}

#[test]
fn lists_of_pairs_of_rabbitmq_3_are_read() {
    let broker = in_memory();
    let document = json!({
        "rabbit_version": "3.5.7",
        "users": [
            {"name": "old", "password_hash": "AQIDBJR91gt1SAWTmvD+VzA7MFU=", "tags": "administrator, x"},
            {"name": "new", "password": "plain"},
            {"name": "none", "password_hash": "", "tags": []},
        ],
        "vhosts": [{"name": "v", "limits": [["max-queues", 5]], "description": "d", "tags": ["t"]}],
        "parameters": [
            {"vhost": "v", "component": "operator_policy", "name": "o", "value": {
                "pattern": "", "definition": [["max-length", 4]], "priority": 0, "apply-to": "all"}},
            {"vhost": "v", "component": "policy", "name": "p", "value": {
                "pattern": "a", "definition": [["max-length", 9]]}},
        ],
        "queues": [{"vhost": "v", "name": "amq.gen-1", "durable": true, "auto_delete": false, "arguments": []}],
    });
    assert_eq!(imported(&broker, &document).left_out, Vec::<String>::new());
    let exported = export(&broker, "4.3.0", "1");
    let user = |name: &str| {
        exported["users"].as_array().unwrap().iter().find(|user| user["name"] == json!(name)).unwrap().clone()
    };
    assert_eq!(user("old")["tags"], json!(["administrator", "x"]));
    assert_eq!(user("old")["hashing_algorithm"], json!("rabbit_password_hashing_md5"));
    assert_eq!(user("none")["password_hash"], json!(""));
    crate::authenticate_user(broker.authorities(), "new", b"plain").unwrap();
    crate::authenticate_user(broker.authorities(), "old", b"pw").unwrap();
    let vhost = exported["vhosts"].as_array().unwrap().iter().find(|v| v["name"] == json!("v")).unwrap();
    assert_eq!(vhost["metadata"], json!({"description": "d", "tags": ["t"]}));
    assert_eq!(vhost["limits"], json!({"max-queues": 5}));
    assert_eq!(exported["parameters"][0]["value"]["definition"], json!({"max-length": 4}));
    assert_eq!(exported["policies"][0]["name"], json!("p"));
    assert_eq!(exported["queues"][0]["name"], json!("amq.gen-1"));
}

#[test]
fn invalid_object_is_named_before_anything_is_changed() {
    let broker = in_memory();
    crate::add_vhost(&broker, "v", &json!({})).unwrap();
    imported(
        &broker,
        &json!({
            "exchanges": [{"vhost": "v", "name": "e", "type": "topic", "durable": true, "auto_delete": false}],
            "queues": [{"vhost": "v", "name": "q", "durable": true, "auto_delete": false}],
        }),
    );
    let before = export(&broker, "4", "1");
    let queue = |fields: Value| {
        let mut queue =
            json!({"vhost": "v", "name": "n", "durable": true, "auto_delete": false, "arguments": {}});
        queue.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        json!({"vhosts": [{"name": "new"}], "queues": [queue]})
    };
    for (document, text) in [
        (json!({"queues": {}}), "queues: expected a list, got an object"),
        (json!({"queues": [5]}), "queues[0]: expected an object, got a number"),
        (queue(json!({"name": 5})), "queues[0]: name: expected a text, got a number"),
        (
            queue(json!({"durable": 1})),
            "queue 'n' in vhost 'v': durable: expected true or false, got a number",
        ),
        (queue(json!({"vhost": "w"})), "queue 'n' in vhost 'w': vhost 'w' does not exist"),
        (
            queue(json!({"arguments": {"x-max-length": -1}})),
            "queue 'n' in vhost 'v': invalid arg 'x-max-length' for queue 'n' in vhost 'v': {value_negative,-1} \
             (expected 0 or more)",
        ),
        (
            queue(json!({"arguments": [1]})),
            "queue 'n' in vhost 'v': arguments: expected an object, got a list",
        ),
        (
            json!({"exchanges": [{"vhost": "v", "name": "f", "type": "x-foo", "durable": true, "auto_delete": false}]}),
            "exchange 'f' in vhost 'v': unknown exchange type 'x-foo'",
        ),
        (
            json!({"permissions": [{"user": "x", "vhost": "v", "configure": "", "write": "", "read": ""}]}),
            "permissions of user 'x' in vhost 'v': user 'x' does not exist",
        ),
        (
            json!({"permissions": [{"user": "guest", "vhost": "v", "configure": "(", "write": "", "read": ""}]}),
            "permissions of user 'guest' in vhost 'v': expected a regular expression as configure pattern, got '(': \
             unclosed group",
        ),
        (
            json!({"users": [{"name": "u", "password_hash": "AAAA",
                "hashing_algorithm": "rabbit_password_hashing_sha256"}]}),
            "user 'u': expected base64 of a 4-byte salt and the hash as sha256 password hash",
        ),
        (
            json!({"policies": [{"vhost": "v", "name": "p", "pattern": "", "definition": {"foo": 1}}]}),
            "policy 'p' in vhost 'v': [{<<\"foo\">>,1}] are not recognised policy settings (there is no setting foo)",
        ),
        (json!({"vhosts": [{"name": ""}]}), "vhosts[0]: name: expected a name, got an empty one"),
        (
            json!({"bindings": [{"vhost": "v", "source": "e", "destination": "q",
                "destination_type": "x", "routing_key": ""}]}),
            "binding from 'e' to 'q' with key '' in vhost 'v': destination_type: expected queue or exchange, got 'x'",
        ),
        (
            json!({"vhosts": [{"name": "v", "limits": {"max-queues": 1}}], "queues": queue(json!({}))["queues"]}),
            "vhost 'v': max-queues is 1, and the import would make it 2",
        ),
    ] {
        assert_eq!(refused(&broker, &document), text);
        assert_eq!(export(&broker, "4", "1"), before, "{text}");
    }
}

#[test]
fn left_out_objects_are_reported() {
    let broker = in_memory();
    let binding = |destination: &str| {
        json!({"vhost": "/", "source": "amq.fanout", "destination": destination, "destination_type": "queue",
               "routing_key": "k", "arguments": {}})
    };
    let mut bindings: Vec<Value> = (0..120).map(|n| binding(&format!("q{n}"))).collect();
    bindings.push(json!({"vhost": "/", "source": "", "destination": "q", "destination_type": "queue",
                         "routing_key": "q"}));
    let document = json!({
        "future": [],
        "queues": [{"vhost": "/", "name": "q", "durable": true, "auto_delete": false, "surprise": 1}],
        "bindings": bindings,
    });
    let left_out = imported(&broker, &document).left_out;
    assert_eq!(left_out.len(), NOTES_MAX + 1);
    assert_eq!(left_out.last().unwrap(), "and 22 more");
    let missing = "binding from 'amq.fanout' to 'q0' with key 'k' in vhost '/': queue 'q0' does not exist";
    assert!(left_out.contains(&missing.to_owned()));
    assert!(left_out.contains(&"the section 'future' is not known".to_owned()));
    assert!(left_out.contains(&"queues: the field 'surprise' is not known".to_owned()));
}

#[test]
fn binding_with_other_integer_types_is_not_duplicated() {
    let broker = in_memory();
    imported(
        &broker,
        &json!({"queues": [{"vhost": "/", "name": "q", "durable": true, "auto_delete": false}]}),
    );
    let vhost = broker.vhost("/").unwrap();
    let binding = BindingRecord {
        source: Name::truncated("amq.headers"),
        destination: DestinationName::Queue(Name::truncated("q")),
        routing_key: Name::truncated(""),
        arguments: FieldTable(vec![("n".to_owned(), FieldValue::I32(1))]),
    };
    vhost.bind(broker.store(), binding).unwrap();
    imported(&broker, &export(&broker, "4.3.0", "1"));
    let bindings = export(&broker, "4.3.0", "1")["bindings"].clone();
    assert_eq!(bindings.as_array().unwrap().len(), 1, "{bindings}");
}

#[test]
fn broker_started_with_definitions_has_only_those() {
    let document = json!({
        "vhosts": [{"name": "only"}],
        "users": [{"name": "u", "password": "p"}],
    });
    let options = |document: &Value| start::StartOptions {
        definitions: Some(start::FirstDefinitions {
            files: vec![start::DefinitionsFile {
                name: "a.json".into(),
                document: document.to_string().into_bytes(),
            }],
            import: import_at_start,
        }),
        ..start::testing::options(StorageMode::InMemory, PLENTY_BYTES)
    };
    let started = start::start(options(&document)).unwrap();
    let exported = export(&started, "4.3.0", "1");
    assert_eq!(exported["vhosts"].as_array().unwrap().len(), 1);
    assert_eq!(exported["users"].as_array().unwrap().len(), 1);
    let refused = start::start(options(&json!({"users": 1}))).unwrap_err();
    assert_eq!(refused.to_string(), "cannot import definitions: users: expected a list, got a number");
}

#[test]
fn reserved_exchanges_that_this_broker_lacks_are_left_out_with_their_bindings() {
    let broker = in_memory();
    let exchange = |vhost: &str, name: &str| {
        json!({"vhost": vhost, "name": name, "type": "topic", "durable": true, "auto_delete": false,
               "arguments": {}})
    };
    let binding = |source: &str| {
        json!({"vhost": "new", "source": source, "destination": "q", "destination_type": "queue",
               "routing_key": "#", "arguments": {}})
    };
    let document = json!({
        "vhosts": [{"name": "new"}],
        "exchanges": [exchange("/", "amq.rabbitmq.log"), exchange("/", "amq.topic"), exchange("/", ""),
                      exchange("new", "amq.rabbitmq.log"), exchange("new", "amq.topic")],
        "queues": [{"vhost": "new", "name": "q", "durable": true, "auto_delete": false}],
        "bindings": [binding("amq.rabbitmq.log"), binding("amq.topic")],
    });
    assert_eq!(
        imported(&broker, &document).left_out,
        [
            "exchange 'amq.rabbitmq.log' in vhost '/': this broker has no such exchange",
            "exchange 'amq.rabbitmq.log' in vhost 'new': this broker has no such exchange",
            "binding from 'amq.rabbitmq.log' to 'q' with key '#' in vhost 'new': exchange 'amq.rabbitmq.log' does not \
             exist",
        ]
    );
    let bindings = export(&broker, "4.3.0", "1")["bindings"].clone();
    assert_eq!(bindings.as_array().unwrap().len(), 1, "{bindings}");
    assert_eq!(bindings[0]["source"], "amq.topic");
}
