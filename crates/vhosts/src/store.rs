//! A broker's store of definitions and messages, with the position of its changes and the ids of its queues.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use posthouse_auth::users::AuthChange;
use posthouse_model::ids::QueueId;
use posthouse_model::name::Name;
use posthouse_model::sync::Mutex;
use posthouse_storage::disk::Disk;
use posthouse_storage::disk::real::RealDisk;
use posthouse_storage::engine::Storage;
use posthouse_storage::meta::{MetaOp, MetaPos, MetaStore, MetaTable};
use posthouse_storage::reserve::Reserve;

use crate::definitions::records;
use crate::random::Random;
use crate::replication::nodes::NodeNumber;

/// Queue ids are reserved in the metadata store in steps of this size.
const QUEUE_ID_STEP: u64 = 1024;

/// The key of [`Store::identity`] in the table `system`.
const IDENTITY: &[u8] = b"identity";

/// Returns the definition that gives a store its [identity](Store::identity).
pub fn put_identity(identity: u64) -> MetaOp {
    MetaOp::Put { table: MetaTable::System, key: IDENTITY.to_vec(), value: identity.to_string().into_bytes() }
}

/// The store of messages and definitions.
pub struct Store {
    meta: Arc<MetaStore>,
    storage: Option<Box<Storage>>,
    /// See [`Self::applied`].
    applied: AtomicU64,
    /// The highest position that [`Self::is_committed`] has seen committed.
    seen_committed: AtomicU64,
    queue_ids: Mutex<QueueIds>,
    /// See [`Self::identity`].
    identity: OnceLock<u64>,
}

/// Ids are assigned only below `reserved`, which is stored.
#[derive(Debug, Default)]
struct QueueIds {
    next: u64,
    reserved: u64,
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store").field("applied", &self.applied).finish_non_exhaustive()
    }
}

impl Store {
    /// Creates a store in a data directory, or without one in memory only.
    pub fn new(storage: Option<Storage>) -> Self {
        let meta = storage.as_ref().map_or_else(|| Arc::new(MetaStore::in_memory()), |it| it.meta.clone());
        let (applied, seen_committed, queue_ids, identity) = Default::default();
        Self { meta, storage: storage.map(Box::new), applied, seen_committed, queue_ids, identity }
    }

    /// Returns a random number that identifies this store over restarts. The first call creates it, and it is persisted
    /// once [`Self::applied`] has passed.
    pub fn identity(&self) -> u64 {
        *self.identity.get_or_init(|| {
            let identity = Random::seeded().next_number();
            // A stored identity that cannot be read now is not replaced.
            let Ok(system) = self.meta.scan(MetaTable::System) else { return identity };
            let stored = system.iter().find(|(key, _)| key == IDENTITY);
            stored.and_then(|(_, value)| str::from_utf8(value).ok()?.parse().ok()).unwrap_or_else(|| {
                self.persist(vec![put_identity(identity)]);
                identity
            })
        })
    }

    /// Definitions.
    pub fn meta(&self) -> &MetaStore {
        &self.meta
    }

    /// The metadata store as a shared handle.
    pub fn shared_meta(&self) -> Arc<MetaStore> {
        self.meta.clone()
    }

    /// The data directory; none when everything is in memory only.
    pub fn storage(&self) -> Option<&Storage> {
        self.storage.as_deref()
    }

    /// Bytes that may still be written to the disk; none when nothing is stored there, or it is unknown.
    pub fn free_space(&self) -> Option<u64> {
        RealDisk.free_space(self.storage()?.path()).ok()
    }

    /// The space that is set aside for a full disk; none without a data directory.
    pub fn reserve(&self) -> Option<&Reserve> {
        Some(self.storage()?.messages.reserve())
    }

    /// Queues changes of definitions to be stored.
    pub fn persist(&self, ops: Vec<MetaOp>) {
        if !ops.is_empty() {
            let MetaPos(position) = self.meta.apply(ops);
            self.applied.fetch_max(position, Ordering::AcqRel);
        }
    }

    /// Queues changes of users and permissions to be stored.
    pub fn persist_auth(&self, changes: &[AuthChange]) {
        self.persist(changes.iter().map(auth_op).collect());
    }

    /// The position after all changes of definitions made so far.
    pub fn applied(&self) -> u64 {
        self.applied.load(Ordering::Acquire)
    }

    /// Whether the changes of definitions are committed up to a position. Takes no lock once it has found them so.
    pub fn is_committed(&self, position: u64) -> bool {
        if position <= self.seen_committed.load(Ordering::Acquire) {
            return true;
        }
        let MetaPos(committed) = self.meta.committed();
        self.seen_committed.fetch_max(committed, Ordering::AcqRel);
        position <= committed
    }

    /// Returns the next queue id.
    pub fn next_queue_id(&self) -> QueueId {
        let mut ids = self.queue_ids.lock();
        if ids.next == ids.reserved {
            ids.reserved += QUEUE_ID_STEP;
            // Under the lock, so that it is stored before any queue that has one of these ids.
            self.persist(vec![records::put_next_queue_id(ids.reserved)]);
        }
        ids.next += 1;
        QueueId(ids.next - 1)
    }

    /// Sets the id of the next queue, at the start.
    pub fn start_queue_ids_at(&self, first: u64) {
        *self.queue_ids.lock() = QueueIds { next: first, reserved: first };
    }

    /// Makes the ids of new queues identify a node of a cluster, unless they do.
    pub fn use_queue_ids_of(&self, node: NodeNumber) {
        let mut ids = self.queue_ids.lock();
        if NodeNumber::of(QueueId(ids.next)) != node {
            *ids = QueueIds { next: node.first_id(), reserved: node.first_id() };
        }
    }
}

/// The record that stores a change of users or permissions.
pub fn auth_op(change: &AuthChange) -> MetaOp {
    let pair = |user: &Name, vhost: &Name| records::key(&[user, vhost]);
    match change {
        AuthChange::PutUser(user) => {
            MetaOp::Put { table: MetaTable::Users, key: records::key(&[&user.name]), value: user.encode() }
        }
        AuthChange::DeleteUser(name) => {
            MetaOp::Delete { table: MetaTable::Users, key: records::key(&[name]) }
        }
        AuthChange::PutPermissions(record) => MetaOp::Put {
            table: MetaTable::Permissions,
            key: pair(&record.user, &record.vhost),
            value: record.encode(),
        },
        AuthChange::DeletePermissions { user, vhost } => {
            MetaOp::Delete { table: MetaTable::Permissions, key: pair(user, vhost) }
        }
        AuthChange::PutTopicPermissions(record) => MetaOp::Put {
            table: MetaTable::TopicPermissions,
            key: records::key(&[&record.user, &record.vhost, &record.exchange]),
            value: record.encode(),
        },
        AuthChange::DeleteTopicPermissions { user, vhost, exchange } => {
            MetaOp::Delete { table: MetaTable::TopicPermissions, key: records::key(&[user, vhost, exchange]) }
        }
    }
}
