//! Settings that RabbitMQ exports and that have no meaning on this broker. Most of them only RabbitMQ 3 has: mirrored
//! queues, where their masters are, and the first file format of classic queues.

use posthouse_model::queue_settings::delayed_retry::RetryType;
use serde_json::{Map, Value};

/// Keys of policies.
const POLICY_KEYS: [&str; 7] = [
    "ha-mode",
    "ha-params",
    "ha-promote-on-failure",
    "ha-promote-on-shutdown",
    "ha-sync-batch-size",
    "ha-sync-mode",
    "queue-master-locator",
];

/// Removes these settings from a policy's definition. Returns their names.
pub(super) fn take_from_policy(definition: &mut Map<String, Value>) -> Vec<String> {
    take(definition, |key, value| POLICY_KEYS.contains(&key) || is_former_value(key, value))
}

/// Removes these settings from a queue's arguments. Returns their names.
pub(super) fn take_from_queue(arguments: &mut Map<String, Value>) -> Vec<String> {
    take(arguments, |key, value| {
        key == "x-queue-master-locator"
            // RabbitMQ accepts any text, and does nothing for values that it does not know.
            || (key == "x-delayed-retry-type" && value.as_str().is_some_and(is_unknown_retry_type))
            || key.strip_prefix("x-").is_some_and(|key| is_former_value(key, value))
    })
}

/// Whether a key of RabbitMQ 4 has a value that only RabbitMQ 3 has.
fn is_former_value(key: &str, value: &Value) -> bool {
    match key {
        "queue-version" => value.as_i64() == Some(1),
        "queue-leader-locator" => value == "min-masters",
        _ => false,
    }
}

fn is_unknown_retry_type(name: &str) -> bool {
    RetryType::from_name(name).is_none()
}

fn take(fields: &mut Map<String, Value>, is_former: impl Fn(&str, &Value) -> bool) -> Vec<String> {
    let mut taken = Vec::new();
    fields.retain(|key, value| {
        let former = is_former(key, value);
        if former {
            taken.push(key.clone());
        }
        !former
    });
    taken
}
