//! A new owner reads the queues of a database. It declares those that it does not know, and pages their messages out
//! to `spill/` as they come.

use std::collections::BTreeMap;
use std::sync::Arc;

use posthouse_cluster::lanes::Mark;
use posthouse_database::changes::{Changes, Declaration, QueueName};
use posthouse_database::error::{Error, Result};
use posthouse_database::reading::{StoredMessage, StoredNote};
use posthouse_database::tables::{Claim, Tables};
use posthouse_model::args::DATABASE;
use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_model::ids::{QueueId, Seq, backlog_of, first_of_backlog};
use posthouse_model::message::chunk::ChunkBuilder;
use posthouse_model::message::chunk::shares::UserNumber;
use posthouse_model::message::record::stamp;
use posthouse_model::queue_record::attempts::{AttemptRange, Attempts};
use posthouse_model::queue_record::delays::DelayRange;
use posthouse_model::queue_record::{Payload, QueueRecord};
use posthouse_node::broker::Broker;
use posthouse_node::broker::declare::QueueDeclaration;
use posthouse_queue::durable::{DurableQueue, Source};
use posthouse_storage::segment::{BlockIn, Class, Location, SegmentStore};
use posthouse_vhosts::database::Database;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::paging;
use posthouse_vhosts::queue::paging::pager::Pager;
use posthouse_vhosts::queue::segments::SegmentsOfQueue;
use posthouse_vhosts::replication::ids::GroupId;
use tracing::error;

use super::rows::{Left, Rows, declaration_of, name_of, obstacle};

/// Messages that are read stay in memory up to so many bytes.
const MEMORY_BYTES: usize = 8 << 20;

/// Fills the queues of a database that was just claimed, which follow. Returns them, and how many messages they have.
pub(super) fn load(
    broker: &Broker,
    database: &Database,
    tables: &mut Tables,
    claim: Claim,
    forgets_marks: bool,
) -> Result<(Rows, u64)> {
    let segments = broker.segments().ok_or_else(|| Error::unavailable("the broker has no data directory"))?;
    let (mut rows, mut changes) = (Rows::default(), Changes::default());
    let stored = adopt_queues(broker, database, tables, &mut rows, &mut changes)?;
    let mut filling =
        Filling { segments, queues: BTreeMap::new(), memory_bytes: 0, record: ChunkBuilder::default() };
    let mut has_new_ids = false;
    for queue in broker.queues_of(database.group.get()) {
        let (id, inherited_below) = stored.get(&name_of(&queue)).copied().unzip();
        has_new_ids |= id.is_some_and(|id| id != queue.id);
        changes.declared.extend((id != Some(queue.id)).then(|| declaration_of(&queue)));
        let inherited_below = inherited_below.unwrap_or(0);
        filling
            .queues
            .insert(name_of(&queue), Filled { queue, inherited_below, notes: 0, backlogs: BTreeMap::new() });
    }
    let mut own_notes = Vec::new();
    for StoredNote { name, key, value } in tables.notes()? {
        if name == QueueName::of_owner() {
            own_notes.push((key, value));
        } else if let Some(filled) =
            filling.queues.get_mut(&name).filter(|_| !changes.deleted.contains(&name))
        {
            filled.notes += 1;
            filled
                .backlogs
                .entry(0)
                .or_default()
                .apply(QueueRecord::Note { key: key.into(), value: value.into() });
        }
    }
    // The other notes of the owner are the bounds, which name queues by their ids.
    let is_outdated = |(key, value): &mut (Vec<u8>, Vec<u8>)| match Mark::of_note(key, value) {
        Ok(_) => forgets_marks,
        Err(_) => has_new_ids,
    };
    for (key, _) in own_notes.extract_if(.., is_outdated) {
        let deletion = QueueRecord::Note { key: key.into(), value: Vec::new().into() };
        changes.records.entry(QueueName::of_owner()).or_default().push(deletion);
    }
    tables.commit(&changes, &mut |_| false)?;
    let mut messages = 0;
    let malformed = tables.messages(&mut |name, message| {
        if database.closes_at.get().is_some() {
            return Err(Error::unavailable("the broker stops"));
        }
        filling.add(name, message).map(|is_added| messages += u64::from(is_added))
    })?;
    if malformed > 0 {
        error!(
            database = database.name,
            malformed, "malformed rows of posthouse_messages moved to posthouse_rejected"
        );
    }
    let lanes = database.groups.lanes();
    lanes.restore(database.group, own_notes.iter().map(|(key, value)| (&key[..], &value[..])));
    broker.services().bounds(database.group.get()).inspect(|bounds| bounds.end_term(claim.former_epoch));
    filling.install(broker, claim.next_seq, &mut rows);
    rows.review(broker, database)?;
    Ok((rows, messages))
}

/// Declares the queues of the database that this broker lacks, unless it has deleted them. Returns for the names of
/// the others their stored ids, and the number below which another broker has stored their messages.
fn adopt_queues(
    broker: &Broker,
    database: &Database,
    tables: &mut Tables,
    rows: &mut Rows,
    changes: &mut Changes<'_>,
) -> Result<BTreeMap<QueueName, (QueueId, Seq)>> {
    let (mut stored, defined_at) = (BTreeMap::new(), broker.store().applied());
    for queue in tables.queues()? {
        let Declaration { name, id, .. } = queue.declaration.clone();
        if database.has_deleted(id) && broker.vhosts().queue_by_id(id).is_none() {
            changes.deleted.push(name);
            continue;
        }
        match obstacle(broker, database, &name) {
            Some(why) => rows.leave(name, Left::Obstructed(why)),
            None => match adopt(broker, database, queue.declaration) {
                Ok(()) => _ = stored.insert(name, (id, queue.inherited_below)),
                Err(why) => rows.leave(name, Left::Refused(why)),
            },
        }
    }
    if broker.store().applied() > defined_at {
        broker.store().meta().flush().map_err(Error::unavailable)?;
    }
    Ok(stored)
}

/// Declares a queue unless it exists.
fn adopt(broker: &Broker, database: &Database, stored: Declaration) -> std::result::Result<(), String> {
    let (mut arguments, _) = FieldTable::decode(&stored.arguments).map_err(|problem| problem.to_string())?;
    // The database may have had another name.
    arguments.0.retain(|(name, _)| name != DATABASE);
    arguments.0.push((DATABASE.to_owned(), FieldValue::string(&database.name)));
    let (name, auto_delete) = (stored.name.queue.to_string(), stored.auto_delete);
    let declaration = QueueDeclaration { name, durable: true, exclusive: false, auto_delete, arguments };
    let declared =
        broker.vhost(&stored.name.vhost).and_then(|vhost| broker.import_queue(&vhost, &declaration));
    declared.map_err(|problem| problem.to_string())
}

/// Drops this node's copy of the messages of a database's queues, which follow.
pub(super) fn empty_queues(broker: &Broker, group: GroupId) {
    if let Some(segments) = broker.segments() {
        let _paused = broker.services().pager().map(Pager::pause);
        broker.queues_of(group.get()).for_each(|queue| replace(&queue, Vec::new(), segments));
    }
}

/// Replaces the messages of a queue that follows. The pager must be paused.
fn replace(queue: &QueueHandle, backlogs: Vec<DurableQueue<Location>>, segments: &SegmentStore) {
    let mut state = queue.lock();
    if state.deleted {
        return backlogs.iter().for_each(|backlog| release(backlog, segments));
    }
    state.machine.replace(backlogs, &mut SegmentsOfQueue::new(queue, Some(segments)));
    paging::release(&mut state, segments);
}

fn release(backlog: &DurableQueue<Location>, segments: &SegmentStore) {
    for chunk in backlog.chunks() {
        if let Source::Block(location) = &chunk.source {
            segments.release(location);
        }
    }
}

/// The queues that are being read. Dropping it frees what they have in `spill/`.
struct Filling<'a> {
    segments: &'a SegmentStore,
    queues: BTreeMap<QueueName, Filled>,
    /// Bytes that were added since all were paged out.
    memory_bytes: usize,
    /// A reused buffer.
    record: ChunkBuilder,
}

struct Filled {
    queue: Arc<QueueHandle>,
    inherited_below: Seq,
    notes: usize,
    backlogs: BTreeMap<u8, DurableQueue<Location>>,
}

impl Filling<'_> {
    /// Adds the next message, unless its queue is not served.
    fn add(&mut self, name: &QueueName, message: StoredMessage<'_>) -> Result<bool> {
        let Some(filled) = self.queues.get_mut(name) else { return Ok(false) };
        let StoredMessage { seq, flags, received_ms, publisher, route, header, body, attempts, due_ms } =
            message;
        let is_inherited = seq - first_of_backlog(backlog_of(seq)) < filled.inherited_below;
        self.record.clear();
        let stamp = stamp(received_ms, if is_inherited { UserNumber::NONE } else { publisher });
        self.record.push(flags, stamp, &route, header, body);
        let (backlog, first, last) = (filled.backlogs.entry(backlog_of(seq)).or_default(), seq, seq);
        backlog.apply(QueueRecord::Enqueued {
            first,
            count: 1,
            messages: Payload::Copy(self.record.bytes()),
        });
        if attempts != Attempts::default() {
            backlog.apply(QueueRecord::Attempts(vec![AttemptRange { first, last, attempts }].into()));
        }
        if due_ms > 0 {
            backlog.apply(QueueRecord::Delays(vec![DelayRange { first, last, due_ms }].into()));
        }
        self.memory_bytes += self.record.bytes().len();
        if self.memory_bytes > MEMORY_BYTES {
            self.page_out()?;
        }
        Ok(true)
    }

    fn page_out(&mut self) -> Result<()> {
        self.memory_bytes = 0;
        for Filled { queue, backlogs, .. } in self.queues.values_mut() {
            for backlog in backlogs.values_mut().filter(|backlog| backlog.memory_bytes() > 0) {
                backlog.close();
                let in_memory = backlog.chunks().rev().map_while(|chunk| match &chunk.source {
                    Source::Memory(records) => Some((chunk.first_seq, records.clone())),
                    Source::Block(_) => None,
                });
                let block =
                    |(first_seq, chunk)| BlockIn { queue: queue.id, first_seq, chunk, summary: Vec::new() };
                let mut blocks: Vec<_> = in_memory.map(block).collect();
                blocks.reverse();
                let written = self.segments.write(Class::Transient, &blocks);
                let mut places = written
                    .map_err(|problem| Error::unavailable(format!("cannot page out: {problem}")))?
                    .into_iter();
                backlog.page_out(|| places.next().map(Source::Block));
            }
        }
        Ok(())
    }

    /// Gives the queues their messages. New ones get numbers above `next_seq`: consumers on other nodes may still
    /// settle messages that are gone.
    fn install(mut self, broker: &Broker, next_seq: Seq, rows: &mut Rows) {
        let _paused = broker.services().pager().map(Pager::pause);
        for Filled { queue, notes, mut backlogs, .. } in std::mem::take(&mut self.queues).into_values() {
            let max_priority = queue.lock().setup.settings().max_priority;
            (0..=max_priority)
                .filter(|_| next_seq > 0)
                .for_each(|backlog| _ = backlogs.entry(backlog).or_default());
            for (&number, backlog) in backlogs.iter_mut().filter(|_| next_seq > 0) {
                let unused = backlog.next_seq().max(first_of_backlog(number) + next_seq);
                backlog.apply(QueueRecord::Removed(vec![(unused, unused)].into()));
            }
            rows.add(&queue, notes);
            replace(&queue, backlogs.into_values().collect(), self.segments);
        }
    }
}

impl Drop for Filling<'_> {
    fn drop(&mut self) {
        let backlogs = self.queues.values().flat_map(|filled| filled.backlogs.values());
        backlogs.for_each(|backlog| release(backlog, self.segments));
    }
}
