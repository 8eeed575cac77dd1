//! A rule in force, with what it has seen on this node.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use posthouse_model::field::raw_table::RawValue;
use posthouse_model::message::props::HeaderView;
use posthouse_model::message::section;
use posthouse_model::queue_settings::topic::TOMBSTONE_HEADER;
use posthouse_model::sync::Mutex;
use posthouse_schema::catalog::{Catalog, Schema, Target};
use posthouse_schema::registry::ID_HEADER;
use posthouse_schema::rule::Rule;
use posthouse_schema::violation::Violation;
use serde::{Deserialize, Serialize};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Semaphore;

/// Failures that are remembered for each rule.
pub const FAILURES_MAX: usize = 20;

/// The least time between two lines in the log about one rule.
const LOG_PAUSE_MS: u64 = 60_000;

/// Checks that may wait for a schema's thread while another thread serves their worker's connections. More of them
/// would use up the runtime's pool, so they block their workers.
static WAITING: Semaphore = Semaphore::const_new(128);

/// A rule, and its counts since it was set or the node started.
#[derive(Debug)]
pub struct ActiveRule {
    /// Its name.
    pub name: String,
    /// Its definition.
    pub rule: Rule,
    valid: AtomicU64,
    failures: Mutex<Failures>,
}

#[derive(Debug, Default)]
struct Failures {
    count: u64,
    /// The newest first.
    latest: VecDeque<Failure>,
    logged_ms: u64,
}

/// An invalid message.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Failure {
    /// When it was received, in milliseconds since the Unix epoch.
    pub at: u64,
    /// Who published it.
    pub user: String,
    /// Its routing key.
    pub routing_key: String,
    /// See [`Violation::field`].
    pub field: String,
    /// What is wrong; it may quote the body.
    pub reason: String,
}

impl ActiveRule {
    pub(super) fn new(name: &str, rule: Rule) -> Self {
        Self { name: name.to_owned(), rule, valid: AtomicU64::new(0), failures: Mutex::default() }
    }

    /// Messages that matched.
    pub fn valid(&self) -> u64 {
        self.valid.load(Ordering::Relaxed)
    }

    /// Messages that did not.
    pub fn invalid(&self) -> u64 {
        self.failures.lock().count
    }

    /// The latest of those, the newest first.
    pub fn failures(&self) -> Vec<Failure> {
        self.failures.lock().latest.iter().cloned().collect()
    }

    /// When the latest one was received.
    pub fn failed_at(&self) -> Option<u64> {
        self.failures.lock().latest.front().map(|failure| failure.at)
    }

    /// Counts a message that has passed the rule.
    pub fn count_valid(&self) {
        self.valid.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a failure. Returns whether it is time to log one.
    pub fn count_invalid(&self, failure: Failure) -> bool {
        let mut failures = self.failures.lock();
        let is_due = failure.at.abs_diff(failures.logged_ms) >= LOG_PAUSE_MS;
        if is_due {
            failures.logged_ms = failure.at;
        }
        failures.count += 1;
        failures.latest.truncate(FAILURES_MAX - 1);
        failures.latest.push_front(failure);
        is_due
    }
}

/// A rule with its schemas, as a cached route carries it.
#[derive(Clone, Debug)]
pub struct Check {
    /// The rule.
    pub active: Arc<ActiveRule>,
    /// In the rule's order. Two nodes may have removed a schema and set a rule for it at the same time.
    pub schemas: Vec<Option<Target>>,
    pub(super) spares_tombstones: bool,
}

impl Check {
    pub(super) fn new(active: Arc<ActiveRule>, catalog: &Catalog) -> Self {
        let schemas = active.rule.schemas.iter().map(|name| catalog.target(name)).collect();
        Self { active, schemas, spares_tombstones: false }
    }

    /// Whether a message is to be checked. A tombstone for a stream has no value that could match.
    pub fn applies_to(&self, header: HeaderView<'_>, body: &[u8]) -> bool {
        let mark = || header.headers()?.get(TOMBSTONE_HEADER.as_bytes());
        !(self.spares_tombstones && body.is_empty() && matches!(mark(), Some(RawValue::Bool(true))))
    }

    /// Checks a body, and counts nothing.
    pub fn run(&self, header: HeaderView<'_>, body: &[u8]) -> Result<(), Violation> {
        let one = |position: usize| {
            let target = self.schemas[position].as_ref()?;
            Some(target.check(target.schema().map_or_else(|| id_header(header), |_| None), body))
        };
        let check = || self.active.rule.check(one, header.content_encoding(), body);
        if self.schemas.iter().flatten().filter_map(Target::schema).any(Schema::blocks)
            && Handle::try_current()
                .is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread)
            && let Ok(_permit) = WAITING.try_acquire()
        {
            return tokio::task::block_in_place(check);
        }
        check()
    }
}

/// The header that names the schema of a body; empty if consumers could see different ones.
fn id_header(header: HeaderView<'_>) -> Option<&[u8]> {
    let name = ID_HEADER.as_bytes();
    let found = header.headers().and_then(|all| all.get(name));
    // The section has all headers of a Kafka record if the table lacks some, such as repeated ones.
    let in_section = section::fields(header).flat_map(|(_, field)| field.windows(name.len()));
    if in_section.filter(|word| *word == name).count() > usize::from(found.is_some()) {
        return Some(&[]);
    }
    match found? {
        RawValue::LongStr(id) | RawValue::Bytes(id) => Some(id),
        _ => Some(&[]),
    }
}
