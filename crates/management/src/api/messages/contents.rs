//! Browsing queues without side effects, and moving, copying, redriving and purging some of their messages.

use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_model::errors::{Permission, ResourceKind};
use posthouse_node::admin::messages::browse::{self, BODY_BYTES, COUNT_MAX, MessageRow, Only};
use posthouse_node::admin::messages::filter::MessageFilter;
use posthouse_node::admin::messages::relocate::{self, Action, Progress, Report, Request};
use posthouse_node::admin::messages::{scheduled, unacknowledged};
use posthouse_node::vhost::VirtualHost;
use serde_json::{Map, Value, json};

use crate::api::{flag, text};
use crate::http::access::Needs::{Administrator, Management};
use crate::http::call::Call;
use crate::http::reply::{Answer, Refusal, Reply};
use crate::http::route::Content::{Document, List};
use crate::http::route::Route;
use crate::http::route::Verb::{Delete, Get, Use};
use crate::http::route::field::Field;
use crate::listing::listed;

pub(crate) const ROUTES: &[Route] = &[
    Route::new(Get, "queues/:vhost/:queue/messages", Management, list)
        .about("Shows the messages of a queue without changing them")
        .query(QUEUED),
    Route::new(Get, "queues/:vhost/:queue/unacknowledged", Management, list_unacknowledged)
        .about("Shows messages that were delivered and not acknowledged, who has them and since when")
        .query(SHOWN),
    Route::new(Use, "queues/:vhost/:queue/messages/move", Management, |call| step(call, Verb::Move))
        .about("Moves messages to another queue")
        .exact_body(&[TO, ID, COUNT, RATE, FILTERS, DRY_RUN, PROGRESS]),
    Route::new(Use, "queues/:vhost/:queue/messages/copy", Management, |call| step(call, Verb::Copy))
        .about("Copies messages to another queue")
        .exact_body(&[TO, ID, COUNT, RATE, FILTERS, DRY_RUN, PROGRESS]),
    Route::new(Use, "queues/:vhost/:queue/messages/redrive", Management, |call| step(call, Verb::Redrive))
        .about("Returns dead letters to the queues where they died")
        .exact_body(&[ID, COUNT, RATE, FILTERS, DRY_RUN, PROGRESS]),
    Route::new(Use, "queues/:vhost/:queue/messages/purge", Management, |call| step(call, Verb::Purge))
        .about("Removes messages")
        .exact_body(&[ID, COUNT, RATE, FILTERS, DRY_RUN, PROGRESS]),
    Route::new(Get, "dead-letters", Management, list_dead_letters)
        .about("Lists queues that begin with dead letters, and their reasons")
        .gives(List),
    Route::new(Get, "dead-letters/:vhost", Management, list_dead_letters)
        .about("Lists such queues of a virtual host")
        .gives(List),
    Route::new(Get, "scheduled/:vhost", Management, list_scheduled)
        .about("Lists scheduled messages by when they are due")
        .query(&[Field::number("count", "How many at most; 100 unless given"), DUE_AT, FILTER, QUEUE]),
    Route::new(Delete, "scheduled/:vhost", Administrator, cancel)
        .about("Cancels the scheduled messages that a filter selects")
        .query(&[DUE_AT, FILTER, QUEUE])
        .gives(Document),
    Route::new(Delete, "scheduled/:vhost/:id", Administrator, cancel)
        .about("Cancels a scheduled message")
        .query(&[DUE_AT, FILTER, QUEUE])
        .gives(Document),
];

/// Parameters that select the messages to show and limit their size.
const SHOWN: &[Field] = &[
    Field::number("skip", "Messages to pass over"),
    Field::number("count", "How many at most; 10 unless given"),
    FILTER,
    Field::number("body_bytes", "Bytes of each body that are shown"),
];

/// Parameters for browsing ready and delayed messages.
const QUEUED: &[Field] = &[
    SHOWN[0],
    SHOWN[1],
    SHOWN[2],
    SHOWN[3],
    Field::one_of(
        "only",
        &["ready", "delayed"],
        "Only those that can be delivered now, or wait for their next try",
    ),
];

const TO: Field =
    Field::text("to", "The other queue, in the same virtual host").required().example("\"QUEUE\"");
pub(crate) const COUNT: Field = Field::number("count", "How many at most");
const ID: Field = Field::text("id", "Only this message, by the id that a list of messages has");
const RATE: Field = Field::number("rate", "How many a second");
const FILTERS: Field = Field::any("filter", "A filter or a list of them, such as headers.KEY=VALUE");
const DRY_RUN: Field = Field::flag("dry_run", "Only counts the messages").example("true");
const PROGRESS: Field = Field::any("progress", "That of an answer after which there is more to do");

pub(crate) const FILTER: Field =
    Field::text("filter", "Only messages that have this, such as headers.KEY=VALUE; may be repeated");
const DUE_AT: Field = Field::number("due_at", "Only those due at this time, in milliseconds since 1970");
const QUEUE: Field = Field::text("queue", "Only those that would enter this queue if they were due now");

/// Approximate time limit of one call. The response says where the next call continues.
const PATIENCE: Duration = Duration::from_secs(20);

/// Number of dead letters per queue that are examined for their reasons.
const EXAMINED: usize = 100;

/// Parses a numeric query parameter.
pub(crate) fn number(call: &Call<'_>, name: &str, default: u64) -> Result<u64, Refusal> {
    let given = call.request.query(name).map(str::parse).transpose();
    Ok(given.map_err(|_| Refusal::bad_request(format!("expected {name} to be a number")))?.unwrap_or(default))
}

pub(crate) fn filters<'a>(given: impl Iterator<Item = &'a str>) -> Result<Vec<MessageFilter>, Refusal> {
    given.map(|filter| MessageFilter::parse(filter).map_err(Refusal::bad_request)).collect()
}

/// Refuses a queue that does not exist, or that the caller may not read.
pub(crate) fn check_readable(call: &Call<'_>, vhost: &Arc<VirtualHost>, queue: &str) -> Result<(), Refusal> {
    vhost.find_queue(queue).ok_or_else(Refusal::not_found)?;
    Ok(call.client(vhost)?.check_access(Permission::Read, ResourceKind::Queue, queue)?)
}

/// Builds the browse request from the query.
fn shown_messages(call: &Call<'_>) -> Result<browse::Request, Refusal> {
    let count = number(call, "count", 10)?;
    Ok(browse::Request {
        skip: number(call, "skip", 0)?,
        count: usize::try_from(count).unwrap_or(usize::MAX).min(COUNT_MAX),
        filters: filters(call.request.queries("filter"))?,
        body_bytes: usize::try_from(number(call, "body_bytes", BODY_BYTES as u64)?).unwrap_or(usize::MAX),
        only: Only::All,
    })
}

fn list(call: &Call<'_>) -> Answer {
    let vhost = call.vhost()?;
    check_readable(call, &vhost, call.part(1))?;
    let only = match call.request.query("only") {
        None | Some("") => Only::All,
        Some("ready") => Only::Ready,
        Some("delayed") => Only::Delayed,
        Some(other) => {
            return Err(Refusal::bad_request(format!("expected only to be ready or delayed, got {other:?}")));
        }
    };
    let request = browse::Request { only, ..shown_messages(call)? };
    let rows = browse::browse(call.broker(), vhost.name(), call.part(1), &request)?;
    Ok(Reply::Json(serde_json::to_value(rows).unwrap_or_default()))
}

fn list_unacknowledged(call: &Call<'_>) -> Answer {
    let vhost = call.vhost()?;
    check_readable(call, &vhost, call.part(1))?;
    let rows = unacknowledged::list(call.broker(), vhost.name(), call.part(1), &shown_messages(call)?)?;
    Ok(Reply::Json(serde_json::to_value(rows).unwrap_or_default()))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verb {
    Move,
    Copy,
    Redrive,
    Purge,
}

/// Processes messages in steps until all are examined, the requested count is reached, or [`PATIENCE`] has elapsed.
fn step(call: &Call<'_>, verb: Verb) -> Answer {
    let (vhost, queue, mut body) = (call.vhost()?, call.part(1), call.body()?);
    check_readable(call, &vhost, queue)?;
    let mut client = call.client(&vhost)?;
    if verb != Verb::Copy {
        // The queue may be exclusive to another connection.
        client.queue_to_consume(queue)?;
    }
    let to = text(&body, "to")?.to_owned();
    if matches!(verb, Verb::Move | Verb::Copy) {
        client.check_access(Permission::Write, ResourceKind::Queue, &to)?;
    }
    let limit = |name: &str| match body.get(name) {
        None | Some(Value::Null) => Ok(None),
        Some(given) => given
            .as_u64()
            .filter(|given| *given > 0)
            .map(Some)
            .ok_or_else(|| Refusal::bad_request(format!("expected {name} to be a number from 1 on"))),
    };
    let (mut left, rate, dry_run) =
        (limit("count")?.unwrap_or(u64::MAX), limit("rate")?, flag(&body, "dry_run")?);
    let (filters, progress) = (body_filters(&body)?, begin(&mut body)?);
    let action = match verb {
        Verb::Move => Action::Move(to),
        Verb::Copy => Action::Copy(to),
        Verb::Redrive => Action::Redrive,
        Verb::Purge => Action::Purge,
    };
    let (vhost, queue) = (vhost.name().to_string(), queue.to_owned());
    let mut request = Request { vhost, queue, action, filters, count: 0, progress, dry_run };
    let (began, mut all) = (Instant::now(), Report::default());
    loop {
        // Batches of a tenth of a second keep the rate even.
        request.count = rate.map_or(left, |rate| (rate / 10).max(1).min(left));
        let mut may_write =
            |name: &str| client.check_access(Permission::Write, ResourceKind::Queue, name).is_ok();
        let step = relocate::step_as(call.broker(), &request, &mut may_write)?;
        all.messages += step.messages;
        all.stayed += step.stayed;
        left -= step.messages.min(left);
        all.progress = step.progress.filter(|_| left > 0);
        if all.progress.is_none() || began.elapsed() >= PATIENCE {
            if verb == Verb::Purge && !dry_run {
                client.emit_purge(&request.queue, all.messages);
            }
            return Ok(Reply::Json(serde_json::to_value(all).unwrap_or_default()));
        }
        request.progress = all.progress.take();
        if let Some(rate) = rate {
            let due = Duration::from_secs_f64(all.messages as f64 / rate as f64);
            std::thread::sleep(due.saturating_sub(began.elapsed()).min(PATIENCE));
        }
    }
}

fn body_filters(body: &Map<String, Value>) -> Result<Vec<MessageFilter>, Refusal> {
    let given = match body.get("filter") {
        None | Some(Value::Null) => Vec::new(),
        Some(Value::String(one)) => vec![one.as_str()],
        Some(Value::Array(many)) => many.iter().filter_map(Value::as_str).collect(),
        Some(other) => {
            return Err(Refusal::bad_request(format!("expected filter to be a text, got {other}")));
        }
    };
    filters(given.into_iter())
}

/// Returns the starting position: the progress of an earlier response, or the single requested message.
fn begin(body: &mut Map<String, Value>) -> Result<Option<Progress>, Refusal> {
    if let Some(progress) = body.remove("progress").filter(|progress| !progress.is_null()) {
        return serde_json::from_value(progress)
            .map(Some)
            .map_err(|_| Refusal::bad_request("expected progress as returned by an earlier response"));
    }
    match text(body, "id")? {
        "" => Ok(None),
        id => match id.parse() {
            Ok(id) => Ok(Some(Progress::only(id))),
            Err(_) => Err(Refusal::bad_request(format!("expected id as digits, got {id:?}"))),
        },
    }
}

/// Lists queues whose first messages were dead-lettered, with the reasons.
fn list_dead_letters(call: &Call<'_>) -> Answer {
    let mut rows = Vec::new();
    // The sample has the queues sorted already.
    let sample = call.broker().statistics().with_all_queues(call.broker());
    for vhost in call.vhosts()? {
        let mut access = call.access(&vhost);
        let queues = sample.vhost(vhost.name()).into_iter().flat_map(|stats| stats.queues.iter());
        for queue in queues.map(|stats| &stats.queue) {
            let (name, ready) = (&queue.definition.name, queue.lock().machine.ready());
            let mut may_read = || {
                access.as_mut().is_ok_and(|a| a.check(Permission::Read, ResourceKind::Queue, name).is_ok())
            };
            if ready == 0 || queue.has_stream_here || !may_read() {
                continue;
            }
            let request = browse::Request { count: EXAMINED, ..browse::Request::default() };
            // Skip a queue that was deleted meanwhile.
            let Ok(messages) = browse::browse(call.broker(), vhost.name(), name, &request) else { continue };
            rows.extend(dead_letters(&vhost, name, ready, &messages));
        }
    }
    listed(call.request, rows)
}

/// Returns whether a message was dead-lettered by another queue. A message that has returned to its queue, by redrive
/// or after a delay, does not count.
pub(crate) fn is_dead_letter(message: &MessageRow, queue: &str) -> bool {
    let deaths = message.content.properties.pointer("/headers/x-death").and_then(Value::as_array);
    deaths.is_some_and(|deaths| deaths.iter().all(|death| death["queue"] != queue))
}

/// Describes a queue by its first messages; none when the first one is not a dead letter.
fn dead_letters(vhost: &VirtualHost, queue: &str, ready: u64, messages: &[MessageRow]) -> Option<Value> {
    let death = |message: &MessageRow| {
        if !is_dead_letter(message, queue) {
            return None;
        }
        let headers = message.content.properties.get("headers")?.as_object()?;
        let text = |name: &str| headers.get(name).and_then(Value::as_str).unwrap_or_default().to_owned();
        // The latest `x-death` entry comes first and counts the deaths of that kind.
        let times = headers.get("x-death")?.pointer("/0/count").and_then(Value::as_u64);
        Some(((text("x-last-death-reason"), text("x-last-death-queue")), times > Some(1)))
    };
    death(messages.first()?)?;
    let mut reasons: Vec<((String, String), u64, u64)> = Vec::new();
    for (death, is_again) in messages.iter().filter_map(death) {
        let at = reasons.iter().position(|(known, ..)| *known == death).unwrap_or_else(|| {
            reasons.push((death, 0, 0));
            reasons.len() - 1
        });
        reasons[at].1 += 1;
        reasons[at].2 += u64::from(is_again);
    }
    let reasons = reasons.into_iter().map(|((reason, from), count, again)| {
        json!({"reason": reason, "queue": from, "messages": count, "again": again})
    });
    Some(json!({
        "vhost": vhost.name().as_str(),
        "name": queue,
        "messages": ready,
        "examined": messages.len(),
        "reasons": reasons.collect::<Vec<_>>(),
        "oldest_received_at": messages.iter().map(|message| message.content.received_at).min(),
    }))
}

fn which(call: &Call<'_>, id: Option<&str>) -> Result<scheduled::Which, Refusal> {
    let due_ms = call.request.query("due_at").map(str::parse).transpose();
    let vhost = call.vhost()?;
    let queue = call.request.query("queue").filter(|name| !name.is_empty());
    let queue = queue.map(|name| vhost.find_queue(name).ok_or_else(Refusal::not_found)).transpose()?;
    Ok(scheduled::Which {
        id: id.map(scheduled::parse_id).transpose().map_err(Refusal::bad_request)?,
        due_ms: due_ms.map_err(|_| Refusal::bad_request("expected due_at to be a number"))?,
        filters: filters(call.request.queries("filter"))?,
        queue: queue.map(|queue| queue.id),
    })
}

fn list_scheduled(call: &Call<'_>) -> Answer {
    let vhost = call.vhost()?;
    let count =
        usize::try_from(number(call, "count", 100)?).unwrap_or(usize::MAX).clamp(1, scheduled::COUNT_MAX);
    if !call.sees_all() {
        return Err(Refusal::not_allowed("Not monitor user"));
    }
    let rows = scheduled::list(call.broker(), vhost.name(), &which(call, None)?, count)?;
    Ok(Reply::Json(serde_json::to_value(rows).unwrap_or_default()))
}

/// Cancels the message that the path names, or those that a filter selects.
fn cancel(call: &Call<'_>) -> Answer {
    let vhost = call.vhost()?;
    let which = which(call, call.parts.get(1).copied())?;
    if which.id.is_none() && which.filters.is_empty() {
        return Err(Refusal::bad_request("expected an id or a filter"));
    }
    Ok(Reply::Json(json!({"messages": scheduled::cancel(call.broker(), vhost.name(), &which)?})))
}
