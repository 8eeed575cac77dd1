//! The thread that writes records, applies the retention, and reports the head, and the state that it shares.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use posthouse_model::sync::{Condvar, Mutex};
use tracing::{error, info, warn};

use crate::backlog::Backlog;
use crate::clock::Clock;
use crate::event::Event;
use crate::files::Appender;
use crate::keys::PublicKey;
use crate::record::{self, Head, Record};

/// How long events are gathered, and how long a failed write waits for the next attempt.
const GATHERING: Duration = Duration::from_millis(500);

/// How long a write may take before the log counts as failing.
pub(crate) const PATIENCE: Duration = Duration::from_secs(5);

/// Records of one write.
const BATCH_MAX: usize = 512;

/// How long a file is appended to, and how often the retention is applied, unless the retention is shorter.
const FILE_AGE_MAX: Duration = Duration::from_secs(86_400);
const RETENTION_PERIOD: Duration = Duration::from_secs(60);

/// How often a new head goes to the broker's log.
const HEAD_PERIOD: Duration = Duration::from_secs(10);

/// The action that announces the removal of expired files, and its detail with the first record that stays.
pub(crate) const EXPIRE: &str = "expire_records";
pub(crate) const FIRST_KEPT: &str = "first_kept";

#[derive(Debug, Default)]
pub(crate) struct Shared {
    /// A leaf lock, never held during I/O.
    pub(crate) state: Mutex<State>,
    /// Wakes the thread.
    pub(crate) work: Condvar,
    /// Notified after each write.
    pub(crate) written: Condvar,
}

#[derive(Debug, Default)]
pub(crate) struct State {
    pub(crate) node: String,
    pub(crate) backlog: Backlog,
    /// Records that the thread has not taken yet. None is ever dropped, because they have their numbers.
    queue: VecDeque<Record>,
    /// The last number that was given out.
    pub(crate) numbered: u64,
    /// The last record on disk.
    pub(crate) head: Head,
    /// Why the last write has failed.
    failure: Option<String>,
    writing_since: Option<Instant>,
    pub(crate) is_closing: bool,
    pub(crate) has_ended: bool,
}

impl State {
    /// Returns why records do not reach the disk at present.
    pub(crate) fn problem(&self) -> Option<String> {
        let hangs = self.writing_since.is_some_and(|since| since.elapsed() >= PATIENCE);
        match &self.failure {
            _ if self.has_ended => Some("the broker is stopping".to_owned()),
            None if hangs => Some(too_slow()),
            failure => failure.clone(),
        }
    }

    pub(crate) fn note(&mut self, event: Event) {
        self.backlog.add(event, self.queue.len());
    }

    /// Queues the backlog for writing. Returns the number of the last record.
    pub(crate) fn queue_backlog(&mut self) -> u64 {
        for (event, tally) in self.backlog.take() {
            self.push(event, tally.first, tally.count);
        }
        self.numbered
    }

    /// Queues an event after those that happened before it. Returns its number.
    pub(crate) fn queue(&mut self, event: Event) -> u64 {
        self.queue_backlog();
        self.push(event, self.backlog.clock.now(), 1);
        self.numbered
    }

    fn push(&mut self, event: Event, time: SystemTime, count: u64) {
        self.numbered += 1;
        let (time, node) = (record::format_time(time), self.node.clone());
        self.queue.push_back(Record { number: self.numbered, time, node, event, count });
    }
}

pub(crate) fn too_slow() -> String {
    format!("the disk has not answered for {} seconds", PATIENCE.as_secs())
}

pub(crate) struct Writer {
    shared: Arc<Shared>,
    files: Appender,
    retention: Option<Duration>,
    earlier_keys: Vec<PublicKey>,
    next_expiry: Instant,
    /// The record that announces a removal, and the first record that it keeps.
    announced: Option<(u64, u64)>,
    /// The number of the head that was last reported, and the time for the next one.
    reported: (u64, Instant),
}

impl Writer {
    pub(crate) fn new(
        shared: Arc<Shared>,
        files: Appender,
        retention: Option<Duration>,
        earlier_keys: Vec<PublicKey>,
    ) -> Self {
        let now = Instant::now();
        Self { shared, files, retention, earlier_keys, next_expiry: now, announced: None, reported: (0, now) }
    }

    /// Writes until the log is closed.
    pub(crate) fn run(mut self) {
        loop {
            let (batch, is_closing) = self.next_batch();
            let is_idle = batch.is_empty();
            let is_written = is_idle || self.write(batch);
            if is_closing && (is_idle || !is_written) {
                break;
            }
            if is_written && let Err(problem) = self.apply_retention() {
                warn!(%problem, "cannot remove expired audit files");
            }
            if Instant::now() >= self.reported.1 {
                self.report_head();
            }
        }
        self.report_head();
        let Self { shared, files, .. } = self;
        drop(files);
        shared.state.lock().has_ended = true;
        shared.written.notify_all();
    }

    /// Waits for records, and returns them with whether the log is closing.
    fn next_batch(&self) -> (Vec<Record>, bool) {
        let waits = |state: &mut State| {
            !state.is_closing
                && (state.failure.is_some() || state.queue.is_empty() && !state.backlog.is_pressing())
        };
        let mut state = self.shared.work.wait_timeout_while(self.shared.state.lock(), GATHERING, waits);
        // While records wait, repetitions go on being counted.
        if state.queue.is_empty() {
            state.queue_backlog();
        }
        let count = state.queue.len().min(BATCH_MAX);
        state.writing_since = (count > 0).then(Instant::now);
        (state.queue.drain(..count).collect(), state.is_closing)
    }

    /// Returns whether the records are on disk. Otherwise they are queued again.
    fn write(&mut self, batch: Vec<Record>) -> bool {
        let file_age = self.retention.map_or(FILE_AGE_MAX, |retention| retention.min(FILE_AGE_MAX));
        let failure = self
            .files
            .append(&batch, &record::time_before(self.clock().now(), file_age))
            .err()
            .map(|error| error.to_string());
        let mut state = self.shared.state.lock();
        let before = state.problem();
        (state.head, state.writing_since) = (self.files.head.clone(), None);
        state.failure.clone_from(&failure);
        if failure.is_some() {
            batch.into_iter().rev().for_each(|record| state.queue.push_front(record));
        }
        drop(state);
        self.shared.written.notify_all();
        match &failure {
            Some(problem) if failure != before => error!(problem, "the audit log cannot be written"),
            None if before.is_some() => info!("the audit log is written again"),
            _ => {}
        }
        failure.is_none()
    }

    /// Announces the removal of expired files, and removes them once that is on disk. So a verification can tell them
    /// from files that somebody else has removed.
    fn apply_retention(&mut self) -> std::io::Result<()> {
        let Some((retention, now)) = self.retention.zip(self.clock().for_expiry()) else { return Ok(()) };
        if let Some((_, first_kept)) = self.announced.take_if(|(record, _)| *record <= self.files.head.number)
        {
            return self.files.remove_before(first_kept);
        }
        if self.announced.is_none() && Instant::now() >= self.next_expiry {
            self.next_expiry = Instant::now() + retention.min(RETENTION_PERIOD);
            if let Some(first_kept) =
                self.files.find_expired(&record::time_before(now, retention), &self.earlier_keys)?
            {
                let event = Event::of_broker(EXPIRE).with(FIRST_KEPT, first_kept);
                self.announced = Some((self.shared.state.lock().queue(event), first_kept));
            }
        }
        Ok(())
    }

    fn clock(&self) -> Clock {
        self.shared.state.lock().backlog.clock
    }

    fn report_head(&mut self) {
        if self.files.head.number != self.reported.0 {
            info!(head = %self.files.head, "head of the audit log");
            self.reported = (self.files.head.number, Instant::now() + HEAD_PERIOD);
        }
    }
}
