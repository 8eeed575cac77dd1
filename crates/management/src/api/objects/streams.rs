//! Streams: their range of messages, and the positions of named consumers and publishers.

use posthouse_admin::queues::tracking::{self, Tracked};
use posthouse_node::log::leftovers::Reuse;
use posthouse_node::session::permissions::Operation;
use posthouse_topics::super_streams::{self, SuperStream};
use serde_json::{Value, json};

use crate::api::{table, text};
use crate::http::access::Needs::Management;
use crate::http::request::call::Call;
use crate::http::response::reply::{Answer, Refusal, Reply};
use crate::http::route::Route;
use crate::http::route::Verb::{Delete, Get, Put};
use crate::http::route::field::Field;

pub(crate) const ROUTES: &[Route] = &[
    Route::new(Get, "queues/:vhost/:queue/tracking", Management, show).about(
        "Shows which messages a stream has, stored offsets of consumers, and last numbers of publishers",
    ),
    Route::new(Get, "stream/:vhost/:queue/tracking", Management, show_by_name)
        .about(
            "Shows stored offsets and last numbers of publishers by name, as RabbitMQ's stream plugin does",
        )
        .query(&[Field::one_of("type", &["offset", "writer"], "Only offsets, or only publishers")]),
    Route::new(Delete, "queues/:vhost/:queue/tracking/:reference", Management, forget)
        .about("Forgets the offset that is stored for a consumer's name"),
    Route::new(Put, "stream/super-streams/:vhost/:name", Management, add_super_stream)
        .about("Creates a super stream: an exchange with a stream for each partition")
        .body(&[
            Field::number("partitions", "How many partitions, whose keys are 0, 1, ..."),
            Field::text("binding-keys", "Or the keys of the partitions, with commas between them"),
            Field::object("arguments", "Arguments of each partition, such as x-max-age"),
        ]),
];

/// Refuses a queue that does not exist, or that the caller may not read.
fn check_readable(call: &Call<'_>) -> Result<(), Refusal> {
    let vhost = call.vhost()?;
    vhost.find_queue(call.part(1)).ok_or_else(Refusal::not_found)?;
    Ok(call.client(&vhost)?.check(Operation::Consume(call.part(1)))?)
}

fn show(call: &Call<'_>) -> Answer {
    check_readable(call)?;
    let rows = tracking::stream_tracking(call.broker(), call.part(0), call.part(1), Tracked::All)?;
    let offsets = tracking::offsets(call.broker(), call.part(0), call.part(1))?;
    Ok(Reply::Json(json!({"first_offset": offsets.start, "next_offset": offsets.end, "tracking": rows})))
}

fn show_by_name(call: &Call<'_>) -> Answer {
    check_readable(call)?;
    let rows = tracking::stream_tracking(call.broker(), call.part(0), call.part(1), Tracked::All)?;
    let of = |kind: &str| -> Value {
        rows.iter()
            .filter(|row| row.kind == kind)
            .map(|row| (row.name.as_str(), row.tracking_value))
            .collect()
    };
    Ok(Reply::Json(match call.request.query("type") {
        Some("offset") => json!({"offsets": of("offset")}),
        Some("writer") => json!({"writers": of("writer")}),
        _ => json!({"offsets": of("offset"), "writers": of("writer")}),
    }))
}

/// Deletes the offset stored for a consumer name.
fn forget(call: &Call<'_>) -> Answer {
    check_readable(call)?;
    tracking::reset_offset(call.broker(), call.part(0), call.part(1), call.part(2))?;
    Ok(Reply::Done)
}

fn add_super_stream(call: &Call<'_>) -> Answer {
    let (vhost, name, body) = (call.vhost()?, call.part(1), call.body()?);
    let [count, named] =
        ["partitions", "binding-keys"].map(|field| body.get(field).filter(|value| !value.is_null()));
    let keys = match (count, named) {
        (None, None) => SuperStream::keys_of(None, None)?,
        (None, Some(_)) => SuperStream::keys_of(None, Some(text(&body, "binding-keys")?))?,
        (Some(count), None) if count.is_i64() => SuperStream::keys_of(count.as_i64(), None)?,
        _ => return Err(Refusal::bad_request("expected partitions to be a number, or binding-keys instead")),
    };
    let mut wanted = SuperStream::with_keys(name, keys, table(&body)?);
    let mut client = call.client(&vhost)?;
    client.check(Operation::CreateTopic(name))?;
    for partition in &wanted.partitions {
        client.check(Operation::ConfigureQueue(&partition.name))?;
    }
    let existing =
        wanted.partitions.iter().map(|it| &it.name).filter(|name| vhost.find_queue(name).is_some());
    wanted.reuse = Reuse::Streams(existing.filter(|name| client.may_reuse(name)).cloned().collect());
    super_streams::add_super_stream(call.broker(), vhost.name(), &wanted)?;
    Ok(Reply::Created(None))
}
