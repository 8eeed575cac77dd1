//! The metadata store: virtual hosts, users, permissions, exchanges, queues, bindings, parameters.
//!
//! A generic ordered map of bytes to bytes per table; the meaning of the bytes (versioned JSON) is defined by the
//! caller. Changes are queued without blocking and ONE writer thread commits everything queued meanwhile in one durable
//! transaction (group commit), so ten thousand pipelined declarations cost a few syncs, not ten thousand:
//!
//! ```text
//!  apply(ops) -> MetaPos          writer thread                        waiters
//!  ------------------------> [queue] --take all--> one transaction --> committed = pos --> each woken once
//! ```
//!
//! On a full disk a commit waits for free space, and so does everything that waits for it: `retrying_file.rs`. Any
//! other failed commit is fatal: the handler given at opening is called once, nothing is retried, and the committed
//! position never moves again.
//!
//! In a cluster, all nodes decide on changes of definitions before any of them stores them: [`MetaStore::share`].
//!
//! On disk it is one redb file, `meta.redb`, with one redb table per [`MetaTable`]; the key `format` of the
//! `system` table holds the format version as decimal text: 1, or 2 when the nodes of a cluster share definitions,
//! and 3 in either case once it has the entry `sections` ([`allow_sections`]).
//! With encryption, the key `encryption-key` there names the key of all other entries (`sealed_entries.rs`).
//! The key `commits` there belongs to the second copy that a node of a cluster keeps (`spare.rs`).

mod committer;
mod dump;
mod redb_store;
mod repairing;
mod retrying_file;
mod sealed_entries;
pub(crate) mod spare;
mod verifying;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use committer::Writer;
pub use dump::{DumpedEntry, read_dump};
pub(crate) use dump::{entry_of, note_of};
use posthouse_model::sync::Mutex;
use redb_store::RedbStore;
pub(crate) use redb_store::exists;
pub use redb_store::{MetaCensus, inspect};
pub use verifying::Verified;
pub(crate) use verifying::{find_damage, has_spare};

use crate::keys::{Key, KeyId, Keyring};

/// The format version of a store whose definitions are its own.
pub const META_FORMAT: u32 = 1;

/// The format version of a store with definitions that the nodes of a cluster share. An older broker would change them
/// alone.
pub const SHARED_FORMAT: u32 = 2;

/// The format version of a store beside which records may have a [section](posthouse_model::message::section), and the
/// newest that this build reads. An older broker would misread those records.
pub const SECTIONS_FORMAT: u32 = 3;

/// The key of [`allow_sections`] in the table `system`.
pub const SECTIONS_KEY: &[u8] = b"sections";

/// The key of the format version in the table `system`.
const FORMAT_KEY: &[u8] = b"format";

/// Queued bytes from which [`MetaStore::congested`] is true.
const CONGESTED_BYTES: usize = 8 << 20;

/// The tables. Their contents are defined by the caller, except for the key `format` in `System`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum MetaTable {
    /// Virtual hosts.
    Vhosts,
    /// Users and their password hashes.
    Users,
    /// Permissions of users in virtual hosts.
    Permissions,
    /// Topic permissions.
    TopicPermissions,
    /// Durable exchanges.
    Exchanges,
    /// Durable queues.
    Queues,
    /// Bindings between durable ends.
    Bindings,
    /// Runtime parameters and policies of virtual hosts.
    Parameters,
    /// Parameters of the broker as a whole.
    GlobalParameters,
    /// State of the broker itself: the format version, counters, the node's identity.
    System,
    /// The log of changes on which the nodes of a cluster have agreed.
    SharedLog,
}

impl MetaTable {
    /// Every table.
    pub const ALL: [Self; 11] = [
        Self::Vhosts,
        Self::Users,
        Self::Permissions,
        Self::TopicPermissions,
        Self::Exchanges,
        Self::Queues,
        Self::Bindings,
        Self::Parameters,
        Self::GlobalParameters,
        Self::System,
        Self::SharedLog,
    ];

    /// Returns the table's name on disk. Never changes.
    pub fn name(self) -> &'static str {
        match self {
            Self::Vhosts => "vhosts",
            Self::Users => "users",
            Self::Permissions => "permissions",
            Self::TopicPermissions => "topic_permissions",
            Self::Exchanges => "exchanges",
            Self::Queues => "queues",
            Self::Bindings => "bindings",
            Self::Parameters => "parameters",
            Self::GlobalParameters => "global_parameters",
            Self::System => "system",
            Self::SharedLog => "shared_log",
        }
    }
}

/// One change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MetaOp {
    /// Sets a key's value, whether or not it existed.
    Put {
        /// The table.
        table: MetaTable,
        /// The key.
        key: Vec<u8>,
        /// The value.
        value: Vec<u8>,
    },
    /// Removes a key; nothing happens when it is not there.
    Delete {
        /// The table.
        table: MetaTable,
        /// The key.
        key: Vec<u8>,
    },
}

impl MetaOp {
    fn memory_bytes(&self) -> usize {
        let payload = match self {
            Self::Put { key, value, .. } => key.len() + value.len(),
            Self::Delete { key, .. } => key.len(),
        };
        payload + size_of::<Self>()
    }
}

/// A position in the order of changes: how many changes were queued up to and including it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct MetaPos(pub u64);

/// Is notified when a position is committed.
pub trait MetaWaiter: Send + Sync {
    /// Reports that everything up to `pos` is on disk. Called once per registration, from the writer thread (or from
    /// the registering one when the position had passed already): it must not block.
    fn committed(&self, pos: MetaPos);
}

/// Decides on changes together with other nodes. Positions are its own: each change has the next one.
pub trait Consensus: Send + Sync {
    /// Proposes changes, which are decided on together and in the order of calls. Never blocks.
    fn propose(&self, ops: Vec<MetaOp>) -> MetaPos;

    /// Returns the position up to which everything is decided.
    fn decided(&self) -> MetaPos;

    /// Calls `waiter` once as soon as `pos` is decided.
    fn notify_when_decided(&self, pos: MetaPos, waiter: Arc<dyn MetaWaiter>);

    /// Blocks until everything proposed before is decided.
    ///
    /// # Errors
    /// When it takes too long: then it is unknown whether it will be.
    fn wait(&self) -> Result<(), MetaError>;

    /// Returns whether so many changes are pending that callers should wait.
    fn is_congested(&self) -> bool;
}

/// Called once when a commit fails, with the explanation. It is expected to stop the process.
pub type MetaFatal = Arc<dyn Fn(&str) + Send + Sync>;

/// Why the metadata store cannot be opened, read or flushed.
#[derive(Debug, thiserror::Error)]
pub enum MetaError {
    /// The file was written by a newer version.
    #[error("metadata store {path} has format {got}, this version reads formats up to {expected}")]
    Newer {
        /// The file.
        path: String,
        /// The newest format this build reads.
        expected: u32,
        /// The file's format.
        got: u32,
    },
    /// The format key holds something else than a number.
    #[error("metadata store {path}: format key is damaged: expected a decimal number, got {got:?}")]
    BadFormat {
        /// The file.
        path: String,
        /// The value found.
        got: String,
    },
    /// Its entries are sealed with a key that is not there.
    #[error("metadata store {path} is encrypted with the key {key}, which is not among the given keys")]
    MissingKey {
        /// The file.
        path: String,
        /// The key's id.
        key: String,
    },
    /// The file does not have what was committed.
    #[error("metadata store {path}: the file is damaged: {text}")]
    Damaged {
        /// The file.
        path: String,
        /// How that shows.
        text: String,
    },
    /// The store's own error, such as failed input or output.
    #[error("metadata store {path}: {text}")]
    Store {
        /// The file.
        path: String,
        /// The error.
        text: String,
    },
    /// An earlier commit failed; nothing is committed any more.
    #[error("the metadata store has stopped after a failed commit: {0}")]
    Stopped(String),
    /// The nodes of the cluster have not decided on a change.
    #[error(
        "no majority of the cluster's nodes has answered within {0} seconds: it is unknown whether the change will be \
         made"
    )]
    Undecided(u64),
}

/// Keys and values of a table, in key order.
pub type MetaEntries = Vec<(Vec<u8>, Vec<u8>)>;

type Memory = Mutex<BTreeMap<(MetaTable, Vec<u8>), Vec<u8>>>;

enum Kind {
    Disk { store: Arc<RedbStore>, writer: Writer, fatal: MetaFatal },
    Memory { map: Memory, position: Mutex<u64> },
}

/// The store. Thread-safe; dropping it commits what is queued.
pub struct MetaStore {
    kind: Kind,
    shared: OnceLock<Arc<dyn Consensus>>,
}

impl MetaStore {
    /// Opens or creates the store in the file `path`. `fatal` is called once when a commit fails; on a full disk,
    /// commits wait instead.
    ///
    /// # Errors
    /// When the file cannot be opened, is damaged, or has a newer format.
    pub fn open(path: &Path, fatal: MetaFatal) -> Result<Self, MetaError> {
        Self::open_with_keys(path, None, fatal)
    }

    /// As [`Self::open`], for a store that may be encrypted. With keys, a new one is.
    ///
    /// # Errors
    /// As [`Self::open`], and when its key is missing.
    pub fn open_with_keys(path: &Path, keys: Option<&Keyring>, fatal: MetaFatal) -> Result<Self, MetaError> {
        Self::start(RedbStore::open(path, keys)?, path, fatal)
    }

    /// Returns the key of the file's entries.
    pub(crate) fn key(&self) -> Option<KeyId> {
        let Kind::Disk { store, .. } = &self.kind else { return None };
        store.key()
    }

    /// Replaces the file by one whose entries are sealed with this key, unless they are.
    pub(crate) fn seal_with(&self, key: Arc<Key>) -> Result<(), MetaError> {
        match &self.kind {
            Kind::Disk { store, fatal, .. } if store.key() != Some(key.id()) => {
                store.seal_again(key).inspect_err(|error| fatal(&error.to_string()))?
            }
            _ => Ok(()),
        }
    }

    fn start(store: RedbStore, path: &Path, fatal: MetaFatal) -> Result<Self, MetaError> {
        let store = Arc::new(store);
        let writer = Writer::start(Arc::clone(&store), Arc::clone(&fatal))
            .map_err(|e| MetaError::Store { path: path.display().to_string(), text: e.to_string() })?;
        Ok(Self { kind: Kind::Disk { store, writer, fatal }, shared: OnceLock::new() })
    }

    /// A store without a file: every change is committed at once and lost when the process ends.
    pub fn in_memory() -> Self {
        let kind = Kind::Memory { map: Memory::default(), position: Mutex::new(0) };
        Self { kind, shared: OnceLock::new() }
    }

    /// From now on, `consensus` gets the changes that are applied, and positions are those of its decisions. It makes
    /// them with [`Self::store`]. The first consensus stays.
    pub fn share(&self, consensus: Arc<dyn Consensus>) {
        self.store(vec![format_op(SHARED_FORMAT)]);
        // There is one for the life of a process.
        let _ = self.shared.set(consensus);
    }

    /// Queues changes, which become durable together and in the order of calls. Never blocks; a caller that can wait
    /// should check [`Self::congested`] first.
    pub fn apply(&self, ops: Vec<MetaOp>) -> MetaPos {
        match self.shared.get() {
            Some(consensus) => consensus.propose(ops),
            None => self.store(ops),
        }
    }

    /// As [`Self::apply`], without asking other nodes.
    pub fn store(&self, ops: Vec<MetaOp>) -> MetaPos {
        match &self.kind {
            Kind::Disk { writer, .. } => writer.apply(ops),
            Kind::Memory { map, position } => {
                let mut map = map.lock();
                let mut position = position.lock();
                *position += ops.len() as u64;
                for op in ops {
                    match op {
                        MetaOp::Put { table, key, value } => map.insert((table, key), value),
                        MetaOp::Delete { table, key } => map.remove(&(table, key)),
                    };
                }
                MetaPos(*position)
            }
        }
    }

    /// Returns whether more than 8 MiB of changes are queued: stop taking new ones until what was applied is committed.
    pub fn congested(&self) -> bool {
        let is_here = match &self.kind {
            Kind::Disk { writer, .. } => writer.queued_bytes() > CONGESTED_BYTES,
            Kind::Memory { .. } => false,
        };
        is_here || self.shared.get().is_some_and(|consensus| consensus.is_congested())
    }

    /// Returns whether the change [`allow_sections`] is committed in this node's store.
    pub fn allows_sections(&self) -> bool {
        match &self.kind {
            Kind::Disk { store, .. } => store.allows_sections(),
            Kind::Memory { map, .. } => map.lock().contains_key(&(MetaTable::System, SECTIONS_KEY.to_vec())),
        }
    }

    /// Returns whether a commit waits for free space on the disk. Everything applied waits with it.
    pub fn is_disk_full(&self) -> bool {
        match &self.kind {
            Kind::Disk { writer, .. } => writer.is_disk_full(),
            Kind::Memory { .. } => false,
        }
    }

    /// Returns the position up to which everything is on disk.
    pub fn committed(&self) -> MetaPos {
        self.shared.get().map_or_else(|| self.stored(), |consensus| consensus.decided())
    }

    /// Returns the position, as [`Self::store`] counts it, up to which everything is on this node's disk.
    pub fn stored(&self) -> MetaPos {
        match &self.kind {
            Kind::Disk { writer, .. } => writer.committed(),
            Kind::Memory { position, .. } => MetaPos(*position.lock()),
        }
    }

    /// Calls `waiter` once as soon as `pos` is committed; at once when it is already. Never, when the store
    /// stopped before.
    pub fn notify_when_committed(&self, pos: MetaPos, waiter: Arc<dyn MetaWaiter>) {
        match self.shared.get() {
            Some(consensus) => consensus.notify_when_decided(pos, waiter),
            None => self.notify_when_stored(pos, waiter),
        }
    }

    /// As [`Self::notify_when_committed`], for positions of [`Self::store`].
    pub fn notify_when_stored(&self, pos: MetaPos, waiter: Arc<dyn MetaWaiter>) {
        match &self.kind {
            Kind::Disk { writer, .. } => writer.notify_when_committed(pos, waiter),
            Kind::Memory { .. } => waiter.committed(self.stored()),
        }
    }

    /// Blocks until everything applied before is on disk.
    ///
    /// # Errors
    /// When a commit failed, or the nodes of a cluster do not decide.
    pub fn flush(&self) -> Result<(), MetaError> {
        self.shared.get().map_or_else(|| self.flush_stored(), |consensus| consensus.wait())
    }

    /// Blocks until everything that [`Self::store`] got before is on this node's disk.
    ///
    /// # Errors
    /// When a commit failed.
    pub fn flush_stored(&self) -> Result<(), MetaError> {
        match &self.kind {
            Kind::Disk { writer, .. } => writer.flush(),
            Kind::Memory { .. } => Ok(()),
        }
    }

    /// As [`Self::flush`], before the process ends: on a full disk it fails instead of waiting.
    ///
    /// # Errors
    /// When a commit failed, or the disk is full.
    pub fn close(&self) -> Result<(), MetaError> {
        match &self.kind {
            Kind::Disk { writer, .. } => writer.close(),
            Kind::Memory { .. } => Ok(()),
        }
    }

    /// All committed entries of a table in key order, without the store's own format key.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn scan(&self, table: MetaTable) -> Result<MetaEntries, MetaError> {
        match &self.kind {
            Kind::Disk { store, .. } => store.scan(table),
            Kind::Memory { map, .. } => {
                let map = map.lock();
                Ok(map
                    .range((table, Vec::new())..)
                    .take_while(|((t, _), _)| *t == table)
                    .map(entry)
                    .collect())
            }
        }
    }
}

/// Returns the change that gives a store [`SECTIONS_FORMAT`] for good. Unlike the format it is an ordinary entry, so it
/// reaches other nodes, backups and standbys, and has the same effect there.
pub fn allow_sections() -> MetaOp {
    MetaOp::Put { table: MetaTable::System, key: SECTIONS_KEY.to_vec(), value: br#"{"v":1}"#.to_vec() }
}

fn format_op(format: u32) -> MetaOp {
    MetaOp::Put { table: MetaTable::System, key: FORMAT_KEY.to_vec(), value: format.to_string().into_bytes() }
}

fn entry(((_, key), value): (&(MetaTable, Vec<u8>), &Vec<u8>)) -> (Vec<u8>, Vec<u8>) {
    (key.clone(), value.clone())
}

#[cfg(test)]
mod damage_tests;

#[cfg(test)]
mod full_disk_tests;

#[cfg(test)]
mod tests;
