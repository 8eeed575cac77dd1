//! Definitions are moved between RabbitMQ and this broker, and into one that has some already.

use super::*;

fn object(document: &Value, section: &str, name: &str) -> Value {
    let objects = document[section].as_array().unwrap().iter();
    objects.clone().find(|object| object["name"] == json!(name)).unwrap_or(&Value::Null).clone()
}

#[test]
fn existing_objects_stay_and_differences_are_reported() {
    let broker = in_memory();
    let document = |kind: &str, ttl: u32, queue_type: &str| {
        json!({
            "exchanges": [{"vhost": "/", "name": "e", "type": kind}],
            "queues": [{"vhost": "/", "name": "q",
                        "arguments": {"x-queue-type": queue_type, "x-message-ttl": ttl}}],
            "bindings": [{"vhost": "/", "source": "e", "destination": "q", "destination_type": "queue",
                          "routing_key": "a"}],
        })
    };
    let mut first = document("x-consistent-hash", 5, "classic");
    first["bindings"] = json!([]);
    imported(&broker, &first);
    let before = export(&broker, "4", "1");
    assert_eq!(
        imported(&broker, &document("topic", 9, "classic")).left_out,
        [
            "exchange 'e' in vhost '/': it exists and stays as it is; inequivalent arg 'type' for exchange 'e' in \
             vhost '/': received 'topic' but current is 'x-consistent-hash'",
            "queue 'q' in vhost '/': it exists and stays as it is; inequivalent arg 'x-message-ttl' for queue 'q' in \
             vhost '/': received '9' but current is '5'",
            "binding from 'e' to 'q' with key 'a' in vhost '/': The binding key must be an integer: <<\"a\">>",
        ]
    );
    assert_eq!(export(&broker, "4", "1"), before);
    let converted = imported(&broker, &document("x-consistent-hash", 5, "quorum")).left_out;
    assert!(converted[0].contains("inequivalent arg 'x-queue-type'"), "{converted:?}");
}

#[test]
fn later_start_leaves_out_objects_without_user_or_virtual_host() {
    let broker = in_memory();
    let document = json!({
        "permissions": [{"user": "gone", "vhost": "/", "configure": "", "write": "", "read": ""}],
        "queues": [{"vhost": "/", "name": "q"}, {"vhost": "gone", "name": "q"}],
    });
    let document = document.to_string();
    let options = ImportOptions { leaves_out_conflicts: true, ..ImportOptions::default() };
    assert_eq!(
        import(&broker, document.as_bytes(), options).unwrap().left_out,
        [
            "permissions of user 'gone' in vhost '/': user 'gone' does not exist",
            "queue 'q' in vhost 'gone': vhost 'gone' does not exist",
        ]
    );
    assert_eq!(object(&export(&broker, "4", "1"), "queues", "q")["vhost"], "/");
    assert!(import(&broker, br#"{"queues": [{"vhost": "/", "name": 1}]}"#, options).is_err());
}

#[test]
fn settings_without_meaning_are_left_out_in_one_summary() {
    let broker = in_memory();
    let policy = |name: &str, definition: Value| {
        let pattern = "";
        json!({"vhost": "/", "name": name, "pattern": pattern, "definition": definition})
    };
    let document = json!({
        "policies": [
            policy("mirrors", json!({"ha-mode": "all", "ha-sync-mode": "automatic"})),
            policy("both", json!({"ha-mode": "all", "message-ttl": 5, "queue-master-locator": "min-masters"})),
        ],
        "parameters": [{"vhost": "/", "component": "operator_policy", "name": "o",
                        "value": {"pattern": "", "definition": [["ha-mode", "all"]]}}],
        "queues": [{"vhost": "/", "name": "q", "arguments": {
            "x-queue-version": 1, "x-queue-master-locator": "min-masters", "x-queue-mode": "lazy",
            "x-delayed-retry-type": "foo"}}],
    });
    assert_eq!(
        imported(&broker, &document).left_out,
        ["without meaning on this broker: policy 'mirrors' in vhost '/' (ha-mode, \
          ha-sync-mode), policy 'both' in vhost '/' (ha-mode, queue-master-locator), queue 'q' in vhost '/' \
          (x-delayed-retry-type, x-queue-master-locator, x-queue-version), operator_policy 'o' in vhost '/' (ha-mode)"]
    );
    let exported = export(&broker, "4", "1");
    assert_eq!(exported["policies"].as_array().unwrap().len(), 1);
    assert_eq!(object(&exported, "policies", "both")["definition"], json!({"message-ttl": 5}));
    assert_eq!(exported["parameters"], json!([]));
    assert_eq!(object(&exported, "queues", "q")["arguments"], json!({"x-queue-mode": "lazy"}));
}

#[test]
fn export_has_nothing_that_rabbitmq_refuses_and_is_imported_whole() {
    let broker = in_memory();
    crate::add_user(&broker, "alice", b"secret").unwrap();
    let document = json!({
        "users": [{"name": "limited", "limits": {"max-channels": 5, "max-stored-bytes": 9}}],
        "parameters": [
            {"vhost": "/", "component": "vhost-limits", "name": "limits",
             "value": {"max-queues": 50, "max-stored-bytes": 9}},
            {"vhost": "/", "component": "operator_policy", "name": "ours",
             "value": {"pattern": "o", "definition": {"durability": "relaxed"}, "apply-to": "queues", "priority": 0}},
        ],
        "policies": [
            {"vhost": "/", "name": "both", "pattern": "b",
             "definition": {"max-length": 5, "priority-order": "weighted"}},
            {"vhost": "/", "name": "ours", "pattern": "o", "definition": {"overflow-priority": "lowest"}},
        ],
        "queues": [
            {"vhost": "/", "name": "c", "arguments": {"x-delivery-limit": 5, "x-max-priority": 5}},
            {"vhost": "/", "name": "q", "arguments": {"x-queue-type": "quorum", "x-max-priority": 5}},
        ],
    });
    imported(&broker, &document);
    let exported = export(&broker, "4", "1");
    assert_eq!(users_without_portable_password(&exported), ["alice"]);
    let alice = object(&exported, "users", "alice");
    assert_eq!(
        (&alice["password_hash"], &alice["hashing_algorithm"]),
        (&json!(""), &json!("rabbit_password_hashing_sha256"))
    );
    assert_eq!(object(&exported, "users", "limited")["limits"], json!({"max-channels": 5}));
    assert_eq!(exported["parameters"][0]["value"], json!({"max-queues": 50}));
    assert_eq!(exported["parameters"].as_array().unwrap().len(), 1);
    assert_eq!(exported["policies"].as_array().unwrap().len(), 1);
    assert_eq!(exported["policies"][0]["definition"], json!({"max-length": 5}));
    assert_eq!(object(&exported, "queues", "c")["arguments"], json!({"x-max-priority": 5}));
    assert_eq!(object(&exported, "queues", "q")["arguments"], json!({"x-queue-type": "quorum"}));

    let other = in_memory();
    assert_eq!(imported(&other, &exported).left_out, Vec::<String>::new());
    assert_eq!(export(&other, "4", "1"), exported);
    crate::authenticate_user(other.authorities(), "alice", b"secret").unwrap();
    // Changes that were made in the file after the export take effect.
    let mut changed = exported.clone();
    for user in changed["users"].as_array_mut().unwrap() {
        user["password_hash"] = json!("kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR");
    }
    imported(&other, &changed);
    crate::authenticate_user(other.authorities(), "alice", b"test12").unwrap();
}

#[test]
fn export_of_one_virtual_host_is_imported_into_another() {
    let broker = in_memory();
    crate::add_vhost(&broker, "v", &json!({})).unwrap();
    let document = json!({
        "rabbitmq_definition_format": "single_virtual_host", "original_vhost_name": "/",
        "description": "Default virtual host", "metadata": {"description": "Default virtual host"}, "limits": {},
        "parameters": [], "policies": [{"name": "p", "pattern": "", "definition": {"max-length": 5}}],
        "exchanges": [{"name": "e", "type": "topic"}], "queues": [{"name": "q"}],
        "bindings": [{"source": "e", "destination": "q", "destination_type": "queue", "routing_key": "k"}],
    });
    assert!(refused(&broker, &document).contains("import_definitions -p VHOST"));
    let into = |document: &Value, vhost| {
        let options = ImportOptions { vhost: Some(vhost), ..ImportOptions::default() };
        import(&broker, document.to_string().as_bytes(), options).map(|imported| imported.left_out)
    };
    let left_out = ["description, metadata: not part of an import into one virtual host"];
    assert_eq!(into(&document, "v").unwrap(), left_out);
    let exported = export(&broker, "4", "1");
    for section in ["policies", "exchanges", "queues", "bindings"] {
        assert_eq!(exported[section].as_array().unwrap().len(), 1, "{section}");
        assert_eq!(exported[section][0]["vhost"], "v", "{section}");
    }
    assert_eq!(into(&document, "w").unwrap_err().to_string(), "virtual host 'w' does not exist");
    let of_two = json!({"queues": [{"vhost": "/", "name": "a"}, {"vhost": "v", "name": "a"}]});
    assert_eq!(
        into(&of_two, "v").unwrap_err().to_string(),
        "expected definitions of one virtual host to import into 'v', got those of several"
    );
}

#[test]
fn queues_without_a_type_get_the_default_of_their_virtual_host() {
    let broker = in_memory();
    let document = json!({
        "vhosts": [{"name": "v", "metadata": {"default_queue_type": "quorum"}}],
        "queues": [
            {"vhost": "v", "name": "plain", "type": "classic"},
            {"vhost": "v", "name": "named", "arguments": {"x-queue-type": "classic"}},
            {"vhost": "v", "name": "transient", "durable": false},
        ],
    });
    imported(&broker, &document);
    let types = |broker: &Broker| {
        let exported = export(broker, "4", "1");
        ["plain", "named", "transient"].map(|name| object(&exported, "queues", name)["type"].clone())
    };
    assert_eq!(types(&broker), ["quorum", "classic", "classic"]);
    // A type that differs from the current default survives export and import.
    crate::update_vhost_metadata(
        broker.vhosts(),
        broker.store(),
        "v",
        &json!({"default_queue_type": "undefined"}),
    )
    .unwrap();
    imported(&broker, &json!({"queues": [{"vhost": "v", "name": "later"}]}));
    crate::update_vhost_metadata(
        broker.vhosts(),
        broker.store(),
        "v",
        &json!({"default_queue_type": "quorum"}),
    )
    .unwrap();
    let other = in_memory();
    imported(&other, &export(&broker, "4", "1"));
    assert_eq!(types(&other), ["quorum", "classic", "classic"]);
    assert_eq!(object(&export(&other, "4", "1"), "queues", "later")["type"], "classic");
}
