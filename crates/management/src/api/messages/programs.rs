//! Publishing and consuming without a client library: confirmed batch publishes, and timed leases of messages that a
//! later call acknowledges.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::header::CONTENT_TYPE;
use posthouse_admin::messages::browse::COUNT_MAX;
use posthouse_admin::messages::take::Lease;
use posthouse_model::message::props::Properties;
use posthouse_model::text::json::{self, object_of};
use posthouse_node::actions::messages::properties::check_short;
use posthouse_node::actions::messages::send::{self, Outgoing};
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};

use crate::api::messages::publishing as single;
use crate::api::{flag, text};
use crate::http::access::Needs::Management;
use crate::http::request::call::{Call, refuse_unknown};
use crate::http::response::reply::{Answer, Refusal, Reply};
use crate::http::route::Content::Document;
use crate::http::route::Route;
use crate::http::route::Verb::{Delete, Use};
use crate::http::route::field::Field;
use crate::leases::{self, Held, Settle, Settled, Settlement};

pub(crate) const ROUTES: &[Route] = &[
    Route::new(Use, "exchanges/:vhost/:exchange/messages", Management, publish)
        .about("Publishes up to 10,000 messages, or a body of another type as one message, and answers once they are \
            safe")
        .query(&[Field::text("routing_key", "The routing key of messages that name none")])
        .free_body(&[Field::list(
            "messages",
            "Each with payload (text or any JSON), routing_key, properties and payload_encoding",
        )
        .example("[{\"routing_key\": \"QUEUE\", \"payload\": {\"order\": 1}}]")])
        .large()
        .own(),
    Route::new(Use, "queues/:vhost/:queue/leases", Management, lease)
        .about("Takes messages for a time, in which they are to be acknowledged")
        .exact_body(&[
            Field::number("count", "How many at most; 1 unless given").example("10"),
            Field::number("visibility", "Seconds after which they return to the queue; 30 unless given"),
            Field::number("wait", "Seconds to wait for the first message").example("20"),
        ]),
    Route::new(Use, "leases/:lease/acknowledge", Management, |call| settle(call, Settled::Acknowledged))
        .about("Acknowledges leased messages")
        .exact_body(&[TAGS]),
    Route::new(Use, "leases/:lease/reject", Management, |call| settle(call, Settled::Rejected))
        .about("Rejects leased messages, which dead-letters them")
        .exact_body(&[Field::flag("requeue", "Returns them to the queue as failed deliveries"), TAGS]),
    Route::new(Delete, "leases/:lease", Management, |call| settle(call, Settled::Returned))
        .about("Returns leased messages to their queue at once")
        .exact_body(&[TAGS])
        .gives(Document),
];

const TAGS: Field = Field::list("tags", "The tags of some messages; all of the lease unless given");

/// Maximum number of messages in one call.
const PUBLISHED_MAX: usize = 10_000;

/// Default and maximum duration of a lease.
const VISIBILITY_S: u64 = 30;
const VISIBILITY_S_MAX: u64 = 12 * 3_600;

/// Longest wait for a message.
const WAIT_S_MAX: u64 = 60;

struct Message {
    routing_key: String,
    /// Encoded, because a batch of parsed ones would take many times its text.
    header: Vec<u8>,
    body: Vec<u8>,
}

impl Message {
    fn new(routing_key: &str, properties: &Properties, body: Vec<u8>) -> Self {
        Self { routing_key: routing_key.to_owned(), header: send::header(properties, body.len()), body }
    }
}

/// Publishes the messages of a JSON body, or any other body as one message.
fn publish(call: &Call<'_>) -> Answer {
    let (vhost, exchange) = (call.vhost()?, call.exchange(1));
    if vhost.with_topology(|topology| topology.exchange(exchange).is_none()) {
        return Err(Refusal::missing("exchange_not_found"));
    }
    let client = call.client(&vhost)?;
    if let Some(answer) = single::await_room(call, &client, |why| Refusal::partial_publish(0, why.into())) {
        return answer;
    }
    let given = call.request.headers.get(CONTENT_TYPE).and_then(|given| given.to_str().ok());
    let given = given.unwrap_or_default();
    let is_json =
        given.split(';').next().is_some_and(|kind| kind.trim().eq_ignore_ascii_case("application/json"));
    let routing_key = call.request.query("routing_key").unwrap_or_default();
    let messages = match is_json.then(|| batch(call)).transpose()?.flatten() {
        Some(list) => list.into_iter().map(|given| message(given, routing_key)).collect::<Result<_, _>>()?,
        None => {
            call.refuse_other_site()?;
            check_short("content type", given).map_err(Refusal::bad_request)?;
            let content_type = Some(given).filter(|given| !given.is_empty()).map(str::to_owned);
            let properties = Properties { content_type, delivery_mode: Some(2), ..Properties::default() };
            vec![Message::new(routing_key, &properties, call.payload.to_vec())]
        }
    };
    let outgoing = messages.iter().map(|Message { routing_key, header, body }| Outgoing {
        routing_key,
        header: header.into(),
        body,
    });
    let published = send::publish(client, exchange, outgoing)?;
    match published.refused {
        None => Ok(Reply::Json(json!({"published": published.messages, "refused": null}))),
        Some(refused) => Err(Refusal::partial_publish(published.messages, json!(refused))),
    }
}

/// A JSON object with its values as they were written. Parsing a payload would round its numbers and sort its keys.
type RawObject<'a> = BTreeMap<String, &'a RawValue>;

/// Returns the `messages` of a JSON body; `None` for an object without that field.
fn batch<'a>(call: &Call<'a>) -> Result<Option<Vec<&'a RawValue>>, Refusal> {
    json::check_entries(call.payload, json::VALUES_MAX)?;
    let Ok(mut body) = serde_json::from_slice::<RawObject<'_>>(call.payload) else {
        // Only an empty body passes.
        return call.body().map(|_| None);
    };
    let Some(list) = body.remove("messages") else { return Ok(None) };
    refuse_unknown(&object_of(body.into_keys().map(|name| (name, Value::Null))), &["messages"])?;
    let list =
        json::check_entries(list.get().as_bytes(), PUBLISHED_MAX).map(|()| serde_json::from_str(list.get()));
    match list {
        Ok(Ok(list)) => Ok(Some(list)),
        _ => Err(Refusal::bad_request(format!(
            "expected messages to be a list of at most {PUBLISHED_MAX} messages"
        ))),
    }
}

fn parsed(object: RawObject<'_>) -> Result<Map<String, Value>, Refusal> {
    let parse = |(name, value): (String, &RawValue)| match json::parse(value.get().as_bytes()) {
        Ok(value) => Ok((name, value)),
        Err(problem) => Err(Refusal::bad_request(format!("{name}: {problem}"))),
    };
    object.into_iter().map(parse).collect()
}

/// Parses one message of a batch. The payload is a string or any other JSON, which becomes the body unchanged.
fn message(given: &RawValue, default_key: &str) -> Result<Message, Refusal> {
    json::check_entries(given.get().as_bytes(), json::VALUES_MAX)?;
    let mut given: RawObject<'_> = serde_json::from_str(given.get())
        .map_err(|_| Refusal::bad_request(format!("expected a message to be an object, got {given}")))?;
    let payload = given.remove("payload");
    let names = object_of(given.keys().map(|name| (name.clone(), Value::Null)));
    refuse_unknown(&names, &["payload", "payload_encoding", "properties", "routing_key"])?;
    let mut given = parsed(given)?;
    let payload =
        payload.ok_or_else(|| Refusal::bad_request("expected a payload in each message, got none"))?;
    let mut properties = single::properties(&mut given)?;
    properties.delivery_mode = properties.delivery_mode.or(Some(2));
    let is_base64 = match text(&given, "payload_encoding")? {
        "" | "string" => false,
        "base64" => true,
        other => {
            let reason = format!("expected payload_encoding to be string or base64, got {other:?}");
            return Err(Refusal::bad_request(reason));
        }
    };
    let body = if is_base64 || payload.get().starts_with('"') {
        let invalid = |problem| Refusal::bad_request(format!("expected payload as a text: {problem}"));
        let text: String = serde_json::from_str(payload.get()).map_err(invalid)?;
        let invalid = |problem| Refusal::bad_request(format!("expected payload as base64: {problem}"));
        if is_base64 { STANDARD.decode(text).map_err(invalid)? } else { text.into_bytes() }
    } else {
        properties.content_type.get_or_insert_with(|| "application/json".to_owned());
        payload.get().as_bytes().to_vec()
    };
    let routing_key = match given.get("routing_key") {
        None | Some(Value::Null) => default_key,
        Some(_) => text(&given, "routing_key")?,
    };
    Ok(Message::new(routing_key, &properties, body))
}

fn seconds(body: &Map<String, Value>, name: &str, default: u64, most: u64) -> Result<Duration, Refusal> {
    let given = match body.get(name) {
        None | Some(Value::Null) => Some(default),
        Some(given) => given.as_u64(),
    };
    let given = given.filter(|seconds| *seconds <= most).map(Duration::from_secs);
    given.ok_or_else(|| Refusal::bad_request(format!("expected {name} to be 0 to {most} seconds")))
}

/// Leases messages. Waits for the first message if the queue is empty.
fn lease(call: &Call<'_>) -> Answer {
    let (vhost, queue, body) = (call.vhost()?, call.part(1), call.body()?);
    let found = vhost.find_queue(queue).ok_or_else(|| Refusal::missing("queue_not_found"))?;
    let count =
        body.get("count").map_or(Some(1), Value::as_u64).and_then(|count| usize::try_from(count).ok());
    let count = count.filter(|count| (1..=COUNT_MAX).contains(count));
    let count = count.ok_or_else(|| {
        Refusal::bad_request(format!("expected count to be a number from 1 to {COUNT_MAX}"))
    })?;
    let visibility = seconds(&body, "visibility", VISIBILITY_S, VISIBILITY_S_MAX)?;
    let wait = seconds(&body, "wait", 0, WAIT_S_MAX)?;
    let mut client = call.client(&vhost)?;
    // Otherwise the time of the refusal would show whether the queue is empty.
    client.queue_to_consume(queue)?;
    let is_waiting = call.since.elapsed() < wait;
    // The length of a queue on another node is unknown here.
    if is_waiting && vhost.home_elsewhere(found.id).is_none() && found.lock().machine.ready() == 0 {
        return Ok(Reply::RetryLater);
    }
    // Fail before taking messages, which would be marked as redelivered.
    let place = call.shared.leases.reserve(vhost.ledger());
    let place = place.ok_or_else(|| Refusal::too_many("leases", leases::LEASES_MAX))?;
    let id = leases::new_id(call.broker())
        .map_err(|problem| Refusal::fault(format!("cannot generate a lease number: {problem}")))?;
    let mut lease = Lease::new(client);
    let rows = lease.take(queue, count)?;
    if rows.is_empty() {
        return Ok(if is_waiting {
            Reply::RetryLater
        } else {
            Reply::Json(json!({"lease": null, "messages": []}))
        });
    }
    let messages = rows.into_iter().map(|(tag, row)| {
        let mut message = single::value(row, true, None);
        message["tag"] = tag.into();
        message
    });
    let messages: Vec<Value> = messages.collect();
    let held = Held {
        user: call.user().to_owned(),
        backend: call.backend(),
        login: call.request.login.clone(),
        lease: Some(lease),
        until: Instant::now() + visibility,
        _place: place,
    };
    call.shared.leases.lock().insert(id, held);
    Ok(Reply::Json(json!({"lease": id.to_string(), "messages": messages})))
}

/// Settles the messages whose tags are in the request body, or the whole lease.
fn settle(call: &Call<'_>, how: Settled) -> Answer {
    let body = call.body()?;
    let tags = match body.get("tags") {
        None | Some(Value::Null) => None,
        Some(tags) => {
            let tags =
                tags.as_array().and_then(|tags| tags.iter().map(Value::as_u64).collect::<Option<Vec<_>>>());
            Some(tags.ok_or_else(|| Refusal::bad_request("expected tags to be a list of numbers"))?)
        }
    };
    let how = if matches!(how, Settled::Rejected) && flag(&body, "requeue")? { Settled::Failed } else { how };
    let given = call.part(0).to_owned();
    let answer = move |settlement| match settlement {
        Settlement::Messages(messages) => Ok(Reply::Json(json!({"messages": messages}))),
        Settlement::InUse => Ok(Reply::RetryLater),
        Settlement::Unknown => Err(Refusal::missing(format!(
            "no lease '{given}' of this user: it is settled, or it has expired and its messages are requeued"
        ))),
    };
    let Ok(id) = call.part(0).parse() else { return answer(Settlement::Unknown) };
    let settle = Settle { id, user: call.user().to_owned(), backend: call.backend(), tags, how };
    let Some(node) = leases::granted_elsewhere(call.broker(), id) else {
        return answer(call.shared.leases.settle(settle)?);
    };
    let settled = call.broker().call(&node, &settle);
    Ok(Reply::after(settled, move |settled| answer(settled.map_err(|error| error.on(&node))?)))
}
