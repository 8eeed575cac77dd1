//! Chooses the arguments of a request that a record may have. A value is recorded only if its name is listed here, so
//! a new argument is treated as a secret until someone decides otherwise.

use std::collections::BTreeMap;

use posthouse_model::text::{files, json};
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use crate::event::NOT_RECORDED;

/// Arguments, and keys of [`TABLES`] without `x-`, whose values are no secrets. Hyphens are written as underscores.
const PUBLIC: &str = "\
    absent_for ack ackmode action alternate_exchange apply_to auto_delete below binding_keys body_bytes bytes client \
    client_id component configure count dead_letter_exchange dead_letter_routing_key dead_letter_strategy \
    default_queue_type destination dry_run due_at durable exchange exchanges hold id if_empty if_unused internal keep \
    kind level limit max_age max_bytes min_bytes min_messages name node nodes on_failure overflow partial partitions \
    pattern priority protected_from_deletion queue queue_pattern queue_type read reference requeue routing_key schema \
    schemas seconds skip source strategy stream strict tags to to_exchange topic tracing transient type user users \
    address before cleanup.policy deny host operation partition permission prefixed principal replicas \
    replication_factor resource retention.bytes retention.ms \
    parked vhost_pattern without_majority write compatibility force mode normalize permanent schemaType version group";

/// Arguments that are tables of settings, as JSON objects or their text. Their numbers and flags are recorded too.
const TABLES: [&str; 7] = ["amount", "arguments", "config", "definition", "limits", "options", "set"];

/// Entries of a list or a table that are recorded.
const ENTRIES_MAX: usize = 32;

/// Bytes of the name of an argument or a key.
const NAME_BYTES_MAX: usize = 64;

/// Returns what a record may say of these arguments. It names the others without their values.
pub fn of_arguments<'a>(arguments: impl IntoIterator<Item = (&'a str, &'a Value)>) -> Map<String, Value> {
    entries(arguments, |name, value| match value {
        Value::Object(fields) if TABLES.contains(&name) => Some(table(fields)),
        Value::String(text) if TABLES.contains(&name) => {
            Some(table(json::parse(text.as_bytes()).ok()?.as_object()?))
        }
        _ => public(name, value),
    })
}

fn table(fields: &Map<String, Value>) -> Value {
    let fields = fields.iter().map(|(key, value)| (key.as_str(), value));
    Value::Object(entries(fields, |key, value| match value {
        Value::Bool(_) | Value::Number(_) => Some(value.clone()),
        _ => public(key.strip_prefix("x-").unwrap_or(key), value),
    }))
}

fn entries<'a>(
    given: impl IntoIterator<Item = (&'a str, &'a Value)>,
    recorded: fn(&str, &Value) -> Option<Value>,
) -> Map<String, Value> {
    let mut given =
        given.into_iter().filter(|(name, value)| name.len() <= NAME_BYTES_MAX && !value.is_null());
    let entry = |(name, value): (&str, &Value)| {
        (name.to_owned(), recorded(name, value).unwrap_or_else(|| NOT_RECORDED.into()))
    };
    let mut entries = json::object_of(given.by_ref().take(ENTRIES_MAX).map(entry));
    if let more @ 1.. = given.count() {
        entries.insert("...".to_owned(), more.into());
    }
    entries
}

/// Returns a plain value, or a list of them, if its name is public.
fn public(name: &str, value: &Value) -> Option<Value> {
    let name = name.replace('-', "_");
    let is_plain = |value: &Value| !value.is_array() && !value.is_object();
    match value {
        _ if !PUBLIC.split(' ').any(|known| known == name) => None,
        Value::Array(items) => items.iter().all(is_plain).then(|| list(items.iter().cloned())),
        _ => is_plain(value).then(|| value.clone()),
    }
}

fn list(items: impl ExactSizeIterator<Item = Value>) -> Value {
    let more = items.len().saturating_sub(ENTRIES_MAX);
    items.take(ENTRIES_MAX).chain((more > 0).then(|| format!("and {more} more").into())).collect()
}

/// Returns the size of a document of definitions, and the names of what it defines.
pub fn of_definitions(document: &[u8]) -> Map<String, Value> {
    const SECTIONS: &str = "users permissions topic_permissions vhosts policies parameters global_parameters \
                            queues exchanges bindings";
    let text = files::decode(document).unwrap_or_default();
    let sections: BTreeMap<String, &RawValue> = serde_json::from_str(&text).unwrap_or_default();
    let name = |entry: &RawValue| {
        let entry = json::parse(entry.get().as_bytes()).unwrap_or_default();
        ["name", "user", "source"].into_iter().find_map(|field| entry[field].as_str()).into()
    };
    let names = SECTIONS.split(' ').filter_map(|section| {
        let entries: Vec<&RawValue> = serde_json::from_str(sections.get(section)?.get()).ok()?;
        (!entries.is_empty()).then(|| (section.to_owned(), list(entries.into_iter().map(name))))
    });
    names.chain([("bytes".to_owned(), document.len().into())]).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_listed_values_are_recorded() {
        let given = json!({
            "tags": ["administrator"],
            "password": "secret",
            "pin": 1234,
            "name": {"nested": "secret"},
            "definition": r#"{"max-length": 5, "overflow": "drop-head", "upstream": "secret"}"#,
            "arguments": {"x-queue-type": "quorum", "x-token": ["secret"]},
            "limits": "secret",
        });
        let recorded = of_arguments(given.as_object().unwrap().iter().map(|(name, value)| (&**name, value)));
        let expected = json!({
            "tags": ["administrator"],
            "password": NOT_RECORDED,
            "pin": NOT_RECORDED,
            "name": NOT_RECORDED,
            "definition": {"max-length": 5, "overflow": "drop-head", "upstream": NOT_RECORDED},
            "arguments": {"x-queue-type": "quorum", "x-token": NOT_RECORDED},
            "limits": NOT_RECORDED,
        });
        assert_eq!(Value::from(recorded), expected);
    }

    #[test]
    fn definitions_are_reduced_to_names() {
        let queues: Vec<_> = (0..40).map(|number| json!({"name": format!("q{number}")})).collect();
        let document =
            json!({"users": [{"name": "ann", "password_hash": "secret"}], "queues": queues}).to_string();
        let recorded = of_definitions(document.as_bytes());
        assert_eq!((&recorded["users"], &recorded["queues"][32]), (&json!(["ann"]), &json!("and 8 more")));
        assert_eq!(Value::from(of_definitions(b"secret")), json!({"bytes": 6}));
    }
}
