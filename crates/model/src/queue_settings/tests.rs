//! Values that are accepted and refused, and how policies and arguments are merged.

use serde_json::{Value, json};

use super::*;
use crate::args::QueueArguments;
use crate::errors::ResourceKind;
use crate::field::FieldValue;
use crate::policy::PolicyKind;
use crate::queue_settings::delayed_retry::RetryType;

const Q: Resource<'static> = Resource { kind: ResourceKind::Queue, vhost: "/", name: "q" };

fn parse(entries: &[(&str, FieldValue)]) -> Result<QueueSettings, String> {
    QueueArguments::parse(table(entries), Q)
        .map(|arguments| arguments.settings)
        .map_err(|error| error.unexplained())
}

fn table(entries: &[(&str, FieldValue)]) -> FieldTable {
    FieldTable(entries.iter().map(|(k, v)| ((*k).to_owned(), v.clone())).collect())
}

fn text(value: &str) -> FieldValue {
    FieldValue::string(value)
}

/// Returns the settings of a queue of that type with these arguments and this policy.
fn under(kind: &str, arguments: &[(&str, FieldValue)], policy: Value) -> QueueSettings {
    let Value::Object(policy) = policy else { panic!("expected an object, got {policy}") };
    let mut arguments = table(arguments);
    arguments.0.push(("x-queue-type".to_owned(), text(kind)));
    QueueSettings::of(&arguments, &PolicySettings::parse(&policy, PolicyKind::User).unwrap())
}

#[test]
fn values_are_read_whatever_their_integer_type() {
    let settings = parse(&[
        ("x-max-length", FieldValue::I32(10)),
        ("x-max-length-bytes", FieldValue::I64(1 << 40)),
        ("x-overflow", FieldValue::string("reject-publish")),
        ("x-message-ttl", FieldValue::I8(0)),
        ("x-expires", FieldValue::I64(315_360_000_000)),
        ("x-other", FieldValue::Void),
    ])
    .unwrap();
    assert_eq!((settings.max_length, settings.max_length_bytes), (Some(10), Some(1 << 40)));
    assert_eq!((settings.message_ttl_ms, settings.expires_ms), (Some(0), Some(MAX_TTL_MS)));
    assert!(settings.refuses());
    assert!(!parse(&[("x-overflow", FieldValue::string("reject-publish"))]).unwrap().refuses());
}

#[test]
fn smaller_number_of_argument_and_policy_counts_in_classic_and_quorum_queues() {
    let number = |value: i64| FieldValue::I64(value);
    let declared = [
        ("x-message-ttl", number(5)),
        ("x-expires", number(5)),
        ("x-max-length", number(5)),
        ("x-max-length-bytes", number(5)),
        ("x-consumer-timeout", number(5)),
        ("x-delivery-limit", number(5)),
        ("x-delayed-retry-min", number(5)),
        ("x-delayed-retry-max", number(5)),
    ];
    for kind in ["classic", "quorum"] {
        for (said, expected) in [(3, 3), (9, 5)] {
            let policy = json!({
                "message-ttl": said, "expires": said, "max-length": said, "max-length-bytes": said,
                "consumer-timeout": said, "delivery-limit": said, "delayed-retry-min": said, "delayed-retry-max": said,
            });
            let settings = under(kind, &declared, policy);
            for (name, number) in [
                ("message-ttl", settings.message_ttl_ms),
                ("expires", settings.expires_ms),
                ("max-length", settings.max_length),
                ("max-length-bytes", settings.max_length_bytes),
                ("consumer-timeout", settings.consumer_timeout_ms),
                ("delivery-limit", settings.delivery_limit),
                ("delayed-retry-min", settings.delayed_retry.min_ms),
                ("delayed-retry-max", settings.delayed_retry.max_ms),
            ] {
                assert_eq!(number, Some(expected), "{name} of a {kind} queue");
            }
        }
    }
    let unlimited = under("quorum", &declared, json!({"delivery-limit": -1}));
    assert_eq!(unlimited.delivery_limit, Some(5));
}

#[test]
fn policies_win_in_streams() {
    let declared = [
        ("x-max-length-bytes", FieldValue::I32(5)),
        ("x-max-age", text("1s")),
        ("x-stream-max-segment-size-bytes", FieldValue::I32(5)),
        ("x-stream-filter-size-bytes", FieldValue::I32(20)),
    ];
    let more = json!({
        "max-length-bytes": 9, "max-age": "9s", "stream-max-segment-size-bytes": 9, "stream-filter-size-bytes": 99,
    });
    let settings = under("stream", &declared, more);
    assert_eq!((settings.max_length_bytes, settings.max_age_ms), (Some(9), Some(9000)));
    assert_eq!((settings.segment_bytes, settings.filter_bytes), (Some(9), Some(99)));
}

#[test]
fn overflow_is_the_arguments_in_classic_queues_and_the_policys_in_quorum_queues() {
    let declared = [("x-overflow", text("drop-head"))];
    let policy = || json!({"overflow": "reject-publish"});
    assert_eq!(under("classic", &declared, policy()).overflow, Overflow::DropHead);
    assert_eq!(under("quorum", &declared, policy()).overflow, Overflow::RejectPublish);
    assert_eq!(under("classic", &[], policy()).overflow, Overflow::RejectPublish);
}

#[test]
fn arguments_win_for_dead_letters_and_policies_for_this_brokers_own_settings() {
    let declared = [
        ("x-dead-letter-exchange", text("argument")),
        ("x-dead-letter-strategy", text("at-most-once")),
        ("x-durability", text("sync")),
        ("x-priority-order", text("strict")),
        ("x-overflow-priority", text("lowest")),
        ("x-delayed-retry-type", text("all")),
    ];
    let policy = json!({
        "dead-letter-exchange": "policy", "dead-letter-routing-key": "policy", "dead-letter-strategy": "at-least-once",
        "durability": "relaxed", "priority-order": "weighted", "overflow-priority": "highest",
        "delayed-retry-type": "disabled",
    });
    let settings = under("classic", &declared, policy);
    assert_eq!(settings.dead_letter_exchange.as_deref(), Some("argument"));
    assert_eq!(settings.dead_letter_routing_key.as_deref(), Some("policy"));
    assert_eq!(settings.dead_letter_strategy, Some(DeadLetterStrategy::AtMostOnce));
    assert_eq!(settings.durability, Durability::Relaxed);
    assert_eq!(settings.priority_order, PriorityOrder::Weighted);
    assert_eq!(settings.overflow_priority, OverflowPriority::Highest);
    assert_eq!(settings.delayed_retry.kind, Some(RetryType::Disabled));
}

#[test]
fn policies_allow_more_values_than_arguments() {
    let century_ms = 100 * 365 * 86_400_000_u64;
    let policy = json!({
        "message-ttl": century_ms, "expires": century_ms, "consumer-timeout": 0, "max-length": u64::MAX
    });
    let settings = under("classic", &[], policy);
    assert_eq!((settings.message_ttl_ms, settings.expires_ms), (Some(century_ms), Some(century_ms)));
    assert_eq!((settings.consumer_timeout_ms, settings.max_length), (Some(0), Some(i64::MAX as u64)));
}

/// RabbitMQ does not check these arguments of quorum queues.
#[test]
fn unreadable_limits_of_quorum_queues_have_no_effect() {
    let quorum = ("x-queue-type", text("quorum"));
    for (name, value) in [
        ("x-delivery-limit", text("5")),
        ("x-delivery-limit", FieldValue::Bool(true)),
        ("x-delayed-retry-type", text("some")),
        ("x-delayed-retry-type", text("all")),
        ("x-delayed-retry-min", text("1s")),
        ("x-delayed-retry-max", FieldValue::I32(0)),
    ] {
        let settings = parse(&[quorum.clone(), (name, value)]).unwrap();
        assert_eq!((settings.delivery_limit(), settings.delayed_retry.is_on()), (Some(20), false), "{name}");
    }
    // A policy may complete the arguments.
    let min = [("x-delayed-retry-min", FieldValue::I32(5))];
    assert!(
        under("quorum", &min, json!({"delayed-retry-type": "all", "delayed-retry-min": 9}))
            .delayed_retry
            .is_on()
    );
}

#[test]
#[rustfmt::skip]
fn declarations_of_streams_are_refused_with_rabbitmqs_texts() {
    for (name, value, expected) in [
        ("x-max-age", text("nonsense"), "invalid arg 'x-max-age' for queue 'q' in vhost '/': invalid_max_age"),
        ("x-max-age", FieldValue::I32(5),
            "invalid arg 'x-max-age' for queue 'q' in vhost '/': {unacceptable_type,signedint}"),
        ("x-max-length-bytes", FieldValue::I32(-1),
            "invalid arg 'x-max-length-bytes' for queue 'q' in vhost '/': {value_negative,-1}"),
        ("x-stream-max-segment-size-bytes", FieldValue::I64(3_000_000_001),
            "Exceeded max value for x-stream-max-segment-size-bytes"),
        ("x-stream-max-segment-size-bytes", text("1"),
            "invalid arg 'x-stream-max-segment-size-bytes' for queue 'q' in vhost '/': \"expected integer, got \
            longstr\""),
        ("x-stream-filter-size-bytes", FieldValue::I32(15), "Invalid value for x-stream-filter-size-bytes"),
        ("x-stream-filter-size-bytes", FieldValue::I32(256), "Invalid value for x-stream-filter-size-bytes"),
        ("x-stream-filter-size-bytes", text("16"),
            "invalid arg 'x-stream-filter-size-bytes' for queue 'q' in vhost '/': \"expected integer, got longstr\""),
        ("x-initial-cluster-size", FieldValue::I32(0),
            "invalid arg 'x-initial-cluster-size' for queue 'q' in vhost '/': {value_zero,0}"),
        ("x-queue-leader-locator", text("x"),
            "invalid arg 'x-queue-leader-locator' for queue 'q' in vhost '/': invalid_queue_locator_arg"),
        ("x-max-length", FieldValue::I32(1),
            "invalid arg 'x-max-length' for queue 'q' in vhost '/' of queue type rabbit_stream_queue"),
        ("x-cache-size", FieldValue::I32(1),
            "invalid arg 'x-cache-size' for queue 'q' in vhost '/' of queue type rabbit_stream_queue"),
        ("x-durability", text("memory"),
            "invalid arg 'x-durability' for queue 'q' in vhost '/': \"expected sync or relaxed for a stream, got \
            'memory'\""),
    ] {
        assert_eq!(parse(&[("x-queue-type", text("stream")), (name, value)]).unwrap_err(), expected);
    }
}

#[test]
fn declarations_of_streams_are_read() {
    let parse = |name, value| parse(&[("x-queue-type", text("stream")), (name, value)]).unwrap();
    assert_eq!(parse("x-max-age", text("2h")).max_age_ms, Some(7_200_000));
    assert_eq!(parse("x-max-length-bytes", FieldValue::I64(0)).max_length_bytes, Some(0));
    let largest = parse("x-stream-max-segment-size-bytes", FieldValue::I64(3_000_000_000));
    assert_eq!(largest.segment_bytes, Some(3_000_000_000));
    assert_eq!(parse("x-stream-filter-size-bytes", FieldValue::U8(255)).filter_bytes, Some(255));
    assert_eq!(parse("x-own", FieldValue::Void).filter_bytes, None);
}

#[test]
#[rustfmt::skip]
fn terms_are_followed_by_words() {
    for (kind, name, value, words) in [
        ("classic", "x-max-length", FieldValue::I32(-1), "{value_negative,-1} (expected 0 or more)"),
        ("classic", "x-expires", FieldValue::I32(0), "{value_zero,0} (expected 1 to 315360000000 milliseconds)"),
        ("classic", "x-overflow", text("drop"),
            "invalid_overflow (expected drop-head, reject-publish or reject-publish-dlx)"),
        ("classic", "x-dead-letter-routing-key", text("k"),
            "routing_key_but_no_dlx_defined (expected together with x-dead-letter-exchange)"),
        ("stream", "x-max-age", text("7"), "invalid_max_age (expected a number above 0 with Y, M, D, h, m or s)"),
        ("classic", "x-max-length", text("1"), "\"expected integer, got longstr\""),
    ] {
        let arguments = table(&[("x-queue-type", text(kind)), (name, value)]);
        let error = QueueArguments::parse(arguments, Q).unwrap_err();
        assert_eq!(error.to_string(), format!("invalid arg '{name}' for queue 'q' in vhost '/': {words}"));
    }
}

#[test]
fn refusals_are_rabbitmqs() {
    let text = |name: &str, value| parse(&[(name, value)]).unwrap_err();
    let invalid =
        |name: &str, reason: &str| format!("invalid arg '{name}' for queue 'q' in vhost '/': {reason}");
    for (name, value, reason) in [
        ("x-max-length", FieldValue::I32(-1), "{value_negative,-1}"),
        ("x-max-length", FieldValue::string("1"), "\"expected integer, got longstr\""),
        ("x-max-length-bytes", FieldValue::Bool(true), "\"expected integer, got bool\""),
        ("x-message-ttl", FieldValue::I32(-5), "{value_negative,-5}"),
        ("x-message-ttl", FieldValue::I64(315_360_000_001), "{value_too_large,315360000001}"),
        ("x-message-ttl", FieldValue::string("1"), "\"expected integer, got longstr\""),
        ("x-expires", FieldValue::I32(0), "{value_zero,0}"),
        ("x-expires", FieldValue::I64(315_360_000_001), "{value_too_large,315360000001}"),
        ("x-overflow", FieldValue::string("nonsense"), "invalid_overflow"),
        ("x-overflow", FieldValue::I32(1), "{unacceptable_type,signedint}"),
        ("x-single-active-consumer", FieldValue::string("true"), "{unacceptable_type,longstr}"),
        ("x-message-groups", FieldValue::I32(1), "{unacceptable_type,signedint}"),
        ("x-durability", FieldValue::I32(1), "{unacceptable_type,signedint}"),
        ("x-durability", FieldValue::string("no"), "\"expected sync, relaxed or memory, got 'no'\""),
        ("x-max-priority", FieldValue::I32(256), "{max_value_exceeded,256}"),
        ("x-max-priority", FieldValue::I32(-1), "{value_negative,-1}"),
        ("x-max-priority", FieldValue::string("5"), "\"expected integer, got longstr\""),
        ("x-priority-order", FieldValue::string("fair"), "\"expected strict or weighted, got 'fair'\""),
        ("x-overflow-priority", FieldValue::string(""), "\"expected lowest or highest, got ''\""),
        ("x-consumer-timeout", FieldValue::I32(-1), "{value_negative,-1}"),
        ("x-consumer-timeout", FieldValue::string("1s"), "\"expected integer, got longstr\""),
        ("x-delivery-limit", FieldValue::string("3"), "\"expected integer, got longstr\""),
        (
            "x-delayed-retry-type",
            FieldValue::string("some"),
            "\"expected disabled, all, failed or returned, got 'some'\"",
        ),
        ("x-delayed-retry-type", FieldValue::Bool(true), "{unacceptable_type,bool}"),
        ("x-delayed-retry-type", FieldValue::string("all"), "\"expected together with x-delayed-retry-min\""),
        ("x-delayed-retry-min", FieldValue::I32(5), "\"expected together with x-delayed-retry-type\""),
        ("x-delayed-retry-max", FieldValue::I32(5), "\"expected together with x-delayed-retry-type\""),
        ("x-delayed-retry-min", FieldValue::I32(0), "{value_zero,0}"),
        ("x-delayed-retry-min", FieldValue::string("1s"), "\"expected integer, got longstr\""),
        ("x-delayed-retry-max", FieldValue::I32(-1), "{value_negative,-1}"),
        ("x-delayed-retry-max", FieldValue::I64(1 << 40), "{value_too_large,1099511627776}"),
    ] {
        assert_eq!(text(name, value), invalid(name, reason));
    }
}

#[test]
fn delays_of_retries_are_checked_together() {
    let all = ("x-delayed-retry-type", FieldValue::string("all"));
    let (min, max) =
        (("x-delayed-retry-min", FieldValue::I32(5)), ("x-delayed-retry-max", FieldValue::I32(4)));
    assert_eq!(
        parse(&[all.clone(), min.clone(), max.clone()]).unwrap_err(),
        "invalid arg 'x-delayed-retry-max' for queue 'q' in vhost '/': \"expected x-delayed-retry-min (5) or more, got \
         4\""
    );
    let settings = parse(&[all, min]).unwrap();
    assert_eq!(settings.delivery_limit(), Some(u64::MAX), "counted, without a limit");
    let off = parse(&[("x-delayed-retry-type", FieldValue::string("disabled"))]).unwrap();
    assert_eq!((off.delayed_retry.is_on(), off.delivery_limit()), (false, None));
}

#[test]
fn queues_share_equal_settings() {
    let limited = |length| QueueSettings { max_length: Some(length), ..QueueSettings::default() };
    let first = limited(0).shared();
    assert!(Arc::ptr_eq(&first, &limited(0).shared()));
    assert!(Arc::ptr_eq(&QueueSettings::default().shared(), &QueueSettings::shared_default()));
    let others: Vec<_> = (1..100).map(|length| limited(length).shared()).collect();
    assert!(others.iter().zip(1..).all(|(settings, length)| settings.max_length == Some(length)));
    assert!(!Arc::ptr_eq(&first, &limited(0).shared()), "any number is remembered");
}
