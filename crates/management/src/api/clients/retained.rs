//! `mqtt/retained`: topics with a retained message, and these messages.

use std::sync::Arc;

use posthouse_admin::messages::browse::BODY_BYTES;
use posthouse_admin::mqtt::retained::{self, RetainedTopics, Which};
use posthouse_model::text::topic_keys;
use posthouse_node::session::permissions::Operation;
use posthouse_vhosts::vhost::VirtualHost;
use serde_json::json;

use crate::api::messages::contents::number;
use crate::http::access::Needs::Management;
use crate::http::request::call::Call;
use crate::http::response::reply::{Answer, Refusal, Reply};
use crate::http::route::Route;
use crate::http::route::Verb::{Delete, Get};
use crate::http::route::field::Field;

pub(crate) const ROUTES: &[Route] = &[
    Route::new(Get, "mqtt/retained/:vhost", Management, list)
        .about("Lists the first level of the topics that have a retained message")
        .query(&[
            Field::text("below", "The level below this topic instead"),
            Field::text(
                "matching",
                "Topics on any level instead that contain a text, or that a filter selects",
            ),
            Field::text("after", "Begins behind this topic, the last one of an earlier answer"),
            Field::number("count", "How many at most; 100 unless given"),
        ]),
    Route::new(Get, "mqtt/retained/:vhost/:topic", Management, show)
        .about("Shows the retained message of a topic")
        .query(&[Field::number("body_bytes", "Bytes of its body that are shown")]),
    Route::new(Delete, "mqtt/retained/:vhost/:topic", Management, remove)
        .about("Removes the retained message of a topic"),
];

/// Default number of topics in a response.
const TOPICS: u64 = 100;
const TOPICS_MAX: u64 = 1_000;

/// Opens the retained messages if the user may subscribe to this filter (read) or publish to this topic (write).
fn open(
    call: &Call<'_>,
    vhost: &Arc<VirtualHost>,
    operation: for<'a> fn(&'a str, &'a str) -> Operation<'a>,
    topic: &str,
) -> Result<Arc<dyn RetainedTopics>, Refusal> {
    let topics =
        call.broker().retained().ok_or_else(|| Refusal::missing("the broker does not speak MQTT"))?;
    call.client(vhost)?.check(operation(topics.exchange(), &topic_keys::translate(topic)))?;
    Ok(topics)
}

fn list(call: &Call<'_>) -> Answer {
    let (vhost, request) = (call.vhost()?, call.request);
    let matching = request.query("matching").filter(|text| !text.is_empty());
    let which = match (matching, request.query("below")) {
        (Some(text), _) => Which::Matching(text),
        (None, Some(topic)) => Which::Below(topic),
        (None, None) => Which::Top,
    };
    let filter = if let Which::Below(topic) = which { format!("{topic}/#") } else { "#".to_owned() };
    let topics = open(call, &vhost, |exchange, key| Operation::Subscribe { exchange, key }, &filter)?;
    let count = number(call, "count", TOPICS)?.min(TOPICS_MAX) as usize;
    Ok(Reply::Json(json!(topics.list(&vhost, which, request.query("after"), count))))
}

fn show(call: &Call<'_>) -> Answer {
    let (vhost, topic) = (call.vhost()?, call.part(1));
    let topics = open(call, &vhost, |exchange, key| Operation::Subscribe { exchange, key }, topic)?;
    let body_bytes = usize::try_from(number(call, "body_bytes", BODY_BYTES as u64)?).unwrap_or(usize::MAX);
    let message = retained::show(call.broker().services(), &*topics, (&vhost, topic), body_bytes)?;
    Ok(Reply::Json(json!(message.ok_or_else(Refusal::not_found)?)))
}

fn remove(call: &Call<'_>) -> Answer {
    let (vhost, topic) = (call.vhost()?, call.part(1));
    match open(call, &vhost, |exchange, key| Operation::Publish { exchange, key }, topic)?
        .remove(&vhost, topic)
    {
        true => Ok(Reply::Done),
        false => Err(Refusal::not_found()),
    }
}
