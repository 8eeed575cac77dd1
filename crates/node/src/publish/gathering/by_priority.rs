//! Batches for queues with priorities: split once, before any lock, however many queues get them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use posthouse_model::message::chunk::{Chunk, ChunkBuilder, Records};
use posthouse_model::message::props::HeaderView;
use posthouse_model::queue_settings::QueueSettings;
use posthouse_model::queue_settings::durability::Durability;
use posthouse_model::queue_settings::priorities::Priorities;
use posthouse_storage::wal::{Payload, Stage};
use posthouse_vhosts::connection::waker::ConsumerWaker;
use posthouse_vhosts::queue::handle::{Machine, QueueHandle};
use posthouse_vhosts::queue::services::Services;
use posthouse_vhosts::queue::sharing::is_own_chunk;
use posthouse_vhosts::replication::ids::GroupId;
use posthouse_vhosts::replication::recorder::Places;

use crate::publish::gathering::enqueue::{Arrival, enqueue, finish};

/// A batch split by priority, for queues with the same highest priority.
#[derive(Debug)]
pub(crate) struct ByPriority {
    priorities: Priorities,
    /// By priority.
    builders: Vec<ChunkBuilder>,
    /// The parts of the current batch, each with at least one message.
    parts: Vec<Part>,
    /// The backlog of a large batch whose messages all have it. Its chunk becomes the only part.
    whole: Option<u8>,
}

#[derive(Debug)]
struct Part {
    backlog: u8,
    count: u32,
    /// The records of a large part as a chunk; those of a small one are in its builder.
    shared: Option<Arc<Chunk>>,
    /// The queues that log it.
    logged: Places,
}

impl ByPriority {
    /// Creates a splitter for each distinct highest priority of the queues. Returns also whether any queue has no
    /// priorities.
    pub(crate) fn of_queues<'a>(queues: impl Iterator<Item = &'a Arc<QueueHandle>>) -> (Vec<Self>, bool) {
        let mut different: BTreeSet<Priorities> =
            queues.map(|queue| queue.lock().machine.settings().priorities()).collect();
        let any_plain = different.first().is_some_and(|priorities| priorities.has_one());
        different.retain(|priorities| !priorities.has_one());
        (different.into_iter().map(Self::new).collect(), any_plain)
    }

    fn new(priorities: Priorities) -> Self {
        Self { priorities, builders: Vec::new(), parts: Vec::new(), whole: None }
    }

    /// Whether the parts match a queue's priorities.
    pub(crate) fn fit(&self, queue: &Machine) -> bool {
        self.priorities == queue.settings().priorities()
    }

    /// Splits a batch that goes to this many queues, unless it is [whole](Self::is_whole).
    pub(crate) fn split(&mut self, services: &Services, records: &[u8], queues: usize) {
        if is_own_chunk(services, records.len(), queues) {
            let mut backlogs =
                Records::new(records).map(|record| self.priorities.backlog_of(priority(record.header())));
            self.whole = backlogs.next().filter(|first| backlogs.all(|backlog| backlog == *first));
            if self.is_whole() {
                return;
            }
        }
        let mut rest = records;
        for record in Records::new(records) {
            let (bytes, after) = rest.split_at(record.len());
            let backlog = usize::from(self.priorities.backlog_of(priority(record.header())));
            if self.builders.len() <= backlog {
                self.builders.resize_with(backlog + 1, ChunkBuilder::default);
            }
            let builder = &mut self.builders[backlog];
            builder.copy_record_as(bytes, builder.end_delta());
            rest = after;
        }
        for (backlog, builder) in self.builders.iter_mut().enumerate().rev() {
            let (backlog, count) = (backlog as u8, builder.count());
            if count > 0 {
                let is_large = is_own_chunk(services, builder.bytes().len(), queues);
                let shared = is_large.then(|| finish(builder, queues));
                self.parts.push(Part { backlog, count, shared, logged: Places::default() });
            }
        }
    }

    /// Whether the batch needs no copy, but must be [shared](Self::share).
    pub(super) fn is_whole(&self) -> bool {
        self.whole.is_some()
    }

    /// Takes the chunk of a batch that is whole.
    pub(super) fn share(&mut self, chunk: &Arc<Chunk>) {
        if let Some(backlog) = self.whole.take() {
            let (count, shared) = (chunk.count(), Some(chunk.clone()));
            self.parts.push(Part { backlog, count, shared, logged: Places::default() });
        }
    }

    /// Appends the parts to a queue, and records their places for the log if it gets them.
    pub(super) fn push(
        &mut self,
        queue: &QueueHandle,
        machine: &mut Machine,
        arrival: Arrival,
        wakes: &mut Vec<ConsumerWaker>,
    ) {
        for part in &mut self.parts {
            let (backlog, count) = (part.backlog, part.count);
            let Arrival { persistence, lsn, .. } = arrival;
            let first = match &part.shared {
                Some(chunk) => machine.push_shared(backlog, chunk.clone(), persistence, lsn, wakes),
                None => {
                    let records = self.builders[usize::from(backlog)].bytes();
                    machine.push_copied(backlog, records, count, persistence, lsn, wakes)
                }
            };
            if arrival.is_logged() {
                part.logged.add(queue, first);
            }
        }
    }

    /// Whether the log is about to get some of this batch.
    pub(crate) fn is_logged(&self) -> bool {
        self.parts.iter().any(|part| !part.logged.is_empty())
    }

    /// Logs the parts for the queues of one replication group, or of none.
    pub(crate) fn log(&self, stage: &mut Stage<'_>, group: Option<GroupId>, durability: Durability) {
        for part in &self.parts {
            let payload = match &part.shared {
                Some(chunk) => Payload::Shared(chunk.clone()),
                None => Payload::Copy(self.builders[usize::from(part.backlog)].bytes()),
            };
            enqueue(stage, durability, part.logged.of(group), part.count, payload);
        }
    }

    /// Prepares for the next batch.
    pub(crate) fn finish(&mut self) {
        for part in self.parts.drain(..).filter(|part| part.shared.is_none()) {
            self.builders[usize::from(part.backlog)].clear();
        }
    }

    /// Returns the buffer memory that it retains.
    pub(crate) fn spare_bytes(&self) -> usize {
        self.builders.iter().map(ChunkBuilder::spare_bytes).sum()
    }

    /// Frees the retained buffers.
    pub(crate) fn free_buffers(&mut self) {
        self.builders = Vec::new();
    }
}

/// Splits messages by priority for one queue.
pub(crate) fn split(records: ChunkBuilder, settings: &QueueSettings) -> BTreeMap<u8, ChunkBuilder> {
    let mut parts = BTreeMap::new();
    let priorities = settings.priorities();
    if priorities.has_one() {
        parts.insert(0, records);
        return parts;
    }
    let mut rest = records.bytes();
    for record in Records::new(records.bytes()) {
        let (bytes, after) = rest.split_at(record.len());
        let backlog = priorities.backlog_of(priority(record.header()));
        parts.entry(backlog).or_insert_with(ChunkBuilder::default).append_records(bytes);
        rest = after;
    }
    parts
}

/// The priority in a content header, if any.
#[inline]
pub fn priority(header: &[u8]) -> Option<u8> {
    HeaderView::parse(header).ok().and_then(|header| header.priority())
}
