//! Queues in databases, and outboxes. `posthouse_databases` has their threads, and `posthouse_database` the SQL.
//!
//! A database is a replication group whose commit is an SQL transaction. It has its own
//! `Groups`, so that nothing else waits for it, and its own shard, which a standalone
//! broker runs too. Its queues are like replicated ones: they propose their records, apply them once
//! committed, and follow while this node does not own the database. They are in no checkpoint.

mod deletions;
pub mod file_node;
pub mod status;

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use posthouse_database::address::Address;
use posthouse_database::tables::Login;
use posthouse_model::support::sort::ColdSort;
use posthouse_model::sync::Mutex;

use crate::connection::waker::SessionWaker;
use crate::queue::handle::{QueueDefinition, QueueHandle};
use crate::replication::groups::Groups;
use crate::replication::ids::GroupId;
use deletions::Deletions;
pub use deletions::is_deletion;
use status::Status;

/// The database that needs no settings.
pub const DEFAULT: &str = "default";

/// Its file, in the data directory.
pub const DEFAULT_FILE: &str = "databases/default.sqlite";

/// Why a broker with encryption at rest does without it.
pub const NOT_ENCRYPTED: &str = "the database default cannot be encrypted, and this broker encrypts its data";

/// The group of [`DEFAULT`]. Those of the other databases are above it, and replication groups below.
const FIRST_GROUP: GroupId = GroupId::new(0x8000).unwrap();

/// Stands for the groups of all databases that this node has no settings for. Nobody leads it.
pub const NOWHERE: GroupId = GroupId::MAX;

/// The settings of one database.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DatabaseSettings {
    /// The name in `x-database`.
    pub name: String,
    /// Where it is; none for [`DEFAULT`].
    pub address: Option<Address>,
    /// A file with the password.
    pub password_file: Option<std::path::PathBuf>,
    /// The virtual host of its outbox and, except for [`DEFAULT`], of its queues; none for the broker's default.
    pub vhost: Option<String>,
    /// The user whose permissions apply to its outbox; none if that may publish anywhere in the virtual host.
    pub publish_as: Option<String>,
    /// The node of a cluster that has its SQLite file; none for the oldest.
    pub node: Option<String>,
    /// Whether an SQLite file is refused in a new place unless the broker has closed it.
    pub move_only_closed: bool,
}

/// Whether a group is that of a database.
#[inline]
pub fn is_database(group: GroupId) -> bool {
    group >= FIRST_GROUP
}

/// The group of a database. It is stored with queues, and the same on all nodes.
pub fn group_of(name: &str) -> GroupId {
    let hash =
        name.bytes().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    let others = u32::from(NOWHERE.get() - FIRST_GROUP.get() - 1);
    FIRST_GROUP.saturating_add(if name == DEFAULT { 0 } else { 1 + (hash % others) as u16 })
}

impl QueueDefinition {
    /// Whether a database has its messages.
    #[inline]
    pub fn is_in_database(&self) -> bool {
        self.group.is_some_and(is_database)
    }

    /// Its group, if that has replicas on nodes.
    #[inline]
    pub fn replication_group(&self) -> Option<GroupId> {
        self.group.filter(|group| !is_database(*group))
    }
}

/// The databases of a broker that has a data directory.
pub struct Databases {
    /// Every database, by name, whether it is used or not.
    pub all: Vec<Arc<Database>>,
    /// See [`NOWHERE`].
    nowhere: Groups,
    /// Set at the start of a standalone broker, which runs no shard before it needs one.
    pub alone: OnceLock<Opener>,
    /// Set when the broker has its first definitions.
    pub may_begin: AtomicBool,
}

/// One database, as sessions and its thread share it.
pub struct Database {
    /// Its name in `x-database`.
    pub name: String,
    /// The group of its queues.
    pub group: GroupId,
    /// How it is reached.
    pub login: Login,
    /// The virtual host of its outbox.
    pub vhost: String,
    /// See [`DatabaseSettings::publish_as`].
    pub publish_as: Option<String>,
    /// See [`DatabaseSettings::node`].
    pub node: Option<String>,
    /// See [`DatabaseSettings::move_only_closed`].
    pub move_only_closed: bool,
    /// Gathers the changes of its queues.
    pub groups: Groups,
    /// Wakes its thread.
    pub waker: Arc<SessionWaker>,
    /// False while [`DEFAULT`] has neither a file nor a queue.
    is_used: AtomicBool,
    /// Set when messages must be read from the database again.
    pub must_reload: AtomicBool,
    /// New queues that its thread has not seen.
    pub declared: Mutex<Vec<Arc<QueueHandle>>>,
    deletions: Deletions,
    /// When the broker, which is stopping, gives up on it.
    pub closes_at: OnceLock<Instant>,
    /// What operators see of it.
    pub status: Mutex<Status>,
}

impl Databases {
    /// Prepares these databases and [`DEFAULT`], without opening any.
    ///
    /// # Errors
    /// Two names have the same group.
    pub fn new(settings: &[DatabaseSettings], data_dir: &Path, default_vhost: &str) -> Result<Self, String> {
        let implied = DatabaseSettings { name: DEFAULT.to_owned(), ..DatabaseSettings::default() };
        let implied = settings.iter().all(|given| given.name != DEFAULT).then_some(&implied);
        let mut all: Vec<Arc<Database>> = Vec::new();
        for given in settings.iter().chain(implied) {
            let DatabaseSettings { name, address, password_file, vhost, publish_as, node, move_only_closed } =
                given.clone();
            let (group, waker, file) =
                (group_of(&name), Arc::<SessionWaker>::default(), data_dir.join(DEFAULT_FILE));
            if let Some(other) = all.iter().find(|other| other.group == group) {
                return Err(format!(
                    "database.{name}: rename it, because its number is that of {}",
                    other.name
                ));
            }
            if let Some(other) = all.iter().find(|other| Some(&other.login.address) == address.as_ref()) {
                return Err(format!("database.{name}: expected another url than that of {}", other.name));
            }
            all.push(Arc::new(Database {
                is_used: (address.is_some() || file.exists()).into(),
                login: Login { address: address.unwrap_or(Address::Sqlite(file)), password_file },
                vhost: vhost.unwrap_or_else(|| default_vhost.to_owned()),
                groups: Groups::of_database(group, waker.clone()),
                name,
                group,
                publish_as,
                node,
                move_only_closed,
                waker,
                must_reload: AtomicBool::new(false),
                declared: Mutex::default(),
                deletions: Deletions::default(),
                closes_at: OnceLock::new(),
                status: Mutex::default(),
            }));
        }
        all.cold_sort_by(|one, other| one.name.cmp(&other.name));
        let nowhere = Groups::of_database(NOWHERE, Arc::default());
        let (alone, may_begin) = Default::default();
        Ok(Self { all, nowhere, alone, may_begin })
    }

    /// The database of a group, if this node has its settings.
    pub fn get(&self, group: GroupId) -> Option<&Arc<Database>> {
        self.all.iter().find(|database| database.group == group)
    }

    /// Those that have settings, a file or a queue, by name.
    pub fn used(&self) -> impl Iterator<Item = &Arc<Database>> {
        self.all.iter().filter(|database| database.is_used())
    }

    /// Whether this node owns one that has a URL.
    pub fn owns_external(&self) -> bool {
        self.used().any(|database| database.name != DEFAULT && database.is_owned())
    }

    /// What gathers the changes of a database.
    pub(crate) fn groups_of(&self, group: GroupId) -> &Groups {
        self.get(group).map_or(&self.nowhere, |database| &database.groups)
    }

    /// Those of all databases, and of [`NOWHERE`].
    pub fn all_groups(&self) -> impl Iterator<Item = &Groups> {
        self.all.iter().map(|database| &database.groups).chain([&self.nowhere])
    }

    /// Has a new queue stored in its database, if it has one. Called before publishers can find it.
    pub fn note_declared(&self, queue: &Arc<QueueHandle>) {
        if let Some(database) = queue.definition.group.and_then(|group| self.get(group)) {
            database.declared.lock().push(queue.clone());
            database.is_used.store(true, Ordering::Release);
            database.waker.resume();
        }
    }

    /// Calls the `Opener` of a standalone broker. No virtual host may be locked.
    pub fn open_alone(&self) -> io::Result<()> {
        self.alone.get().map_or(Ok(()), |open| open(self))
    }
}

impl Database {
    /// Whether the database has settings, a file or a queue.
    pub fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Acquire)
    }

    /// Whether this node has read its queues, and commits their changes.
    pub fn is_owned(&self) -> bool {
        self.groups.leads(self.group)
    }

    /// Has its queues read again, because this node's copy of their messages is damaged.
    pub(crate) fn reload(&self) {
        self.must_reload.store(true, Ordering::Release);
        self.waker.resume();
    }

    /// Whether a virtual host may have queues here.
    pub fn serves(&self, vhost: &str) -> bool {
        self.name == DEFAULT || self.vhost == vhost
    }
}

/// Refuses encryption for a data directory that has the file of [`DEFAULT`], which would stay in the clear.
///
/// # Errors
/// It has.
pub fn check_encryptable(data_dir: &Path) -> Result<(), String> {
    let file = data_dir.join(DEFAULT_FILE);
    let cure = "move its messages to other queues, delete its queues, and remove the directory";
    match file.parent().filter(|_| file.exists()) {
        Some(dir) => Err(format!("the database {DEFAULT} cannot be encrypted: {cure} {}", dir.display())),
        None => Ok(()),
    }
}

/// Starts the shards and the threads of a standalone broker, unless they run.
pub(crate) type Opener = Box<dyn Fn(&Databases) -> io::Result<()> + Send + Sync>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_of_names_never_change() {
        assert_eq!([DEFAULT, "shop"].map(|name| group_of(name).get()), [0x8000, 0x81d4]);
    }
}
