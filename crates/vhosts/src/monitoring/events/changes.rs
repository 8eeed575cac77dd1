//! Logs the events that change who may do what, or what queues do with messages. None of them has a secret.

use posthouse_model::field::FieldTable;

use super::Fields;
use crate::definitions::arguments::table_value;

/// How the keys of such events begin.
const LOGGED: [&str; 6] =
    ["user.", "permission.", "topic.permission.", "policy.", "operator.policy.", "vhost."];

pub(super) fn is_logged(key: &str) -> bool {
    LOGGED.iter().any(|kind| key.starts_with(kind)) && !key.starts_with("user.authentication.")
}

pub(super) fn log(key: &str, fields: &Fields, by: &str) {
    let (table, _) = FieldTable::decode(&fields.0.clone().finish()).unwrap_or_default();
    tracing::info!(by, with = %table_value(&table), "{}", key.replace('.', " "));
}
