//! Queues that are deleted, but may still be in their database.
//!
//! An owner declares the queues that it finds there and does not know: that is how a broker with an empty disk goes
//! on. So each node remembers a deletion, with the definitions and before it, until the database has had it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use posthouse_model::ids::QueueId;
use posthouse_model::sync::Mutex;
use posthouse_storage::meta::{MetaError, MetaOp, MetaTable};

use super::{Database, Databases};
use crate::definitions::records;
use crate::queue::handle::QueueHandle;
use crate::replication::ids::GroupId;
use crate::store::Store;

/// The first name of the keys in this node's table `system`. The others are the group and the queue's id.
const KIND: &str = "deleted_in_database";

/// How long a node remembers a deletion that the owner on another node knows too.
const KEPT_FOR_OTHERS: Duration = Duration::from_secs(3600);

/// The deleted queues of one database, each with the time since when this run knows it.
#[derive(Default)]
pub(super) struct Deletions(Mutex<BTreeMap<QueueId, Instant>>);

fn key(group: GroupId, id: QueueId) -> Vec<u8> {
    records::key(&[KIND, &group.to_string(), &id.to_string()])
}

fn read_key(key: &[u8]) -> Option<(GroupId, QueueId)> {
    let (kind, group, id): (&str, &str, &str) = serde_json::from_slice(key).ok()?;
    (kind == KIND).then_some((group.parse().ok()?, QueueId(id.parse().ok()?)))
}

/// Whether an entry of the table `system` is one of these.
pub fn is_deletion(key: &[u8]) -> bool {
    read_key(key).is_some()
}

impl Databases {
    /// Reads the deletions of earlier runs.
    pub fn restore_deletions(&self, store: &Store) -> Result<(), MetaError> {
        for (group, id) in store.meta().scan(MetaTable::System)?.iter().filter_map(|(key, _)| read_key(key)) {
            self.get(group).inspect(|database| _ = database.deletions.0.lock().insert(id, Instant::now()));
        }
        Ok(())
    }

    /// Has a deleted queue removed from its database, if it has one.
    pub fn note_deleted(&self, store: &Store, queue: &QueueHandle) {
        let Some(group) = queue.definition.group.filter(|_| queue.definition.is_in_database()) else {
            return;
        };
        store.persist(vec![MetaOp::Put {
            table: MetaTable::System,
            key: key(group, queue.id),
            value: Vec::new(),
        }]);
        if let Some(database) = self.get(group) {
            database.deletions.0.lock().insert(queue.id, Instant::now());
            database.waker.resume();
        }
    }
}

impl Database {
    /// The queues that may have to be removed, in ascending order.
    pub fn deleted(&self) -> Vec<QueueId> {
        self.deletions.0.lock().keys().copied().collect()
    }

    /// Whether a queue may have to be removed.
    pub fn has_deleted(&self, id: QueueId) -> bool {
        self.deletions.0.lock().contains_key(&id)
    }

    /// Forgets deletions that the database has had.
    pub fn forget_deleted(&self, store: &Store, ids: &[QueueId]) {
        let mut all = self.deletions.0.lock();
        ids.iter().for_each(|id| _ = all.remove(id));
        drop(all);
        store.persist(
            ids.iter()
                .map(|id| MetaOp::Delete { table: MetaTable::System, key: key(self.group, *id) })
                .collect(),
        );
    }

    /// Forgets old deletions, while another node owns the database.
    pub fn forget_old_deletions(&self, store: &Store) {
        let all = self.deletions.0.lock();
        let old: Vec<_> =
            all.iter().filter(|(_, at)| at.elapsed() > KEPT_FOR_OTHERS).map(|(id, _)| *id).collect();
        drop(all);
        self.forget_deleted(store, &old);
    }
}
