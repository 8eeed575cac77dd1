//! The API's handlers: one file per subject, each with a table of its routes.

mod accounts;
mod clients;
mod ctl;
mod document;
mod messages;
mod objects;
pub(crate) mod registry;
pub(crate) mod status;

pub(crate) use nodes::{serve_commands, sync_seconds};
use posthouse_admin::AdminError;
use posthouse_model::field::FieldTable;
use posthouse_model::name::{Name, strip_cr_lf};
use posthouse_vhosts::definitions::arguments;
use serde_json::{Map, Value};

use crate::http::request::call::Call;
use crate::http::response::live::{Live, STREAMS_MAX, Source};
use crate::http::response::reply::{Answer, Refusal, Reply};
use crate::http::route::Route;
use accounts::{logins, permissions, sessions, users};
use clients::{channels, connections, consumer_groups, mqtt, retained};
pub(crate) use messages::cluster_tails::serve as serve_tails;
use messages::{contents, files, programs, publishing, tails};
use objects::{
    bindings, definitions, exchanges, links, members, moves, parameters, policies, previews, queues,
    replicas, schemas, streams, topics, vhosts,
};
use status::{
    audit, backups, databases, events, features, health, limits, nodes, overview, problems, scrub, standbys,
};

/// Routes of one subject, and its name.
pub(crate) type Subject = (&'static str, &'static [Route]);

/// Every route below `/api/`.
pub(crate) const SUBJECTS: &[Subject] = &[
    ("Overview", overview::ROUTES),
    ("Problems", problems::ROUTES),
    ("Search", status::search::ROUTES),
    ("Resource limits", limits::ROUTES),
    ("Nodes", nodes::ROUTES),
    ("Health", health::ROUTES),
    ("Queues", queues::ROUTES),
    ("Replicas", replicas::ROUTES),
    ("Adding and removing replicas", members::ROUTES),
    ("Moving data", moves::ROUTES),
    ("Messages of a queue", contents::ROUTES),
    ("Saving messages", files::ROUTES),
    ("Publishing and getting", publishing::ROUTES),
    ("Programs without a client library", programs::ROUTES),
    ("Streams", streams::ROUTES),
    ("Topics of Kafka", topics::ROUTES),
    ("Records of topics", messages::records::ROUTES),
    ("Live tails", tails::ROUTES),
    ("Events", events::ROUTES),
    ("Audit log", audit::ROUTES),
    ("Exchanges", exchanges::ROUTES),
    ("Bindings", bindings::ROUTES),
    ("Previews", previews::ROUTES),
    ("Connections", connections::ROUTES),
    ("The stream protocol", clients::streams::ROUTES),
    ("MQTT", mqtt::ROUTES),
    ("Retained messages of MQTT", retained::ROUTES),
    ("Consumer groups of Kafka", consumer_groups::ROUTES),
    ("Channels and consumers", channels::ROUTES),
    ("Virtual hosts", vhosts::ROUTES),
    ("Users", users::ROUTES),
    ("Sessions of the console", sessions::ROUTES),
    ("Permissions", permissions::ROUTES),
    ("ACLs of Kafka", accounts::acls::ROUTES),
    ("Logins", logins::ROUTES),
    ("Policies", policies::ROUTES),
    ("Schemas", schemas::ROUTES),
    ("Subjects", registry::browsing::ROUTES),
    ("Schema registry", registry::ROUTES),
    ("Databases", databases::ROUTES),
    ("Shovels and federation", links::ROUTES),
    ("Backups and encryption", backups::ROUTES),
    ("Tiered streams", status::tiering::ROUTES),
    ("Scrubbing", scrub::ROUTES),
    ("Standbys", standbys::ROUTES),
    ("Parameters", parameters::ROUTES),
    ("Definitions", definitions::ROUTES),
    ("Remote commands", ctl::ROUTES),
    ("Features", features::ROUTES),
    ("This document", document::ROUTES),
];

/// Responds with an event stream.
fn live(call: &Call<'_>, source: impl Source + 'static) -> Answer {
    match Live::new(&call.shared.streams, Box::new(source), call.login_check()) {
        Some(live) => Ok(Reply::Live(Box::new(live))),
        None => Err(Refusal::too_many("streams", STREAMS_MAX)),
    }
}

/// Parses an object name from a path or a body. Line breaks are ignored, as in AMQP.
fn name(text: &str) -> Result<Name, Refusal> {
    Name::new(&strip_cr_lf(text)).map_err(|problem| Refusal::bad_request(problem.to_string()))
}

/// Waits until all definition changes so far are persisted.
fn wait_until_persisted(call: &Call<'_>) -> Result<(), Refusal> {
    let kept = call.broker().store().meta().flush();
    Ok(kept.map_err(AdminError::from)?)
}

/// Returns a boolean of a body, false when missing. RabbitMQ also accepts text.
fn flag(body: &Map<String, Value>, name: &str) -> Result<bool, Refusal> {
    match body.get(name) {
        None | Some(Value::Null) => Ok(false),
        Some(Value::Bool(value)) => Ok(*value),
        Some(Value::String(text)) if text == "true" => Ok(true),
        Some(Value::String(text)) if text == "false" => Ok(false),
        Some(other) => Err(Refusal::bad_request(format!("expected {name} to be true or false, got {other}"))),
    }
}

/// Returns a string field of the body; empty when it is missing.
fn text<'a>(body: &'a Map<String, Value>, name: &str) -> Result<&'a str, Refusal> {
    match body.get(name) {
        None | Some(Value::Null) => Ok(""),
        Some(Value::String(text)) => Ok(text),
        Some(other) => Err(Refusal::bad_request(format!("expected {name} to be a text, got {other}"))),
    }
}

/// Returns a whole number of a body, if it is there.
fn whole<T: TryFrom<i64>>(body: &Map<String, Value>, name: &str) -> Result<Option<T>, Refusal> {
    let read = |value: &Value| {
        let number = value.as_i64().and_then(|number| T::try_from(number).ok());
        number
            .ok_or_else(|| Refusal::bad_request(format!("expected {name} to be a whole number, got {value}")))
    };
    body.get(name).filter(|value| !value.is_null()).map(read).transpose()
}

/// Returns the arguments of an object that a body declares.
fn table(body: &Map<String, Value>) -> Result<FieldTable, Refusal> {
    match body.get("arguments") {
        None | Some(Value::Null) => Ok(FieldTable::default()),
        Some(Value::Object(fields)) => arguments::to_table(fields.clone()).map_err(Refusal::bad_request),
        // Some programs send an empty list for an empty table.
        Some(Value::Array(none)) if none.is_empty() => Ok(FieldTable::default()),
        Some(other) => Err(Refusal::bad_request(format!("expected arguments to be an object, got {other}"))),
    }
}
