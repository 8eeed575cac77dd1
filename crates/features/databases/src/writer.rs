//! The owner's work: each turn commits the entries of a database's queues in one transaction, and applies them.
//!
//! The outbox is published in the same turn. So its rows enter the database's own queues in the transaction that
//! deletes or flags them, which makes that exactly once.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use posthouse_cluster::Apply;
use posthouse_database::changes::Changes;
use posthouse_database::error::{Error, Kind, Result};
use posthouse_database::tables::{LEASE, Tables};
use posthouse_node::broker::Broker;
use posthouse_node::cluster::replicated::apply::{self, Applier};
use posthouse_storage::wal::Group;
use posthouse_vhosts::database::{DEFAULT, Database};
use posthouse_vhosts::workers::Stopping;

use super::keeper::BACKOFF;
use super::outbox::Outbox;
use super::rows::Rows;
use crate::expected::ExpectedFile;
use crate::keeper::must_give_up;

/// A transaction takes no further entry beyond so many bytes.
const TRANSACTION_BYTES: usize = 4 << 20;

/// How often an idle owner renews its lease, which also shows whether the database works.
const RENEWAL: Duration = LEASE.checked_div(3).unwrap();

/// The pause while a batch is still being added to an entry.
const HOLD_PAUSE: Duration = Duration::from_millis(1);

pub(super) struct Writer {
    database: Arc<Database>,
    applier: Arc<Applier>,
    rows: Rows,
    pub(super) file: Option<ExpectedFile>,
    outbox: Outbox,
    began_at: Instant,
    reviewed_at: Instant,
    committed_at: Instant,
}

impl Writer {
    pub(super) fn new(
        broker: &Arc<Broker>,
        database: Arc<Database>,
        rows: Rows,
        file: Option<ExpectedFile>,
    ) -> Self {
        let (applier, outbox, now) =
            (Applier::new(broker, None), Outbox::new(database.clone()), Instant::now());
        Self { database, applier, rows, file, outbox, began_at: now, reviewed_at: now, committed_at: now }
    }

    /// Whether it has lasted so long that its end is no repetition of the last one's.
    pub(super) fn is_established(&self) -> bool {
        self.began_at.elapsed() > LEASE
    }

    /// Commits what there is. Returns how long the thread may sleep unless it is woken.
    ///
    /// # Errors
    /// The database must be claimed and read again.
    pub(super) fn turn(
        &mut self,
        broker: &Arc<Broker>,
        tables: &mut Tables,
        stopping: &Stopping,
    ) -> Result<Duration> {
        if self.database.must_reload.swap(false, Ordering::AcqRel) {
            return Err(Error::new(
                Kind::Diverged,
                "its messages are read again, because a file in spill/ is damaged",
            ));
        }
        if self.reviewed_at.elapsed() >= RENEWAL {
            self.reviewed_at = Instant::now();
            self.rows.review(broker, &self.database)?;
            self.outbox.measure(tables);
        }
        let mut changes = Changes::default();
        let mut is_in_step = self.outbox.turn(broker, tables, &mut changes.outbox);
        is_in_step |= self.rows.compact_notes(broker, &mut changes);
        let entries = self.take_entries(is_in_step);
        let mut changes: Changes<'_> = changes;
        let parse =
            |entry| Group::parse(entry).ok_or_else(|| Error::new(Kind::Diverged, "an entry is malformed"));
        let parsed = entries.iter().map(|entry| parse(&entry[..])).collect::<Result<Vec<_>>>()?;
        let by_queue = |entry| apply::Changes::of(broker.services(), entry, &Default::default()).by_queue;
        let records = parsed.iter().flat_map(by_queue).collect();
        let deleted = self.rows.add_changes(broker, &self.database, records, &mut changes)?;
        // The data directory's lock protects the embedded database, and an idle device should not write.
        let is_due = self.database.name != DEFAULT && self.committed_at.elapsed() >= RENEWAL;
        let must_commit = !changes.is_empty() || is_due || self.outbox.take_failure();
        if must_commit {
            self.commit(broker, tables, &changes, stopping)?;
            if let Some(file) = &mut self.file {
                if !changes.is_empty() {
                    file.note_commits(tables.commits());
                }
                file.update(broker, self.rows.len() > 0)?;
            }
        }
        if let Some(file) = &mut self.file {
            file.catch_up(broker);
        }
        debug_assert!(
            self.database
                .groups
                .progress(self.database.group)
                .is_none_or(|(begun, applied)| applied + entries.len() as u64 <= begun),
            "no entry counts as applied before its transaction is committed"
        );
        self.outbox.count(&changes.outbox);
        self.database.forget_deleted(broker.store(), &deleted);
        for entry in &entries {
            // The term only tells whether another leader has written the entry.
            self.applier.apply(self.database.group.get(), 0, 0, entry);
        }
        broker.watch_memory();
        Ok(if must_commit || !entries.is_empty() { Duration::ZERO } else { self.outbox.pause() })
    }

    /// Takes the entries of the next transaction. With `is_in_step` they have all that was recorded so far.
    fn take_entries(&self, is_in_step: bool) -> Vec<Bytes> {
        let Database { groups, group, .. } = &*self.database;
        let needed =
            groups.progress(*group).filter(|_| is_in_step).map_or(0, |(begun, applied)| begun - applied);
        let (mut entries, mut bytes) = (Vec::new(), 0);
        loop {
            let has_needed = entries.len() as u64 >= needed;
            if has_needed && bytes >= TRANSACTION_BYTES {
                return entries;
            }
            match groups.take_entry(*group) {
                Some(entry) => {
                    bytes += entry.len();
                    entries.push(entry);
                }
                None if has_needed => return entries,
                None => _ = self.database.waker.wait_at_most(HOLD_PAUSE),
            }
        }
    }

    /// Commits, however long the database is down. The queues keep their messages and consumers meanwhile.
    fn commit(
        &mut self,
        broker: &Broker,
        tables: &mut Tables,
        changes: &Changes<'_>,
        stopping: &Stopping,
    ) -> Result<()> {
        let (database, mut backoff) = (&*self.database, BACKOFF);
        database.status.lock().committing_since = Some(Instant::now());
        let mut is_first = true;
        tables.commit(changes, &mut |error| {
            if must_give_up(database, broker) || database.closes_at.get().is_some() {
                return false;
            }
            // A connection that a pooler or a firewall has closed is no problem if the next one works.
            if std::mem::take(&mut is_first) && !error.is_timeout() {
                return true;
            }
            database.note_error(error);
            stopping.pause(backoff.next_pause())
        })?;
        self.committed_at = Instant::now();
        database.note_available();
        let status = &mut *database.status.lock();
        (status.committing_since, status.commits) = (None, status.commits + 1);
        Ok(())
    }

    /// Commits the last changes of a broker that stops. Returns whether it has.
    pub(super) fn finish(&mut self, broker: &Arc<Broker>, tables: &mut Tables, stopping: &Stopping) -> bool {
        self.outbox.close();
        while !must_give_up(&self.database, broker) && !stopping.is_requested() {
            match self.turn(broker, tables, stopping) {
                Ok(pause) if pause.is_zero() => {}
                Ok(pause) if self.outbox.is_busy() => _ = self.database.waker.wait_at_most(pause),
                done => return done.is_ok(),
            }
        }
        false
    }
}
