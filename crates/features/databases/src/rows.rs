//! The queues that have rows in a database: it maps their ids to their names, and keeps `posthouse_queues` in step with
//! declarations and deletions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use posthouse_database::changes::{Changes, Declaration, QueueName};
use posthouse_database::error::{Error, Kind, Result};
use posthouse_model::ids::{Lsn, QueueId};
use posthouse_model::queue_record::QueueRecord;
use posthouse_node::broker::Broker;
use posthouse_vhosts::clock::now_ms;
use posthouse_vhosts::database::Database;
use posthouse_vhosts::database::status::Subject;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::replication::lanes;

/// A queue's notes are rewritten when it has got so many more than twice what it needs. Only the queue knows which of
/// them are outdated.
const SPARE_NOTES: usize = 1000;

/// The queues of a database, as of the next commit.
#[derive(Default)]
pub(super) struct Rows {
    by_id: BTreeMap<QueueId, Row>,
    /// The names of all queues in the database, including the left ones.
    names: BTreeSet<QueueName>,
    /// Queues in the database that this broker cannot have, and why. Their rows stay as they are.
    left: BTreeMap<QueueName, Left>,
    /// Queues with too many notes.
    cluttered: BTreeSet<QueueId>,
}

struct Row {
    name: QueueName,
    /// How many more notes it may get.
    spare_notes: usize,
}

/// Why a queue in the database is not served.
pub(super) enum Left {
    /// Until its virtual host exists, and no other queue has its name.
    Obstructed(&'static str),
    /// This broker refuses its declaration.
    Refused(String),
}

/// What the tables call a queue.
pub(super) fn name_of(queue: &QueueHandle) -> QueueName {
    QueueName { vhost: queue.definition.vhost.clone(), queue: queue.definition.name.clone() }
}

/// The row of a queue in `posthouse_queues`.
pub(super) fn declaration_of(queue: &QueueHandle) -> Declaration {
    let mut arguments = Vec::new();
    queue.lock().setup.arguments.encode(&mut arguments);
    Declaration { name: name_of(queue), id: queue.id, auto_delete: queue.definition.auto_delete, arguments }
}

/// Why a queue of a database cannot be declared now, if there is a reason that may pass.
pub(super) fn obstacle(broker: &Broker, database: &Database, name: &QueueName) -> Option<&'static str> {
    let Ok(vhost) = broker.vhost(&name.vhost) else { return Some("its virtual host does not exist") };
    let other = vhost.find_queue(&name.queue).filter(|queue| queue.definition.group != Some(database.group));
    other.map(|_| "a queue outside the database has its name")
}

impl Rows {
    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Adds a queue that is served.
    pub(super) fn add(&mut self, queue: &QueueHandle, notes: usize) {
        self.names.insert(name_of(queue));
        self.by_id
            .insert(queue.id, Row { name: name_of(queue), spare_notes: SPARE_NOTES.saturating_sub(notes) });
    }

    /// Adds a queue that is not.
    pub(super) fn leave(&mut self, name: QueueName, why: Left) {
        self.names.insert(name.clone());
        self.left.insert(name, why);
    }

    /// Reports the queues that are not served.
    ///
    /// # Errors
    /// One of them can be served now.
    pub(super) fn review(&self, broker: &Broker, database: &Database) -> Result<()> {
        let is_free = |(name, why): &(&QueueName, &Left)| {
            matches!(why, Left::Obstructed(_)) && obstacle(broker, database, name).is_none()
        };
        if let Some((name, _)) = self.left.iter().find(is_free) {
            return Err(must_read(name));
        }
        let warning = self.left.first_key_value().map(|(QueueName { vhost, queue }, why)| {
            let why = match why {
                Left::Obstructed(why) => why,
                Left::Refused(why) => why.as_str(),
            };
            let more = self.left.len() - 1;
            let more = if more > 0 { format!(" (and {more} more)") } else { String::new() };
            format!("queue '{queue}' in vhost '{vhost}' is in the database, but not served: {why}{more}")
        });
        database.warn(Subject::Queues, warning);
        Ok(())
    }

    /// Replaces the notes of queues that have too many by what they need. Returns whether there are any: then the
    /// transaction must have all entries so far, whose messages the notes tell of.
    pub(super) fn compact_notes(&mut self, broker: &Broker, changes: &mut Changes<'_>) -> bool {
        for id in std::mem::take(&mut self.cluttered) {
            let Some((row, queue)) = self.by_id.get_mut(&id).zip(broker.vhosts().queue_by_id(id)) else {
                continue;
            };
            // Under the staging lock no message is admitted but not recorded.
            let staging = broker.services().recorder();
            let notes =
                queue.lock().machine.queue().map(|queue| queue.notes(Lsn::MAX, now_ms())).unwrap_or_default();
            drop(staging);
            row.spare_notes = SPARE_NOTES + notes.len();
            let notes = notes
                .into_iter()
                .map(|note| QueueRecord::Note { key: note.key.into(), value: note.value.into() });
            changes.cleared.push(row.name.clone());
            changes.records.insert(row.name.clone(), notes.collect());
        }
        !changes.cleared.is_empty()
    }

    /// Adds the deletions and declarations so far, and these records. Returns the ids of the deleted queues.
    ///
    /// # Errors
    /// The database has messages under the name of a new queue, which must be read first.
    pub(super) fn add_changes<'a>(
        &mut self,
        broker: &Broker,
        database: &Database,
        records: Vec<(QueueId, Vec<QueueRecord<'a>>)>,
        changes: &mut Changes<'a>,
    ) -> Result<Vec<QueueId>> {
        let mut declared: Vec<Arc<QueueHandle>> = std::mem::take(&mut *database.declared.lock());
        // No message of a queue that exists may be skipped, however that queue came to be.
        let unknown =
            records.iter().filter(|(id, _)| !self.by_id.contains_key(id) && lanes::group_of(*id).is_none());
        declared.extend(unknown.filter_map(|(id, _)| broker.vhosts().queue_by_id(*id)));
        // After the declarations, so that the deletions are among them that have freed their names.
        let deleted = database.deleted();
        // One that was remembered before a crash may not have happened.
        let is_gone =
            |id: &&QueueId| broker.vhosts().queue_by_id(**id).is_none_or(|queue| queue.lock().deleted);
        for Row { name, .. } in deleted.iter().filter(is_gone).filter_map(|id| self.by_id.remove(id)) {
            self.names.remove(&name);
            changes.records.remove(&name);
            changes.deleted.push(name);
        }
        for queue in declared.iter().filter(|queue| queue.definition.group == Some(database.group)) {
            if self.by_id.contains_key(&queue.id) || queue.lock().deleted {
                continue;
            }
            if self.names.contains(&name_of(queue)) {
                return Err(must_read(&name_of(queue)));
            }
            self.add(queue, 0);
            changes.declared.push(declaration_of(queue));
        }
        records.into_iter().for_each(|(id, records)| self.add_records(id, records, changes));
        Ok(deleted)
    }

    fn add_records<'a>(&mut self, id: QueueId, records: Vec<QueueRecord<'a>>, changes: &mut Changes<'a>) {
        let name = match self.by_id.get_mut(&id) {
            Some(Row { name, spare_notes }) => {
                let notes =
                    records.iter().filter(|record| matches!(record, QueueRecord::Note { .. })).count();
                if notes > *spare_notes {
                    self.cluttered.insert(id);
                }
                *spare_notes = spare_notes.saturating_sub(notes);
                name.clone()
            }
            None if lanes::group_of(id).is_some() => QueueName::of_owner(),
            // The queue is deleted.
            None => return,
        };
        changes.records.entry(name).or_default().extend(records);
    }
}

fn must_read(QueueName { vhost, queue }: &QueueName) -> Error {
    Error::new(
        Kind::Diverged,
        format!("it is read again, for the messages of queue '{queue}' in vhost '{vhost}'"),
    )
}
