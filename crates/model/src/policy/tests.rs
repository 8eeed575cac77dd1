//! Refusals of definitions, and how two definitions are merged.

use serde_json::json;

use super::*;

fn definition(value: Value) -> Definition {
    match value {
        Value::Object(definition) => definition,
        other => panic!("expected an object, got {other}"),
    }
}

fn refusal(kind: PolicyKind, value: Value) -> String {
    PolicySettings::parse(&definition(value), kind).unwrap_err().to_string()
}

#[test]
#[rustfmt::skip]
fn values_are_refused_with_rabbitmqs_texts() {
    for (value, text) in [
        (json!({}), "no policy provided"),
        (json!({"foo": 100, "bar": [1, "x"], "baz": "s"}),
            "[{<<\"bar\">>,[1,<<\"x\">>]},{<<\"baz\">>,<<\"s\">>},{<<\"foo\">>,100}] are not recognised policy \
            settings"),
        (json!({"ha-mode": "all", "message-ttl": "x"}),
            "[{<<\"ha-mode\">>,<<\"all\">>}] are not recognised policy settings"),
        (json!({"x": {"a": null}}), "[{<<\"x\">>,#{<<\"a\">> => null}}] are not recognised policy settings"),
        (json!({"message-ttl": -1}), "-1 is not a valid message TTL"),
        (json!({"message-ttl": "x"}), "<<\"x\">> is not a valid message TTL"),
        (json!({"message-ttl": 1.5}), "1.5 is not a valid message TTL"),
        (json!({"expires": 0}), "0 is not a valid queue expiry"),
        (json!({"max-length": -1}), "-1 is not a valid maximum length"),
        (json!({"max-length": 5.0}), "5.0 is not a valid maximum length"),
        (json!({"max-length": null}), "null is not a valid maximum length"),
        (json!({"consumer-timeout": -1}), "-1 is not a valid consumer timeout"),
        (json!({"max-length-bytes": "q"}), "<<\"q\">> is not a valid maximum length in bytes"),
        (json!({"priority-order": "fair"}),
            "<<\"fair\">> is not a valid priority order. Must be one of: strict, weighted"),
        (json!({"overflow-priority": 1}), "1 is not a valid overflow priority. Must be one of: lowest, highest"),
        (json!({"overflow": "x"}), "<<\"x\">> is not a valid overflow value"),
        (json!({"dead-letter-exchange": 3}), "3 is not a valid dead letter exchange name"),
        (json!({"dead-letter-routing-key": true}), "true is not a valid dead letter routing key"),
        (json!({"delivery-limit": "x"}), "<<\"x\">> is not a valid delivery limit"),
        (json!({"alternate-exchange": 3}), "3 is not a valid alternate exchange name"),
        (json!({"alternate-exchange": "x".repeat(256)}),
            &format!("<<\"{}\">> is not a valid alternate exchange name", "x".repeat(255))),
        (json!({"queue-mode": "x"}), "<<\"x\">> is not a valid queue-mode value"),
        (json!({"queue-version": 3}), "3 is not a valid queue-version value"),
        (json!({"queue-leader-locator": 3}), "3 is not a valid queue leader locator value"),
        (json!({"dead-letter-strategy": "twice"}), "<<\"twice\">> is not a valid dead letter strategy"),
        (json!({"max-age": "1x"}), "<<\"1x\">> is not a valid max age"),
        (json!({"max-age": 1}), "1 is not a valid max age"),
        (json!({"stream-max-segment-size-bytes": 3_000_000_001_u64}), "3000000001 is not a valid segment size"),
        (json!({"stream-filter-size-bytes": 15}), "15 is not a valid filter size. Valid range is 16-255"),
        (json!({"stream-filter-size-bytes": 256}), "256 is not a valid filter size. Valid range is 16-255"),
        (json!({"initial-cluster-size": -1}), "-1 is not a valid cluster size"),
        (json!({"consumer-disconnected-timeout": -1}), "-1 is not a valid consumer disconnected timeout"),
        (json!({"target-group-size": 0}), "0 is not a valid qq target count value"),
        (json!({"max-in-memory-bytes": "x"}), "<<\"x\">> is not a valid maximum memory in bytes"),
        (json!({"max-in-memory-length": -1}), "-1 is not a valid maximum memory in bytes"),
        (json!({"member-placement-tag": 1}), "1 is not a valid member placement tag"),
        (json!({"delayed-retry-max": 0}), "0 is not a valid delayed retry maximum delay. Must be a positive integer"),
        (json!({"delayed-retry-min": "1s"}),
            "<<\"1s\">> is not a valid delayed retry minimum delay. Must be a positive integer"),
        (json!({"delayed-retry-type": "some"}),
            "<<\"some\">> is not a valid delayed retry type. Must be one of: all, failed, returned, disabled"),
        (json!({"delayed-retry-type": "all"}), "delayed-retry-min is required when delayed-retry-type is all"),
        (json!({"delayed-retry-min": 9, "delayed-retry-max": 8}),
            "delayed-retry-max (8) must not be smaller than delayed-retry-min (9)"),
    ] {
        let refusal = refusal(PolicyKind::User, value);
        let is_explained = refusal.strip_prefix(text).is_some_and(|rest| rest.is_empty() || rest.starts_with(" ("));
        assert!(is_explained, "expected {text}, got {refusal}");
    }
    for key in ["alternate-exchange", "dead-letter-exchange", "dead-letter-routing-key", "max-age", "queue-mode"] {
        let expected = format!(
            "[{{<<\"{key}\">>,<<\"x\">>}}] are not recognised policy settings (operator policies cannot have {key})"
        );
        assert_eq!(refusal(PolicyKind::Operator, json!({key: "x"})), expected);
    }
}

#[test]
#[rustfmt::skip]
fn terms_are_followed_by_words() {
    for (value, words) in [
        (json!({"max-lenght": 10}),
            "[{<<\"max-lenght\">>,10}] are not recognised policy settings (the nearest is max-length)"),
        (json!({"max-lenght": 1, "sharding": 2}),
            "[{<<\"max-lenght\">>,1},{<<\"sharding\">>,2}] are not recognised policy settings (the nearest to \
            max-lenght is max-length; there is no setting sharding)"),
        (json!({"message-ttl": "x"}), "<<\"x\">> is not a valid message TTL (expected 0 or more milliseconds)"),
        (json!({"overflow": "drop"}),
            "<<\"drop\">> is not a valid overflow value (expected drop-head, reject-publish or reject-publish-dlx)"),
    ] {
        assert_eq!(refusal(PolicyKind::User, value), words);
    }
}

#[test]
fn keys_of_absent_plugins_can_be_imported_and_not_set() {
    for key in ["routing-key", "shards-per-node"] {
        let value = json!({"pattern": "", "definition": {key: "x", "max-length": 5}});
        let policy = Policy::from_value("p", &value, PolicyKind::User).unwrap();
        let expected = format!("policy key '{key}' is not supported yet");
        assert_eq!(policy.check_supported().unwrap_err().to_string(), expected);
        assert!(policy.can_match(Object::Exchange) && policy.can_match(Object::Queue(QueueKind::Classic)));
        let refused = refusal(PolicyKind::Operator, json!({ key: "x" }));
        assert!(refused.contains("are not recognised policy settings"), "{refused}");
    }
}

#[test]
fn values_that_rabbitmq_accepts_are_accepted() {
    let century_ms = 100 * 365 * 86_400_000_u64;
    for value in [
        json!({"consumer-timeout": 0}),
        json!({"message-ttl": century_ms, "expires": century_ms, "consumer-timeout": century_ms}),
        json!({"max-length": u64::MAX, "delivery-limit": u64::MAX}),
        json!({"max-length": 1e30}),
        json!({"initial-cluster-size": 0}),
        json!({"queue-version": 1}),
    ] {
        PolicySettings::parse(&definition(value), PolicyKind::User).unwrap();
    }
}

#[test]
fn lower_number_and_operator_policy_win() {
    for (user, operator, expected) in [
        (json!({"max-length": 5}), json!({"max-length": 7}), json!({"max-length": 5})),
        (json!({"max-length": 9}), json!({"max-length": 7}), json!({"max-length": 7})),
        (json!({"delivery-limit": -1}), json!({"delivery-limit": 7}), json!({"delivery-limit": 7})),
        (json!({"delivery-limit": 7}), json!({"delivery-limit": -3}), json!({"delivery-limit": 7})),
        (json!({"delivery-limit": 7}), json!({"delivery-limit": 6}), json!({"delivery-limit": 6})),
        (
            json!({"overflow": "drop-head"}),
            json!({"overflow": "reject-publish"}),
            json!({"overflow": "reject-publish"}),
        ),
        (json!({"queue-version": 1}), json!({"queue-version": 2}), json!({"queue-version": 2})),
        (json!({"target-group-size": 5}), json!({"target-group-size": 3}), json!({"target-group-size": 5})),
        (json!({"delayed-retry-min": 5}), json!({"delayed-retry-min": 3}), json!({"delayed-retry-min": 5})),
        (json!({"delayed-retry-max": 5}), json!({"delayed-retry-max": 3}), json!({"delayed-retry-max": 3})),
        (
            json!({"max-in-memory-length": 5}),
            json!({"max-in-memory-length": 7}),
            json!({"max-in-memory-length": 5}),
        ),
        (
            json!({"alternate-exchange": "ae"}),
            json!({"message-ttl": 5}),
            json!({"alternate-exchange": "ae", "message-ttl": 5}),
        ),
    ] {
        let (user, operator) = (definition(user), definition(operator));
        assert_eq!(Value::Object(merged(Some(&user), Some(&operator))), expected);
    }
    assert_eq!(merged(None, None), Definition::new());
}

#[test]
fn policies_match_by_object_kind_and_keys() {
    for (name, exchange, classic, stream) in [
        ("all", true, true, true),
        ("exchanges", true, false, false),
        ("queues", false, true, true),
        ("classic_queues", false, true, false),
        ("quorum_queues", false, false, false),
        ("streams", false, false, true),
    ] {
        let apply_to = ApplyTo::parse(name).unwrap();
        assert_eq!(apply_to.covers(Object::Exchange), exchange, "{name}");
        assert_eq!(apply_to.covers(Object::Queue(QueueKind::Classic)), classic, "{name}");
        assert_eq!(apply_to.covers(Object::Queue(QueueKind::Stream)), stream, "{name}");
        assert_eq!(apply_to.name(), name);
    }
}

#[test]
fn policies_are_read_from_their_json_form() {
    let read = |value: Value| Policy::from_value("p", &value, PolicyKind::User);
    let policy = read(json!({"pattern": "^a", "definition": {"queue-mode": "lazy"}})).unwrap();
    assert_eq!((policy.priority, policy.apply_to), (0, ApplyTo::All));
    let full = json!({
        "pattern": "^a", "definition": {"queue-mode": "lazy"}, "priority": -3, "apply-to": "queues",
    });
    assert_eq!(read(full.clone()).unwrap().to_value(), full);
    for (value, text) in [
        (json!(3), "policy 'p' should be an object, actually was 3"),
        (json!({"definition": {}}), "Key \"pattern\" not found in policy"),
        (json!({"pattern": "a"}), "Key \"definition\" not found in policy"),
        (json!({"pattern": 1, "definition": {}}), "pattern should be a string, actually was 1"),
        (json!({"pattern": "a", "definition": [1]}), "definition must be a dictionary: [1]"),
        (
            json!({"pattern": "a", "definition": {}, "priority": "x"}),
            "priority should be a number, actually was <<\"x\">>",
        ),
        (
            json!({"pattern": "a", "definition": {}, "apply-to": "x"}),
            "apply-to 'x' unrecognised; should be one of: 'queues', 'classic_queues', 'quorum_queues', \
             'streams', 'exchanges', or 'all'",
        ),
        (
            json!({"pattern": "a", "definition": {}, "apply-to": 7}),
            "apply-to should be a string, actually was 7",
        ),
        (
            json!({"pattern": "a", "definition": {}, "x": 1}),
            "Unrecognised terms [<<\"x\">>] in policy (expected pattern, definition, priority and apply-to)",
        ),
    ] {
        assert_eq!(read(value).unwrap_err().to_string(), text);
    }
    assert!(Policy::from_value("", &full, PolicyKind::User).is_err());
    assert!(Policy::from_value(&"p".repeat(256), &full, PolicyKind::User).is_err());
}
