//! Browsing queues without side effects, and moving, copying, redriving and purging some of their messages.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_admin::AdminError;
use posthouse_admin::messages::browse::{self, BODY_BYTES, COUNT_MAX, MessageRow, Only};
use posthouse_admin::messages::scheduled_owners::{self, Publisher};
use posthouse_admin::messages::{scheduled, unacknowledged, writable_queues};
use posthouse_node::actions::messages::filter::MessageFilter;
use posthouse_node::actions::messages::relocate::{self, Action, Progress, Report, Request};
use posthouse_node::session::client::Client;
use posthouse_node::session::permissions::Operation;
use posthouse_vhosts::vhost::VirtualHost;
use serde_json::{Map, Value, json};

use crate::api::{flag, text};
use crate::cluster::{Reach, sums};
use crate::http::access::Needs::{Administrator, Management};
use crate::http::login::LoginCheck;
use crate::http::request::call::Call;
use crate::http::response::reply::{Answer, Refusal, Reply};
use crate::http::route::Content::{Document, List};
use crate::http::route::Route;
use crate::http::route::Verb::{Delete, Get, Use};
use crate::http::route::field::Field;
use crate::listing::listed;

pub(crate) const ROUTES: &[Route] = &[
    Route::new(Get, "queues/:vhost/:queue/messages", Management, list)
        .reach(Reach::Owner)
        .about("Shows the messages of a queue without changing them")
        .query(QUEUED),
    Route::new(Get, "queues/:vhost/:queue/unacknowledged", Management, list_unacknowledged)
        .reach(Reach::Owner)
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
        .reach(Reach::Merged(merge_dead_letters))
        .about("Lists queues with dead letters among their first 100 messages, and their reasons")
        .gives(List),
    Route::new(Get, "dead-letters/:vhost", Management, list_dead_letters)
        .reach(Reach::Merged(merge_dead_letters))
        .about("Lists such queues of a virtual host")
        .gives(List),
    Route::new(Get, "scheduled/:vhost", Management, list_scheduled)
        .about("Lists scheduled messages by when they are due")
        .query(&[
            Field::number("count", "How many at most; 100 unless given"),
            DUE_AT,
            FILTER,
            QUEUE,
            USER,
            PARKED,
        ]),
    Route::new(Delete, "scheduled/:vhost", Management, cancel)
        .without_turn()
        .about("Cancels the scheduled messages that a filter selects")
        .query(&[DUE_AT, FILTER, QUEUE, USER, PARKED])
        .gives(Document),
    Route::new(Delete, "scheduled/:vhost/:id", Management, cancel)
        .without_turn()
        .about("Cancels a scheduled message")
        .query(&[DUE_AT, FILTER, QUEUE, USER, PARKED])
        .gives(Document),
    Route::new(Use, "scheduled/:vhost/:id/resume", Administrator, resume)
        .about("Gives a parked message to a user, who then publishes its copies")
        .exact_body(&[Field::text("to", "The user").required().example("\"USER\"")]),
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
const USER: Field = Field::text("user", "Only those of this user");
const PARKED: Field = Field::flag("parked", "Only parked ones");
const QUEUE: Field = Field::text("queue", "Only those that would enter this queue if they were due now");

/// Approximate time limit of one call. The response says where the next call continues.
const PATIENCE: Duration = Duration::from_secs(20);

/// Number of messages per queue that are examined for dead letters.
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
    Ok(call.client(vhost)?.check(Operation::Inspect(queue))?)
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
        client.check(Operation::Enqueue(&to))?;
    }
    let limit = |name: &str| match body.get(name) {
        None | Some(Value::Null) => Ok(None),
        Some(given) => given
            .as_u64()
            .filter(|given| *given > 0)
            .map(Some)
            .ok_or_else(|| Refusal::bad_request(format!("expected {name} to be a number from 1 on"))),
    };
    let (left, rate, dry_run) =
        (limit("count")?.unwrap_or(u64::MAX), limit("rate")?, flag(&body, "dry_run")?);
    let (filters, progress) = (body_filters(&body)?, begin(&mut body)?);
    let action = match verb {
        Verb::Move => Action::Move(to),
        Verb::Copy => Action::Copy(to),
        Verb::Redrive => Action::Redrive,
        Verb::Purge => Action::Purge,
    };
    let writable = (verb == Verb::Redrive).then(|| Arc::new(writable_queues(&mut client)));
    let (vhost, queue) = (vhost.name().to_string(), queue.to_owned());
    let request = Request { vhost, queue, action, filters, count: 0, progress, dry_run };
    let check_login = call.login_check();
    Relocation { client, check_login, request, writable, left, rate, began: Instant::now(), done: None }
        .advance()
}

/// A move, copy, redrive or purge in progress.
struct Relocation {
    client: Client,
    check_login: LoginCheck,
    /// The next step.
    request: Request,
    /// The queues that dead letters may return to.
    writable: Option<Arc<BTreeSet<String>>>,
    /// Messages until the requested count is reached.
    left: u64,
    /// Messages per second.
    rate: Option<u64>,
    began: Instant,
    /// The sum of all steps; `None` before the first.
    done: Option<Report>,
}

impl Relocation {
    /// Carries out one step. The handler's slot is free between steps, so long calls do not block other calls.
    fn advance(mut self) -> Answer {
        (self.check_login)().map_err(Refusal::not_allowed)?;
        // Batches of a tenth of a second keep the rate even.
        self.request.count = self.rate.map_or(self.left, |rate| (rate / 10).max(1).min(self.left));
        let step = relocate::step_as(&self.client.broker, &self.request, self.writable.clone());
        let step = match (step, &self.done) {
            // The caller needs the progress to continue after the alarm without copying messages twice.
            (Err(AdminError::Blocked(_)), Some(done)) => return Ok(Reply::Json(json!(done))),
            (step, _) => step?,
        };
        let done = self.done.get_or_insert_default();
        done.messages += step.messages;
        done.stayed += step.stayed;
        self.left -= step.messages.min(self.left);
        done.progress = step.progress.filter(|_| self.left > 0);
        if done.progress.is_none() || self.began.elapsed() >= PATIENCE {
            return Ok(Reply::Json(json!(done)));
        }
        self.request.progress.clone_from(&done.progress);
        let due = Duration::from_secs_f64(self.rate.map_or(0.0, |rate| done.messages as f64 / rate as f64));
        let after = due.saturating_sub(self.began.elapsed()).min(PATIENCE);
        Ok(Reply::Continue { after, rest: Box::new(move || self.advance()) })
    }
}

impl Drop for Relocation {
    /// Emits the event of a purge, also one that ends with an error or a disconnect.
    fn drop(&mut self) {
        if let (Action::Purge, false, Some(done)) = (&self.request.action, self.request.dry_run, &self.done) {
            self.client.emit_purge(&self.request.queue, done.messages);
        }
    }
}

/// Parses one filter or a list of them. An ignored filter would select every message.
fn body_filters(body: &Map<String, Value>) -> Result<Vec<MessageFilter>, Refusal> {
    let given = match body.get("filter") {
        None | Some(Value::Null) => &[],
        Some(Value::Array(many)) => many.as_slice(),
        Some(one) => std::slice::from_ref(one),
    };
    let parse = |filter: &Value| match filter {
        Value::String(filter) => MessageFilter::parse(filter),
        other => Err(format!("expected filter to be a text such as headers.KEY=VALUE, got {other}")),
    };
    given.iter().map(parse).collect::<Result<_, _>>().map_err(Refusal::bad_request)
}

/// Returns the starting position: the progress of an earlier response, or the single requested message.
fn begin(body: &mut Map<String, Value>) -> Result<Option<Progress>, Refusal> {
    let only = match body.get("id") {
        None | Some(Value::Null) => None,
        Some(_) => {
            let id = text(body, "id")?;
            let invalid = |_| Refusal::bad_request(format!("expected id as digits, got {id:?}"));
            Some(Progress::only(id.parse().map_err(invalid)?))
        }
    };
    match body.remove("progress") {
        None | Some(Value::Null) => Ok(only),
        Some(progress) => serde_json::from_value(progress)
            .map(Some)
            .map_err(|_| Refusal::bad_request("expected progress as returned by an earlier response")),
    }
}

/// Lists queues with dead letters among their first messages, with the reasons.
fn list_dead_letters(call: &Call<'_>) -> Answer {
    let mut rows = Vec::new();
    // The sample has the queues sorted already.
    let sample = call.parts().statistics.with_all_queues(call.broker());
    for vhost in call.vhosts()? {
        let mut client = call.client(&vhost);
        let queues = sample.vhost(vhost.name()).into_iter().flat_map(|stats| stats.queues.iter());
        for queue in queues.map(|stats| &stats.queue) {
            let (name, ready) = (&queue.definition.name, queue.lock().machine.ready());
            let mut may_read = || client.as_mut().is_ok_and(|client| client.may(Operation::Inspect(name)));
            if ready == 0 || queue.has_stream_here || !may_read() {
                continue;
            }
            let messages = browse::sample(call.broker(), &vhost, queue, EXAMINED);
            rows.extend(dead_letters(&vhost, name, ready, &messages));
        }
    }
    listed(call.request, rows)
}

fn merge_dead_letters(call: &Call<'_>, own: Value, others: Vec<Value>) -> Answer {
    listed(call.request, sums::sorted_rows(own, others, &["vhost", "name"]))
}

/// Returns whether a message was dead-lettered by another queue. A message that has returned to its queue, by redrive
/// or after a delay, does not count.
pub(crate) fn is_dead_letter(message: &MessageRow, queue: &str) -> bool {
    let deaths = message.content.properties.pointer("/headers/x-death").and_then(Value::as_array);
    deaths.is_some_and(|deaths| deaths.iter().all(|death| death["queue"] != queue))
}

/// Describes a queue by its first messages; none when they include no dead letter.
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
    let dead = messages.iter().filter(|message| is_dead_letter(message, queue));
    let oldest = dead.map(|message| message.content.received_at).min()?;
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
        "oldest_received_at": oldest,
    }))
}

/// Reads the selection from the query. With `only_own` it has no message of another user.
fn which(call: &Call<'_>, id: Option<&str>, only_own: bool) -> Result<scheduled::Which, Refusal> {
    let (authorities, user) = (call.broker().authorities(), call.request.query("user"));
    let publisher = if only_own {
        user.map_or(Ok(()), |user| call.check_self_or(Administrator, user))?;
        Some(Publisher::exactly(authorities, call.caller.ok_or_else(Refusal::no_login)?))
    } else {
        user.map(|user| Publisher::named(authorities, user))
    };
    let due_ms = call.request.query("due_at").map(str::parse).transpose();
    let vhost = call.vhost()?;
    let queue = call.request.query("queue").filter(|name| !name.is_empty());
    let queue = queue.map(|name| vhost.find_queue(name).ok_or_else(Refusal::not_found)).transpose()?;
    Ok(scheduled::Which {
        id: id.map(scheduled::parse_id).transpose().map_err(Refusal::bad_request)?,
        due_ms: due_ms.map_err(|_| Refusal::bad_request("expected due_at to be a number"))?,
        filters: filters(call.request.queries("filter"))?,
        queue: queue.map(|queue| queue.id.0),
        publisher,
        parked: call.request.guard("parked")?,
        ..Default::default()
    })
}

fn list_scheduled(call: &Call<'_>) -> Answer {
    let vhost = call.vhost()?;
    let count =
        usize::try_from(number(call, "count", 100)?).unwrap_or(usize::MAX).clamp(1, scheduled::COUNT_MAX);
    call.access(&vhost)?;
    let only_own =
        !call.sees_all() || !call.is_administrator() && call.request.query("user") == Some(call.user());
    let mut which = which(call, None, only_own)?;
    if !only_own {
        (which.reader, which.grant) = (Some(call.stored_user().to_owned()), call.grant().cloned());
    }
    let rows = scheduled::list(call.broker(), vhost.name(), &which, count)?;
    Ok(Reply::Json(serde_json::to_value(rows).unwrap_or_default()))
}

/// Cancels the message that the path names, or those that a filter selects.
fn cancel(call: &Call<'_>) -> Answer {
    let vhost = call.vhost()?;
    let which = which(call, call.parts.get(1).copied(), !call.is_administrator())?;
    if !call.is_administrator() {
        call.access(&vhost)?;
    }
    if which.id.is_none() && which.filters.is_empty() && !which.parked && call.request.query("user").is_none()
    {
        return Err(Refusal::bad_request("expected an id or a filter"));
    }
    if call.request.query("queue") == Some("") {
        return Err(Refusal::bad_request("expected queue to be a name, got an empty text"));
    }
    let broker = call.broker();
    let cancelled = scheduled::cancel(broker, vhost.name(), &which)?;
    Ok(Reply::Json(json!({"messages": cancelled})))
}

fn resume(call: &Call<'_>) -> Answer {
    let id = Some(scheduled::parse_id(call.part(1)).map_err(Refusal::bad_request)?);
    let (vhost, body, which) = (call.vhost()?, call.body()?, scheduled::Which { id, ..Default::default() });
    let resumed = scheduled_owners::resume(call.broker(), vhost.name(), which, text(&body, "to")?)?;
    Ok(Reply::Json(json!({"messages": resumed})))
}
