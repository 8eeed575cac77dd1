//! One running broker: the state that all its sessions share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use hashbrown::HashMap;
use posthouse_auth::authorities::Authorities;
use posthouse_model::ids::{Lsn, QueueId};
use posthouse_model::name::Name;
use posthouse_model::sync::{Mutex, MutexGuard, RwLock};
use posthouse_storage::disk::Disk;
use posthouse_storage::disk::real::RealDisk;
use posthouse_storage::engine::{MessageStore, Storage};
use posthouse_storage::meta::{MetaOp, MetaPos, MetaStore, MetaWaiter};
use posthouse_storage::segment::SegmentStore;
use posthouse_storage::wal::Wal;
use serde_json::Value;

use crate::broker::alarms::Alarms;
use crate::broker::retained_topics::RetainedTopics;
use crate::cluster::nodes::{Forwarding, Membership, Nodes};
use crate::cluster::of_cluster::OfCluster;
use crate::cluster::remote::Shards;
use crate::cluster::replicated::groups::Groups;
use crate::cluster::shared::Definitions;
use crate::definitions::records;
use crate::monitoring::events::Events;
use crate::monitoring::spans::SpanSink;
use crate::monitoring::statistics::Statistics;
use crate::publish::quotas::account::Account;
use crate::queue::dead_letter_requests::DeadLetterRequests;
use crate::queue::handle::MemoryUse;
use crate::queue::paging::pager::Pager;
use crate::queue::services::Services;
use crate::session::connections::{ConnectionInfo, Connections};
use crate::session::consuming::deadlines::Deadlines;
use crate::session::logins::Logins;
use crate::session::positions::Positions;
use crate::session::waker::SessionWaker;
use crate::transfer::schedule::ScheduleWaker;
use crate::vhost::VirtualHost;
use crate::vhost::unknown_arguments::UnknownArguments;
use crate::workers::Workers;

pub mod alarms;
mod cluster_nodes;
pub mod declare;
mod global_parameters;
pub mod retained_topics;
mod schedules;
mod stored_users;
mod virtual_hosts;
mod watching;

/// Queue ids are reserved in the metadata store in steps of this size.
const QUEUE_ID_STEP: u64 = 1024;

/// Operators' settings.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Largest message body in bytes.
    pub max_message_bytes: u64,
    /// Memory of all messages above which queues are paged out almost entirely.
    pub memory_budget_bytes: usize,
    /// Memory of messages above which publishers are blocked.
    pub memory_watermark_bytes: usize,
    /// Free disk space below which publishers are blocked.
    pub disk_free_limit_bytes: u64,
    /// Consumers per channel.
    pub max_consumers_per_channel: u32,
    /// Connections at a time.
    pub max_connections: u32,
    /// This node's name in RabbitMQ's formats, such as `rabbit@host`.
    pub node_name: String,
}

/// The store of messages and definitions.
pub enum Store {
    /// In memory only.
    Memory(Arc<MetaStore>),
    /// In a data directory.
    Log(Box<Storage>),
}

impl Store {
    /// Definitions.
    pub fn meta(&self) -> &MetaStore {
        match self {
            Self::Memory(meta) => meta,
            Self::Log(storage) => &storage.meta,
        }
    }

    /// The metadata store as a shared handle.
    pub fn shared_meta(&self) -> Arc<MetaStore> {
        match self {
            Self::Memory(meta) => meta.clone(),
            Self::Log(storage) => storage.meta.clone(),
        }
    }

    /// Messages; none when everything is in memory only.
    #[inline]
    fn messages(&self) -> Option<&MessageStore> {
        match self {
            Self::Memory(_) => None,
            Self::Log(storage) => Some(&storage.messages),
        }
    }

    /// Bytes that may still be written to the disk; none when nothing is stored there, or it is unknown.
    pub fn free_space(&self) -> Option<u64> {
        match self {
            Self::Memory(_) => None,
            Self::Log(storage) => RealDisk.free_space(storage.path()).ok(),
        }
    }
}

/// One running broker.
pub struct Broker {
    settings: Settings,
    store: Store,
    services: Services,
    workers: Workers,
    schedule_waker: Arc<ScheduleWaker>,
    authorities: Arc<Authorities>,
    vhosts: RwLock<HashMap<Name, Arc<VirtualHost>, foldhash::quality::RandomState>>,
    connections: Connections,
    logins: Logins,
    statistics: Statistics,
    alarms: Alarms,
    deadlines: Deadlines,
    meta_applied: AtomicU64,
    consumer_ids: AtomicU64,
    queue_ids: Mutex<QueueIds>,
    parameters: Mutex<BTreeMap<String, Value>>,
    events: Arc<Events>,
    pub(crate) unknown_arguments: UnknownArguments,
    /// Held by an operator's change.
    changing: Mutex<()>,
    /// Accounts of users who had a quota while they were connected.
    accounts: Mutex<HashMap<Name, Arc<Account>, foldhash::quality::RandomState>>,
    /// Whether this start created the first user.
    has_new_user: AtomicBool,
    /// MQTT sessions that expired before their clients reconnected.
    expired_sessions: AtomicU64,
    /// Absent unless MQTT is enabled.
    retained: OnceLock<Weak<dyn RetainedTopics>>,
    /// The sink for spans of traced messages; absent unless span export is enabled.
    spans: OnceLock<SpanSink>,
    /// Ends the process; absent until the broker has started.
    on_fatal: OnceLock<fn(&str)>,
    /// The nodes of the cluster; absent in a broker that is in none.
    nodes: RwLock<Option<Nodes>>,
    /// Queues whose deletion was interrupted, until the cluster's nodes agree on it.
    pub(crate) interrupted_deletions: Mutex<BTreeSet<Vec<u8>>>,
    /// Moves messages to the queues of other nodes, in a cluster.
    pub(crate) forwarding: OfCluster<Forwarding>,
    /// Queues grouped by their leader, in a cluster.
    pub(crate) shards: OfCluster<Shards>,
    /// The definitions that all nodes have, in a cluster.
    pub(crate) shared: OfCluster<Weak<Definitions>>,
    /// Handles cluster membership changes.
    membership: OfCluster<Arc<dyn Membership>>,
}

impl std::fmt::Debug for Broker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Broker").field("settings", &self.settings).finish_non_exhaustive()
    }
}

/// Ids are assigned only below `reserved`, which is stored.
#[derive(Debug)]
pub(crate) struct QueueIds {
    pub(crate) next: u64,
    pub(crate) reserved: u64,
}

impl Broker {
    /// Creates a broker without virtual hosts; [`crate::lifecycle::start::start`] makes a complete one.
    pub(crate) fn new(
        settings: Settings,
        (store, groups): (Store, Option<Groups>),
        pager: Option<Pager>,
        dead_letters: DeadLetterRequests,
        authorities: Arc<Authorities>,
        first_queue_id: u64,
        event_vhost: Option<Name>,
    ) -> Self {
        let budget_bytes = settings.memory_budget_bytes;
        Self {
            services: Services::new(store.messages(), groups, pager, dead_letters, budget_bytes),
            settings,
            store,
            workers: Workers::default(),
            schedule_waker: Arc::default(),
            authorities,
            vhosts: RwLock::default(),
            connections: Connections::default(),
            logins: Logins::default(),
            statistics: Statistics::default(),
            alarms: Alarms::default(),
            deadlines: Deadlines::default(),
            meta_applied: AtomicU64::new(0),
            consumer_ids: AtomicU64::new(0),
            queue_ids: Mutex::new(QueueIds { next: first_queue_id, reserved: first_queue_id }),
            parameters: Mutex::default(),
            events: Arc::new(Events::new(event_vhost)),
            unknown_arguments: UnknownArguments::default(),
            changing: Mutex::default(),
            accounts: Mutex::default(),
            has_new_user: AtomicBool::new(false),
            expired_sessions: AtomicU64::new(0),
            retained: OnceLock::new(),
            spans: OnceLock::new(),
            on_fatal: OnceLock::new(),
            nodes: RwLock::default(),
            interrupted_deletions: Mutex::default(),
            forwarding: OfCluster::new(),
            shards: OfCluster::new(),
            membership: OfCluster::new(),
            shared: OfCluster::new(),
        }
    }

    /// Sets how the process ends when the disk has failed.
    pub(crate) fn set_on_fatal(&self, on_fatal: fn(&str)) {
        // Only the first call has an effect.
        let _ = self.on_fatal.set(on_fatal);
    }

    /// Ends the process because the disk has failed: durability can no longer be guaranteed.
    pub(crate) fn fatal(&self, problem: &str) {
        if let Some(on_fatal) = self.on_fatal.get() {
            on_fatal(problem);
        }
    }

    /// Enables spans for the traced messages of clients that connect from now on. Only the first call has an effect.
    pub fn send_spans_to(&self, sink: SpanSink) {
        let _ = self.spans.set(sink);
    }

    /// The sink for spans of traced messages, if span export is enabled.
    pub(crate) fn spans(&self) -> Option<&SpanSink> {
        self.spans.get()
    }

    /// Whether this start created the default user, because there was none.
    pub fn has_new_user(&self) -> bool {
        self.has_new_user.load(Ordering::Relaxed)
    }

    /// Records that this start created the default user.
    pub(crate) fn note_new_user(&self) {
        self.has_new_user.store(true, Ordering::Relaxed);
    }

    /// How many MQTT sessions have expired since the start.
    pub fn expired_sessions(&self) -> u64 {
        self.expired_sessions.load(Ordering::Relaxed)
    }

    pub(crate) fn note_expired_session(&self) {
        self.expired_sessions.fetch_add(1, Ordering::Relaxed);
    }

    /// Exposes the retained messages of MQTT topics to operators. Only the first call has an effect.
    pub fn show_retained(&self, topics: Weak<dyn RetainedTopics>) {
        let _ = self.retained.set(topics);
    }

    /// Retained messages of MQTT topics; none unless MQTT is enabled.
    pub fn retained(&self) -> Option<Arc<dyn RetainedTopics>> {
        self.retained.get()?.upgrade()
    }

    /// Operators' settings.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Publishes events.
    pub fn events(&self) -> &Arc<Events> {
        &self.events
    }

    /// Counts and rates of queues and connections.
    pub fn statistics(&self) -> &Statistics {
        &self.statistics
    }

    /// Users and their permissions.
    pub fn authorities(&self) -> &Arc<Authorities> {
        &self.authorities
    }

    /// Open connections.
    pub fn connections(&self) -> &Connections {
        &self.connections
    }

    /// Counts of logins.
    pub fn logins(&self) -> &Logins {
        &self.logins
    }

    /// Deadlines for acknowledging deliveries.
    pub fn deadlines(&self) -> &Deadlines {
        &self.deadlines
    }

    /// Services that all queues share.
    #[inline]
    pub fn services(&self) -> &Services {
        &self.services
    }

    /// Bytes of memory that messages take.
    pub fn memory(&self) -> &Arc<MemoryUse> {
        self.services.memory()
    }

    /// The log; none when everything is in memory only.
    #[inline]
    pub fn wal(&self) -> Option<&Arc<Wal>> {
        self.services.wal()
    }

    /// The segments; none when everything is in memory only.
    #[inline]
    pub fn segments(&self) -> Option<&Arc<SegmentStore>> {
        self.services.segments()
    }

    /// The store of messages and definitions.
    pub fn store(&self) -> &Store {
        &self.store
    }

    pub(crate) fn workers(&self) -> &Workers {
        &self.workers
    }

    /// Wakes the thread that moves due scheduled messages.
    pub(crate) fn schedule_waker(&self) -> &Arc<ScheduleWaker> {
        &self.schedule_waker
    }

    /// Returns an id for a new consumer.
    pub fn next_consumer_id(&self) -> u64 {
        self.consumer_ids.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Takes the lock that serializes operators' changes.
    pub(crate) fn lock_changes(&self) -> MutexGuard<'_, ()> {
        self.changing.lock()
    }

    /// The account that a user's publishing is charged to.
    pub(crate) fn user_account(&self, user: &str) -> Arc<Account> {
        let mut accounts = self.accounts.lock();
        accounts.entry(Name::truncated(user)).or_default().clone()
    }

    /// Removes the account of a deleted user.
    pub(crate) fn forget_account(&self, user: &str) {
        self.accounts.lock().remove(user);
    }

    /// Queues changes of definitions to be stored.
    pub(crate) fn persist(&self, ops: Vec<MetaOp>) {
        if !ops.is_empty() {
            let MetaPos(position) = self.store.meta().apply(ops);
            self.meta_applied.fetch_max(position, Ordering::AcqRel);
        }
    }

    /// The position after all changes of definitions made so far.
    pub fn meta_applied(&self) -> u64 {
        self.meta_applied.load(Ordering::Acquire)
    }

    /// The position after everything in the log so far.
    pub fn appended(&self) -> Lsn {
        self.wal().map_or(0, |wal| wal.appended())
    }

    /// The positions passed so far, except for messages in flight to other leaders: [`Client::passed`] has those too.
    ///
    /// [`Client::passed`]: crate::session::client::Client::passed
    pub fn passed(&self) -> Positions {
        Positions {
            lsn: self.wal().map_or(Lsn::MAX, |wal| wal.durable()),
            written: self.wal().map_or(Lsn::MAX, |wal| wal.written()),
            meta: self.store.meta().committed().0,
            proposed: self.services.groups().map_or(Lsn::MAX, Groups::applied_up_to),
            handed: 0,
        }
    }

    /// Notifies the session, once, when one of these positions has been passed: the log's, if it is still pending.
    pub fn notify_when_passed(&self, needs: Positions, waker: &Arc<SessionWaker>) {
        let passed = self.passed();
        if let Some(groups) = self.services.groups().filter(|_| needs.proposed > passed.proposed) {
            return groups.notify_when_applied(needs.proposed, waker);
        }
        match self.wal() {
            Some(wal) if needs.lsn > passed.lsn => wal.notify_when_durable(needs.lsn, waker.clone()),
            Some(wal) if needs.written > passed.written => {
                wal.notify_when_written(needs.written, waker.clone());
            }
            _ => self.store.meta().notify_when_committed(MetaPos(needs.meta), waker.clone()),
        }
    }

    /// Removes a closed connection.
    pub fn connection_closed(&self, info: &ConnectionInfo) {
        self.connections.remove(info.id);
    }

    /// Returns the next queue id.
    pub(crate) fn next_queue_id(&self) -> QueueId {
        let mut ids = self.queue_ids.lock();
        if ids.next == ids.reserved {
            ids.reserved += QUEUE_ID_STEP;
            // Under the lock, so that it is stored before any queue that has one of these ids.
            self.persist(vec![records::put_next_queue_id(ids.reserved)]);
        }
        ids.next += 1;
        QueueId(ids.next - 1)
    }
}

impl MetaWaiter for SessionWaker {
    fn committed(&self, _pos: MetaPos) {
        self.position_passed();
    }
}
