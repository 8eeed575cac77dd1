//! Publishing messages and getting them; steps in moving, copying, redriving and purging some of a queue's messages;
//! cancelling scheduled ones. They change no definitions, so they do not wait for commands that do.

use std::sync::Arc;

use posthouse_admin as admin;
use posthouse_admin::losses::{self, Loss};
use posthouse_admin::messages::browse::COUNT_MAX;
use posthouse_admin::messages::export_lines::Export;
use posthouse_admin::messages::import_lines::{self, Imported};
use posthouse_admin::messages::scheduled;
use posthouse_admin::messages::scheduled_owners::{self, Publisher};
use posthouse_admin::messages::take::{self, Lease};
use posthouse_model::sync::Mutex;
use posthouse_node::actions::messages::filter::MessageFilter;
use posthouse_node::actions::messages::properties::read_properties;
use posthouse_node::actions::messages::relocate::{self, Action, Progress, Request};
use posthouse_node::actions::messages::send::{self, Outgoing};
use posthouse_node::broker::Broker;
use posthouse_node::session::consuming::settling::Verdict;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::reading::{check_count, which};
use super::{Failure, Shared, dry_run, root, rows};
use crate::caller::Caller;

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Command {
    Publish(Publish),
    Get(Get),
    Acknowledge {},
    PurgeMessages(Step),
    RedriveQueue(Step),
    MoveMessages(StepTo),
    CopyMessages(StepTo),
    CancelScheduled(Scheduled),
    ResumeScheduled(Scheduled),
    ExportMessages(Step),
    ImportMessages(Import),
}

/// Which queue gets the lines that follow the request's line.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Import {
    #[serde(default = "root")]
    vhost: String,
    name: String,
    /// The result of the earlier lines.
    #[serde(default)]
    before: Option<Imported>,
    /// How many bytes follow.
    bytes: usize,
}

/// A publish request. The bodies follow the request's line.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Publish {
    #[serde(default = "root")]
    vhost: String,
    /// Empty for the default exchange, whose routing keys are names of queues.
    #[serde(default)]
    exchange: String,
    #[serde(default)]
    routing_key: String,
    #[serde(default)]
    properties: Map<String, Value>,
    /// How many times each body is published.
    #[serde(default = "once")]
    count: usize,
    /// Whether each line that follows is a message.
    #[serde(default)]
    lines: bool,
    /// How many bytes follow.
    bytes: usize,
}

/// Which messages to get from a queue, and whether to remove them.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Get {
    #[serde(default = "root")]
    vhost: String,
    name: String,
    #[serde(default = "once")]
    count: usize,
    #[serde(default)]
    ack: bool,
    /// Takes the messages until `acknowledge`; the end of the connection requeues them.
    #[serde(default)]
    hold: bool,
}

/// The messages that a connection holds.
pub(crate) type Held = Mutex<Option<Lease>>;

fn once() -> usize {
    1
}

impl Command {
    /// How many bytes follow the request's line.
    pub(super) fn payload_bytes(&self) -> Option<usize> {
        match self {
            Self::Publish(publish) => Some(publish.bytes),
            Self::ImportMessages(import) => Some(import.bytes),
            _ => None,
        }
    }
}

/// Selects scheduled messages by all that is given.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Scheduled {
    #[serde(default = "root")]
    vhost: String,
    #[serde(default)]
    id: Option<String>,
    #[serde(default)]
    due_at: Option<u64>,
    #[serde(default)]
    user: Option<String>,
    #[serde(default)]
    parked: bool,
    /// The user who gets the messages that are resumed.
    #[serde(default)]
    to: String,
    #[serde(default)]
    filter: Option<String>,
}

/// `vhost` is `/` when left out.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Step {
    #[serde(default = "root")]
    vhost: String,
    name: String,
    #[serde(default)]
    filter: Option<String>,
    #[serde(default = "everything")]
    count: u64,
    #[serde(default)]
    progress: Option<Progress>,
}

/// As [`Step`], with the queue that gets the messages.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct StepTo {
    #[serde(default = "root")]
    vhost: String,
    name: String,
    to: String,
    #[serde(default)]
    filter: Option<String>,
    #[serde(default = "everything")]
    count: u64,
    #[serde(default)]
    progress: Option<Progress>,
}

impl StepTo {
    fn split(self) -> (Step, String) {
        let Self { vhost, name, to, filter, count, progress } = self;
        (Step { vhost, name, filter, count, progress }, to)
    }
}

fn everything() -> u64 {
    u64::MAX
}

impl Step {
    fn request(self, action: Action) -> Result<Request, Failure> {
        let Self { vhost, name, filter, count, progress } = self;
        let filters: Result<_, _> = filter.iter().map(|filter| MessageFilter::parse(filter)).collect();
        let filters = filters.map_err(Failure::usage)?;
        Ok(Request { vhost, queue: name, action, filters, count, progress, dry_run: false })
    }
}

impl Scheduled {
    fn which(&self, broker: &Broker) -> Result<scheduled::Which, Failure> {
        if self.id.is_none() && self.filter.is_none() && self.user.is_none() && !self.parked {
            return Err(Failure::usage("expected an id or a filter, got neither"));
        }
        let publisher = self.user.as_ref().map(|user| Publisher::named(broker.authorities(), user));
        let which = which(self.id.as_deref(), self.due_at, self.filter.as_deref())?;
        Ok(scheduled::Which { publisher, parked: self.parked, ..which })
    }
}

fn cancel(broker: &Broker, chosen: &Scheduled) -> Result<Value, Failure> {
    Ok(json!({"messages": scheduled::cancel(broker, &chosen.vhost, &chosen.which(broker)?)?}))
}

fn resume(broker: &Broker, chosen: &Scheduled) -> Result<Value, Failure> {
    Ok(
        json!({"messages": scheduled_owners::resume(broker, &chosen.vhost, chosen.which(broker)?, &chosen.to)?}),
    )
}

fn publish(
    broker: &Arc<Broker>,
    caller: &Caller,
    publish: Publish,
    payload: &[u8],
) -> Result<Value, Failure> {
    let Publish { vhost, exchange, routing_key, properties, count, lines, bytes: _ } = publish;
    let properties = read_properties(properties).map_err(Failure::usage)?;
    let whole = (!lines).then_some(payload);
    let text = payload.strip_suffix(b"\n").unwrap_or(payload);
    let lines = text.split(|&byte| byte == b'\n').filter(|_| lines && !payload.is_empty());
    // Accept Windows line endings.
    let lines = lines.map(|line| line.strip_suffix(b"\r").unwrap_or(line));
    let bodies = whole.into_iter().chain(lines).flat_map(|body| std::iter::repeat_n(body, count));
    let outgoing = bodies.map(|body| Outgoing::new(&routing_key, &properties, body));
    Ok(rows(send::publish(caller.client(broker, &vhost)?, &exchange, outgoing)?))
}

fn get(broker: &Arc<Broker>, get: &Get, held: &Held) -> Result<Value, Failure> {
    let Get { vhost, name, count, ack, hold } = get;
    check_count(*count, COUNT_MAX)?;
    if !hold {
        return Ok(rows(take::get(broker, vhost, name, *count, ack.then_some(Verdict::Acknowledge))?));
    }
    let mut lease = Lease::new(admin::operator(broker, vhost)?);
    let (_, taken): (Vec<u64>, Vec<_>) = lease.take(name, *count)?.into_iter().unzip();
    *held.lock() = Some(lease);
    Ok(rows(taken))
}

fn acknowledge(held: &Held) -> Result<Value, Failure> {
    let lease = held.lock().take();
    let mut lease = lease.ok_or_else(|| Failure::usage("expected a get that holds messages first"))?;
    Ok(json!({"messages": lease.settle(None, Verdict::Acknowledge)?}))
}

/// The next lines of an export.
fn export(broker: &Arc<Broker>, step: Step) -> Result<Value, Failure> {
    let Step { vhost, name, filter, count, progress } = step;
    let filters = filter.as_deref().map(MessageFilter::parse).transpose().map_err(Failure::usage)?;
    let filters = filters.into_iter().collect();
    let mut export = Export::new(broker, (&vhost, &name), filters, count, progress)?;
    let (lines, messages) = export.next_part()?;
    Ok(json!({"lines": String::from_utf8_lossy(&lines), "messages": messages, "progress": export.progress}))
}

fn import(broker: &Arc<Broker>, caller: &Caller, import: Import, lines: &[u8]) -> Result<Value, Failure> {
    let Import { vhost, name, before, bytes: _ } = import;
    let client = caller.client(broker, &vhost)?;
    Ok(rows(import_lines::import(client, &name, lines, &before.unwrap_or_default())?))
}

/// Runs the command.
pub(super) fn run(
    broker: &Arc<Broker>,
    caller: &Caller,
    command: Command,
    payload: &[u8],
    held: &Held,
) -> Result<Value, Failure> {
    let (step, action) = match command {
        Command::Publish(message) => return publish(broker, caller, message, payload),
        Command::Get(which) => return get(broker, &which, held),
        Command::Acknowledge {} => return acknowledge(held),
        Command::CancelScheduled(scheduled) => return cancel(broker, &scheduled),
        Command::ResumeScheduled(scheduled) => return resume(broker, &scheduled),
        Command::ExportMessages(step) => return export(broker, step),
        Command::ImportMessages(lines) => return import(broker, caller, lines, payload),
        Command::PurgeMessages(step) => (step, Action::Purge),
        Command::RedriveQueue(step) => (step, Action::Redrive),
        Command::MoveMessages(step) => {
            let (step, to) = step.split();
            (step, Action::Move(to))
        }
        Command::CopyMessages(step) => {
            let (step, to) = step.split();
            (step, Action::Copy(to))
        }
    };
    let request = step.request(action)?;
    let mut client = caller.client(broker, &request.vhost)?;
    let is_limited = request.action == Action::Redrive && caller.identity().is_some();
    let writable = is_limited.then(|| Arc::new(admin::messages::writable_queues(&mut client)));
    let report = relocate::step_as(broker, &request, writable)?;
    if request.action == Action::Purge && report.messages > 0 {
        client.emit_purge(&request.queue, report.messages);
    }
    Ok(json!(report))
}

/// Returns what the command would lose.
pub(super) fn losses(Shared { broker, .. }: &Shared, command: Command) -> Result<Vec<Loss>, Failure> {
    Ok(match command {
        Command::Get(Get { vhost, name, count, ack, hold }) if ack || hold => {
            check_count(count, COUNT_MAX)?;
            losses::queues::take(broker, &vhost, &name, count as u64)?
        }
        Command::Get(_) => Vec::new(),
        Command::PurgeMessages(step) => losses::queues::purge_matching(broker, step.request(Action::Purge)?)?,
        Command::CancelScheduled(chosen) => {
            losses::scheduled::cancel(broker, &chosen.vhost, chosen.which(broker)?)?
        }
        _ => return Err(dry_run::missing()),
    })
}
