//! The audit log of a running node.
//!
//! An operator's action [begins](AuditLog::begin) only when its record is on disk. Everything else is
//! [noted](AuditLog::note) without waiting, and written within a second.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use posthouse_model::lasting;
use posthouse_model::sync::MutexGuard;
use tracing::error;

use crate::clock::Clock;
use crate::event::{BROKER, Event, Outcome};
use crate::files::Appender;
use crate::keys::{PublicKey, SigningKey};
use crate::record::{FORMAT, Head};
use crate::writer::{self, PATIENCE, Shared, State, Writer};

/// The action of an orderly stop.
const STOP: &str = "stop";

/// What happens to operators' actions while records cannot be written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OnFailure {
    /// They are refused.
    Refuse,
    /// They are carried out, and their records wait in memory.
    Continue,
}

/// Where and how a log is kept.
#[derive(Clone, Debug)]
pub struct Options {
    /// Its directory.
    pub dir: PathBuf,
    /// The name of its node.
    pub node: String,
    /// How long records are kept at least; `None` for ever.
    pub retention: Option<Duration>,
    /// The time of its records and of their expiry.
    pub clock: Clock,
    /// The keys that have signed older records, which can then expire on time.
    pub earlier_keys: Vec<PublicKey>,
    /// What a failure of the disk does.
    pub on_failure: OnFailure,
}

/// An action is refused, because its record cannot be written.
#[derive(Debug, thiserror::Error)]
#[error("refused, because the audit log cannot be written: {0}")]
pub struct Unrecorded(String);

/// The state of a log, for monitoring.
#[derive(Clone, Debug)]
pub struct Status {
    /// The last record on disk.
    pub head: Head,
    /// Why records do not reach the disk at present.
    pub problem: Option<String>,
    /// Events since the start that were only counted, without their objects.
    pub abridged: u64,
}

/// The log of a node. Dropping it closes it.
#[derive(Debug)]
pub struct AuditLog {
    shared: Arc<Shared>,
    options: Options,
}

impl AuditLog {
    /// Continues the chain in a directory with the record of a start, on a thread of its own.
    ///
    /// # Errors
    /// The directory cannot be made or read, or another process writes it.
    pub fn open(options: Options, key: SigningKey) -> io::Result<Self> {
        let start = Event::of_broker("start").with("format", FORMAT).with("public_key", key.public().text());
        let (files, found) = Appender::open(&options.dir, key)?;
        let last_stop = match found.last.map(|last| last.event) {
            None => "none",
            Some(last) if last.interface == BROKER && last.action == STOP => "orderly",
            Some(_) => "abrupt",
        };
        let shared = Arc::new(Shared::default());
        let mut state = shared.state.lock();
        (state.node, state.numbered, state.head) =
            (options.node.clone(), files.head.number, files.head.clone());
        state.backlog.clock = options.clock;
        let number = state.queue(start.with("last_stop", last_stop).with("torn_bytes", found.torn_bytes));
        drop(state);
        let writer = Writer::new(shared.clone(), files, options.retention, options.earlier_keys.clone());
        std::thread::Builder::new()
            .name("audit".to_owned())
            .spawn(lasting::work("audit", move || writer.run()))?;
        let log = Self { shared, options };
        // The broker starts even so: its disk may be full, and the failure is reported like a later one.
        drop(log.wait_for(log.shared.state.lock(), number));
        Ok(log)
    }

    /// Records an event within a second. Never blocks.
    pub fn note(&self, event: Event) {
        let event = event.cleaned();
        let mut state = self.shared.state.lock();
        state.note(event);
        if state.backlog.is_pressing() {
            self.shared.work.notify_one();
        }
    }

    /// Records that an action is about to be carried out. Blocks until that is on disk, for five seconds at most.
    ///
    /// # Errors
    /// The record cannot be written, and the log is set to refuse. The action must then not be carried out.
    pub fn begin(self: &Arc<Self>, event: Event) -> Result<Action, Unrecorded> {
        let mut event = event.ended(Outcome::Begun, "").cleaned();
        let mut state = self.shared.state.lock();
        let problem = match state.problem() {
            Some(problem) => {
                drop(state);
                Some(problem)
            }
            None => {
                let number = state.queue(event.clone());
                event.intent = Some(number);
                self.wait_for(state, number).err()
            }
        };
        let action = self.watch(event);
        match problem {
            Some(problem) if self.options.on_failure == OnFailure::Refuse => {
                action.end(Outcome::Failed, "the audit log cannot be written");
                Err(Unrecorded(problem))
            }
            _ => Ok(action),
        }
    }

    /// Returns an action of which only the end is recorded. Never blocks.
    pub fn watch(self: &Arc<Self>, event: Event) -> Action {
        Action { log: self.clone(), event: event.ended(Outcome::Unknown, "") }
    }

    /// Blocks until the events so far are on disk, unless the log is failing.
    pub fn flush(&self) {
        let mut state = self.shared.state.lock();
        if state.problem().is_none() {
            let number = state.queue_backlog();
            // The status has the failure.
            drop(self.wait_for(state, number));
        }
    }

    fn wait_for(&self, state: MutexGuard<'_, State>, number: u64) -> Result<(), String> {
        self.shared.work.notify_one();
        let waits = |state: &mut State| state.head.number < number && state.problem().is_none();
        let state = self.shared.written.wait_timeout_while(state, PATIENCE, waits);
        if state.head.number >= number {
            return Ok(());
        }
        let problem = state.problem().unwrap_or_else(writer::too_slow);
        drop(state);
        // The thread cannot report a write that hangs.
        if problem == writer::too_slow() {
            error!(problem, "the audit log cannot be written");
        }
        Err(problem)
    }

    /// Returns its state.
    pub fn status(&self) -> Status {
        let state = self.shared.state.lock();
        Status { head: state.head.clone(), problem: state.problem(), abridged: state.backlog.abridged }
    }

    /// Returns its directory.
    pub fn dir(&self) -> &Path {
        &self.options.dir
    }

    /// Writes the remaining events and the record of a stop. Blocks for five seconds at most.
    pub fn close(&self) {
        let mut state = self.shared.state.lock();
        if std::mem::replace(&mut state.is_closing, true) {
            return;
        }
        let last = state.queue(Event::of_broker(STOP));
        self.shared.work.notify_one();
        let state = self.shared.written.wait_timeout_while(state, PATIENCE, |state| !state.has_ended);
        let records = last.saturating_sub(state.head.number);
        drop(state);
        if records > 0 {
            error!(records, "audit records are lost, because the broker stops and they cannot be written");
        }
    }
}

impl Drop for AuditLog {
    fn drop(&mut self) {
        self.close();
    }
}

/// An action under way. If it is dropped without an end, its outcome is recorded as unknown.
#[derive(Debug)]
#[must_use]
pub struct Action {
    log: Arc<AuditLog>,
    event: Event,
}

impl Action {
    /// Adds a detail that is no secret to the record of its end.
    pub fn with(mut self, name: &str, value: impl Into<serde_json::Value>) -> Self {
        self.event.details.insert(name.to_owned(), value.into());
        self
    }

    /// Records its end within a second.
    pub fn end(mut self, outcome: Outcome, reason: &str) {
        (self.event.outcome, self.event.reason) = (outcome, reason.to_owned());
    }
}

impl Drop for Action {
    fn drop(&mut self) {
        self.log.note(std::mem::take(&mut self.event));
    }
}
