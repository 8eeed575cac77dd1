//! Reading, searching and sending the records of a topic.

use std::time::Instant;

use posthouse_admin::records::{self, Query};
use posthouse_node::session::client::Client;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::publishing::await_room;
use crate::http::access::Needs::Management;
use crate::http::login::LoginCheck;
use crate::http::request::call::Call;
use crate::http::response::reply::{Answer, Refusal, Reply};
use crate::http::route::Route;
use crate::http::route::Verb::Use;
use crate::http::route::field::Field;

pub(crate) const ROUTES: &[Route] = &[
    Route::new(Use, "topics/:vhost/:name/records/read", Management, read)
        .about("Reads or searches the records of a topic for about a second, and says where to continue")
        .exact_body(&[
            Field::text("from", "newest, which reads backwards, or oldest, end, an offset, a time or an age"),
            Field::number("partition", "Only this partition"),
            Field::number("count", "How many at most; 50 unless given"),
            Field::text("key", "Only records with this key"),
            Field::text("value", "Only records whose stored or decoded value contains this text"),
            Field::text("header", "Only records with this header: NAME or NAME=VALUE"),
            Field::flag("uncommitted", "Also the records of aborted and open transactions"),
            Field::flag("follow", "Also the records that arrive later"),
            Field::number("wait", "Seconds to wait for those; 5 by default and at most"),
            Field::number("body_bytes", "Bytes of each key and value that are shown"),
            Field::text("cursor", "That of the previous answer to the same request"),
        ]),
    Route::new(Use, "topics/:vhost/:name/records", Management, send)
        .about("Sends a record, and answers with its partition and offset once it is safe")
        .exact_body(&[
            Field::text("value", "The value").example("\"hello\""),
            Field::flag("tombstone", "Sends a null value instead"),
            Field::text("key", "The key"),
            Field::one_of("encoding", &["string", "base64"], "How the key and the value are written"),
            Field::object("headers", "Texts by their names"),
            Field::number("partition", "The partition; by default the key decides"),
            Field::text("schema", "Encodes the value: the id of a schema, or latest for the topic's subject"),
        ])
        .large(),
];

fn body<T: DeserializeOwned>(call: &Call<'_>) -> Result<T, Refusal> {
    let body = Value::from(call.body()?);
    T::deserialize(&body).map_err(|why| {
        // The parser's error does not name the field.
        let mut fields = body.as_object().into_iter().flatten();
        let wrong = fields.find(|(name, value)| T::deserialize(&json!({name.as_str(): value})).is_err());
        Refusal::bad_request(format!("{}: {why}", wrong.map_or("the body", |(name, _)| name.as_str())))
    })
}

fn read(call: &Call<'_>) -> Answer {
    step(call.client(&call.vhost()?)?, call.login_check(), call.part(1).to_owned(), body(call)?, call.since)
}

/// A call that waits for new records leaves its slot to others.
fn step(client: Client, check_login: LoginCheck, topic: String, query: Query, since: Instant) -> Answer {
    check_login().map_err(Refusal::not_allowed)?;
    let done = records::read(&client, &topic, &query)?;
    let Some(after) = query.pause_after(&done, since.elapsed()) else { return Ok(Reply::Json(json!(done))) };
    Ok(Reply::Continue { after, rest: Box::new(move || step(client, check_login, topic, query, since)) })
}

fn send(call: &Call<'_>) -> Answer {
    let client = call.client(&call.vhost()?)?;
    if let Some(answer) = await_room(call, &client, Refusal::bad_request) {
        return answer;
    }
    Ok(Reply::Json(json!(records::send(&client, call.part(1), body(call)?)?)))
}
