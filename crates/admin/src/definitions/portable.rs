//! Makes exported objects acceptable to RabbitMQ 4. It refuses a whole document for one unknown key, and ignores
//! unknown fields: settings that it would refuse are moved into the object's field `posthouse`, in the same form. An
//! import merges them into the object again.

use posthouse_model::policy::PolicyKind;
use posthouse_model::queue_kind::QueueKind;
use posthouse_model::queue_settings::QueueSettings;
use posthouse_model::text::json::object_of;
use posthouse_vhosts::definitions::records::VHOST_LIMITS;
use posthouse_vhosts::vhost::acls::ACL;
use posthouse_vhosts::vhost::link_parameters::MIGRATION;
use posthouse_vhosts::vhost::validation::{REGISTRY, SCHEMA, VALIDATION};
use serde_json::{Map, Value, json};

use super::OWN;

const USER_LIMITS: [&str; 2] = ["max-connections", "max-channels"];
const VHOST_LIMITS_KNOWN: [&str; 2] = ["max-connections", "max-queues"];

/// Moves hashes that are not base64, and limits that only this broker has.
pub(super) fn user(mut user: Value) -> Value {
    let mut own = Map::new();
    if let Some(hash) = user["password_hash"].as_str().filter(|hash| hash.starts_with('$')) {
        own.insert("password_hash".to_owned(), hash.into());
        user["password_hash"] = "".into();
        user["hashing_algorithm"] = "rabbit_password_hashing_sha256".into();
    }
    let limits = take(&mut user["limits"], |limit| !USER_LIMITS.contains(&limit));
    if !limits.is_empty() {
        own.insert("limits".to_owned(), limits.into());
    }
    with_own(user, own)
}

/// Moves arguments that RabbitMQ accepts for another queue type only.
pub(super) fn queue(mut queue: Value, kind: QueueKind) -> Value {
    let is_refused = |argument: &str| QueueSettings::rabbitmq_refuses_argument(argument, kind);
    let arguments = take(&mut queue["arguments"], is_refused);
    with_own(queue, nested(&["arguments"], arguments))
}

/// Moves quotas and keys of operator policies. Schemas, validation rules, migrations, and operator policies that
/// RabbitMQ cannot have at all are in the second list.
pub(super) fn parameters(all: Vec<Value>) -> (Vec<Value>, Vec<Value>) {
    split(all, |parameter| {
        if parameter["component"] == VHOST_LIMITS {
            let limits = take(&mut parameter["value"], |limit| !VHOST_LIMITS_KNOWN.contains(&limit));
            (nested(&["value"], limits), true)
        } else if parameter["component"] == PolicyKind::Operator.component() {
            let keys = take_policy_keys(&mut parameter["value"]["definition"]);
            let is_left = parameter["value"]["definition"] != json!({});
            (nested(&["value", "definition"], keys), is_left)
        } else {
            (
                Map::new(),
                ![ACL, REGISTRY, SCHEMA, VALIDATION, MIGRATION]
                    .iter()
                    .any(|own| parameter["component"] == *own),
            )
        }
    })
}

/// Moves keys of policies. Policies that RabbitMQ cannot have at all are in the second list.
pub(super) fn policies(all: Vec<Value>) -> (Vec<Value>, Vec<Value>) {
    split(all, |policy| {
        let keys = take_policy_keys(&mut policy["definition"]);
        let is_left = policy["definition"] != json!({});
        (nested(&["definition"], keys), is_left)
    })
}

/// Moves each object's settings for this broker alone. An object without any others is in the second list, unchanged.
fn split(
    all: Vec<Value>,
    take: impl Fn(&mut Value) -> (Map<String, Value>, bool),
) -> (Vec<Value>, Vec<Value>) {
    let (mut portable, mut own) = (Vec::with_capacity(all.len()), Vec::new());
    for object in all {
        let mut rest = object.clone();
        match take(&mut rest) {
            (taken, true) => portable.push(with_own(rest, taken)),
            (_, false) => own.push(object),
        }
    }
    (portable, own)
}

fn take_policy_keys(definition: &mut Value) -> Map<String, Value> {
    take(definition, QueueSettings::rabbitmq_refuses_key)
}

fn take(fields: &mut Value, is_own: impl Fn(&str) -> bool) -> Map<String, Value> {
    let Value::Object(fields) = fields else { return Map::new() };
    let (own, rest) = std::mem::take(fields).into_iter().partition(|(key, _)| is_own(key));
    *fields = rest;
    own
}

/// Nests the fields in objects by this path; empty for no fields.
fn nested(path: &[&str], fields: Map<String, Value>) -> Map<String, Value> {
    if fields.is_empty() {
        return fields;
    }
    path.iter().rev().fold(fields, |inner, name| object_of([((*name).to_owned(), inner.into())]))
}

fn with_own(mut object: Value, own: Map<String, Value>) -> Value {
    if !own.is_empty() {
        object[OWN] = own.into();
    }
    object
}
