//! What operators see of a database on this node.

use std::fmt::Display;
use std::time::Instant;

use posthouse_database::error::Error;
use tracing::{info, warn};

use super::Database;
use crate::clock::now_ms;

/// The state of a database on this node. Counts are since its start.
#[derive(Clone, Debug, Default)]
pub struct Status {
    /// Whether this node should own it.
    pub is_chosen: bool,
    /// Why its queues wait, and since when in milliseconds since the Unix epoch.
    pub problem: Option<(String, u64)>,
    /// Whether that problem is only the lease of another broker.
    pub awaits_lease: bool,
    /// Why its outbox waits, or why queues in it are not served, although it answers.
    pub warnings: [Option<String>; 2],
    /// When the transaction began that is not committed yet.
    pub committing_since: Option<Instant>,
    /// When the first row of the outbox was inserted, if it has one.
    pub oldest_row_at: Option<Instant>,
    /// Exchanges and keys whose rows wait for a queue.
    pub held_keys: usize,
    /// Transactions.
    pub commits: u64,
    /// Rows of the outbox that were published.
    pub published: u64,
    /// Rows that were moved to `posthouse_rejected`.
    pub rejected: u64,
    /// When the last row was rejected, in milliseconds since the Unix epoch.
    pub rejected_at: Option<u64>,
}

/// What a [warning](Status::warnings) is about.
#[derive(Clone, Copy)]
pub enum Subject {
    /// The rows that applications have put into the outbox.
    Outbox,
    /// The queues that the database stores.
    Queues,
}

impl Database {
    /// Records why its queues wait. A problem that lasts is logged once.
    pub fn note_problem(&self, problem: &dyn Display) {
        let (problem, mut status) = (problem.to_string(), self.status.lock());
        if status.problem.as_ref().is_none_or(|(known, _)| *known != problem) {
            warn!(database = self.name, %problem, "database is unavailable: its queues and its outbox wait");
            status.problem =
                Some((problem, status.problem.as_ref().map_or_else(now_ms, |(_, since)| *since)));
        }
    }

    /// Like [`Self::note_problem`], for a failure of the database itself.
    pub fn note_error(&self, error: &Error) {
        self.status.lock().awaits_lease = error.kind == posthouse_database::error::Kind::Taken;
        self.note_problem(error);
    }

    /// Records that it works.
    pub fn note_available(&self) {
        if self.status.lock().problem.take().is_some() {
            info!(database = self.name, "database is available again");
        }
    }

    /// Sets or clears a warning. One that lasts is logged once.
    pub fn warn(&self, subject: Subject, warning: Option<String>) {
        let known = &mut self.status.lock().warnings[subject as usize];
        if let Some(warning) = warning.as_ref().filter(|_| *known != warning) {
            warn!(database = self.name, "{warning}");
        }
        *known = warning;
    }
}
