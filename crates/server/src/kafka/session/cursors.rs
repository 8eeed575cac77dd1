//! The readers of a connection. One stays where its last Fetch has ended, so that the next needs no search, and finds
//! the blocks that were read ahead from disk.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use posthouse_model::args::streams::StreamOffset;
use posthouse_model::field::FieldTable;
use posthouse_model::ids::{QueueId, Seq};
use posthouse_node::log::{Log, LogError, LogResult, ReadOptions, Reader, Taken};
use posthouse_node::session::client::Client;
use posthouse_node::session::permissions::Readable;
use posthouse_node::session::reply::Reply;
use posthouse_node::session::survey::ConsumerReport;
use posthouse_node::session::waker::SessionWaker;
use posthouse_queue::delivery::run::{Limits, Run};

/// How often unused readers are looked for. One that was not used for a whole period gives up its memory.
const SWEEP_PERIOD: Duration = Duration::from_millis(250);

/// The periods after which an unused reader ends. Clients leave out a partition while they still have records of it.
const MAX_IDLE_SWEEPS: u32 = 120;

#[derive(Debug, Default)]
pub(super) struct Cursors {
    all: HashMap<QueueId, Cursor>,
    last_slot: u32,
    /// The number of the newest Fetch.
    fetch: u64,
    next_sweep: Option<Reply<()>>,
}

#[derive(Debug)]
struct Cursor {
    reader: Reader,
    slot: u32,
    is_uncommitted: bool,
    /// The offset of its next record.
    next: Seq,
    /// The number of the last Fetch that has used it.
    fetch: u64,
    idle_sweeps: u32,
}

impl Cursors {
    /// Returns the number of a new Fetch.
    pub(super) fn begin_fetch(&mut self) -> u64 {
        self.fetch += 1;
        self.fetch
    }

    /// Puts a partition's reader at an offset. Returns the slot with which it wakes the session.
    pub(super) fn place(
        &mut self,
        client: &Client,
        log: &Readable<Log>,
        offset: Seq,
        is_uncommitted: bool,
    ) -> LogResult<u32> {
        let (start, fetch) = (StreamOffset::Number(offset), self.fetch);
        if let Some(cursor) = self.all.get_mut(&log.id()).filter(|it| it.is_uncommitted == is_uncommitted) {
            if cursor.next != offset {
                cursor.reader.seek(start);
            }
            (cursor.next, cursor.fetch, cursor.idle_sweeps) = (offset, fetch, 0);
            return Ok(cursor.slot);
        }
        self.last_slot = self.last_slot.wrapping_add(1);
        let slot = self.last_slot;
        let reader = log.reader(client, slot, ReadOptions { start, filter: None, is_uncommitted })?;
        self.all
            .insert(log.id(), Cursor { reader, slot, is_uncommitted, next: offset, fetch, idle_sweeps: 0 });
        Ok(slot)
    }

    /// Takes records with a reader that was placed. A reader that fails is removed.
    pub(super) fn take(&mut self, id: QueueId, limits: Limits, runs: &mut Vec<Run>) -> LogResult<Taken> {
        let cursor = self.all.get_mut(&id).ok_or(LogError::NotLeader)?;
        let taken = cursor.reader.take(limits, runs);
        match &taken {
            Ok(taken) => cursor.next = taken.next,
            Err(_) => drop(self.all.remove(&id)),
        }
        taken
    }

    /// Rests and ends the readers that are not used, when that is due. `is_fetching` is whether a Fetch waits.
    pub(super) fn sweep(&mut self, waker: &Arc<SessionWaker>, is_fetching: bool) {
        while !self.all.is_empty() {
            let timer = self.next_sweep.get_or_insert_with(|| Reply::new(tokio::time::sleep(SWEEP_PERIOD)));
            if timer.check(waker).is_none() {
                return;
            }
            self.next_sweep = None;
            self.all.retain(|_, cursor| {
                cursor.idle_sweeps += u32::from(!is_fetching || cursor.fetch != self.fetch);
                if cursor.idle_sweeps == 2 {
                    cursor.reader.rest();
                }
                cursor.idle_sweeps < MAX_IDLE_SWEEPS
            });
        }
    }

    /// Returns the readers as listings show consumers.
    pub(super) fn report(&self) -> Vec<ConsumerReport> {
        let report = |cursor: &Cursor| ConsumerReport {
            id: cursor.reader.id(),
            channel: 0,
            tag: format!("kafka.fetch-{}", cursor.slot),
            ack_required: false,
            prefetch: 0,
            timeout_ms: None,
            arguments: FieldTable::default(),
        };
        self.all.values().map(report).collect()
    }
}
