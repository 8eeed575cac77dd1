//! Publishing and getting a few messages, for scripts and for looking into queues.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use posthouse_admin::messages::browse::COUNT_MAX;
use posthouse_admin::messages::take::{self, GotRow};
use posthouse_model::message::props::Properties;
use posthouse_model::queue_record::attempts::Return;
use posthouse_node::actions::messages::properties::read_properties;
use posthouse_node::actions::messages::send::{self, Outgoing, Refused};
use posthouse_node::session::client::Client;
use posthouse_node::session::consuming::settling::Verdict;
use posthouse_queue::removal::removed::Reason;
use serde_json::{Map, Value, json};

use crate::api::text;
use crate::http::access::Needs::Management;
use crate::http::request::call::Call;
use crate::http::response::reply::{Answer, Refusal, Reply};
use crate::http::route::Route;
use crate::http::route::Verb::Use;
use crate::http::route::field::Field;

pub(crate) const ROUTES: &[Route] = &[
    Route::new(Use, "exchanges/:vhost/:exchange/publish", Management, publish)
        .about("Publishes a message, and says whether it was routed once it is safe")
        .body(&[
            Field::text("routing_key", "The routing key").required(),
            Field::object("properties", "Its properties").required().example("{\"delivery_mode\": 2}"),
            Field::text("payload", "Its body").required().example("\"hello\""),
            Field::one_of("payload_encoding", &["string", "base64"], "How the payload is written").required(),
        ])
        .large(),
    Route::new(Use, "queues/:vhost/:queue/get", Management, get).about("Gets messages").body(&[
        Field::one_of("ackmode", ACK_MODES, "Whether messages are looked at, removed, returned or rejected")
            .required(),
        Field::number("count", "How many at most; one call gives up to 1,000").required().example("10"),
        Field::one_of("encoding", &["auto", "base64"], "Text where payloads are that, or always base64")
            .required(),
        Field::number("truncate", "Bytes of each payload that are shown"),
    ]),
];

/// Values of `ackmode`, which decides how fetched messages are settled.
const ACK_MODES: &[&str] =
    &["ack_requeue_true", "ack_requeue_false", "reject_requeue_true", "reject_requeue_false"];

fn publish(call: &Call<'_>) -> Answer {
    let (vhost, exchange) = (call.vhost()?, call.exchange(1));
    if vhost.with_topology(|topology| topology.exchange(exchange).is_none()) {
        return Err(Refusal::missing("exchange_not_found"));
    }
    let client = call.client(&vhost)?;
    if let Some(answer) = await_room(call, &client, Refusal::bad_request) {
        return answer;
    }
    let mut body = call.body()?;
    let (properties, payload) = (properties(&mut body)?, payload(&body)?);
    let routing_key = text(&body, "routing_key")?;
    let message = Outgoing::new(routing_key, &properties, &payload);
    let published = send::publish(client, exchange, std::iter::once(message))?;
    match published.refused {
        None => Ok(Reply::Json(json!({"routed": true}))),
        Some(Refused::Unroutable(_)) => Ok(Reply::Json(json!({"routed": false}))),
        Some(Refused::TakesNoMore(reason) | Refused::Unacceptable(reason)) => {
            Err(Refusal::bad_request(reason))
        }
    }
}

/// Answers a publish while a quota of stored bytes is used up. The call waits without a slot, which others need.
pub(crate) fn await_room(call: &Call<'_>, client: &Client, refuse: fn(String) -> Refusal) -> Option<Answer> {
    let full = client.full_quotas();
    (!full.is_none()).then(|| match call.since.elapsed() < send::PATIENCE {
        true => Ok(Reply::RetryLater),
        false => Err(refuse(format!("publishers are throttled: {}", full.names()))),
    })
}

/// Takes the properties out of a message's description; none when they are missing.
pub(crate) fn properties(message: &mut Map<String, Value>) -> Result<Properties, Refusal> {
    match message.remove("properties") {
        None | Some(Value::Null) => Ok(Properties::default()),
        Some(Value::Object(fields)) => read_properties(fields).map_err(Refusal::bad_request),
        // Some programs encode an empty object as an empty list.
        Some(Value::Array(none)) if none.is_empty() => Ok(Properties::default()),
        Some(got) => Err(Refusal::bad_request(format!("expected properties to be an object, got {got}"))),
    }
}

pub(crate) fn payload(body: &Map<String, Value>) -> Result<Vec<u8>, Refusal> {
    let payload = text(body, "payload")?;
    match text(body, "payload_encoding")? {
        "string" => Ok(payload.as_bytes().to_vec()),
        "base64" => {
            let decoded = STANDARD.decode(payload);
            decoded.map_err(|problem| Refusal::bad_request(format!("expected payload as base64: {problem}")))
        }
        other => Err(Refusal::bad_request(json!(["unsupported_encoding", other]))),
    }
}

fn get(call: &Call<'_>) -> Answer {
    let (vhost, queue) = (call.vhost()?, call.part(1));
    vhost.find_queue(queue).ok_or_else(|| Refusal::missing("queue_not_found"))?;
    call.client(&vhost)?.queue_to_consume(queue)?;
    let body = call.body()?;
    let count = number(&body, "count")?.unwrap_or_default().min(COUNT_MAX);
    let verdict = match text(&body, "ackmode")? {
        // Browsing has no side effects here. RabbitMQ marks the messages as redelivered.
        "ack_requeue_true" => None,
        "ack_requeue_false" => Some(Verdict::Acknowledge),
        "reject_requeue_true" => Some(Verdict::Return(Return::Failed)),
        "reject_requeue_false" => Some(Verdict::Reject(Reason::Rejected)),
        other => {
            return Err(Refusal::bad_request(format!(
                "Invalid ackmode value: {other}. Valid values are: ack_requeue_true, ack_requeue_false, \
                 reject_requeue_true, reject_requeue_false"
            )));
        }
    };
    let as_text = match text(&body, "encoding")? {
        "auto" => true,
        "base64" => false,
        _ => return Err(Refusal::bad_request("Unsupported encoding. Please use auto or base64.")),
    };
    let truncate = number(&body, "truncate")?;
    let pending = take::begin_get(call.broker(), vhost.name(), queue, count, verdict)?;
    // The queue may have taken long to answer. The messages stay in it if the client has given up meanwhile.
    let finish = move || {
        Ok(Reply::Json(pending.finish()?.into_iter().map(|row| value(row, as_text, truncate)).collect()))
    };
    Ok(Reply::Continue { after: Duration::ZERO, rest: Box::new(finish) })
}

/// Parses an integer field of the body, also from a string as RabbitMQ does; `None` when it is missing.
fn number(body: &Map<String, Value>, name: &str) -> Result<Option<usize>, Refusal> {
    let Some(value) = body.get(name).filter(|value| !value.is_null()) else { return Ok(None) };
    let number = value.as_u64().or_else(|| value.as_str()?.parse().ok());
    let number = number.and_then(|number| usize::try_from(number).ok()).map(Some);
    number.ok_or_else(|| Refusal::bad_request(format!("expected {name} to be a number, got {value}")))
}

pub(crate) fn value(row: GotRow, as_text: bool, truncate: Option<usize>) -> Value {
    let GotRow { message, message_count } = row;
    let content = message.content;
    let is_base64 = content.payload_encoding == "base64";
    let (payload, encoding) = match truncate.filter(|most| *most < content.payload_bytes) {
        None if as_text || is_base64 => (content.payload, content.payload_encoding),
        most => {
            let bytes = match is_base64 {
                true => STANDARD.decode(&content.payload).unwrap_or_default(),
                false => content.payload.into_bytes(),
            };
            encoded(&bytes[..most.unwrap_or(bytes.len()).min(bytes.len())], as_text)
        }
    };
    json!({
        "payload_bytes": content.payload_bytes,
        "redelivered": message.redelivered,
        "exchange": content.exchange,
        "routing_key": content.routing_key,
        "message_count": message_count,
        "properties": content.properties,
        "payload": payload,
        "payload_encoding": encoding,
    })
}

/// Encodes bytes as text if `as_text` is set and they are valid UTF-8, otherwise as base64.
fn encoded(bytes: &[u8], as_text: bool) -> (String, &'static str) {
    match str::from_utf8(bytes).ok().filter(|_| as_text) {
        Some(text) => (text.to_owned(), "string"),
        None => (STANDARD.encode(bytes), "base64"),
    }
}
