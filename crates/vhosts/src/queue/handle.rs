//! One queue as sessions share it: its definition, and its state behind a lock.
//!
//! Lock order: the log's staging lock first, then one queue's lock. No thread holds two queues' locks.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use posthouse_model::ids::QueueId;
use posthouse_model::name::Name;
use posthouse_model::queue_kind::QueueKind;
use posthouse_model::queue_settings::QueueSettings;
use posthouse_model::queue_settings::durability::Durability;
use posthouse_model::queue_settings::presets::Preset;
use posthouse_model::support::rare::{Rare, Unchanged};
use posthouse_model::sync::{Mutex, MutexGuard};
use posthouse_queue::chunks::times::NEVER_MS;
use posthouse_storage::segment::Location;
use posthouse_storage::wal::lock_order::QueueLocked;

use crate::connection::waker::{ConsumerWaker, SessionWaker};
use crate::memory::{Cached, MemoryUse};
use crate::monitoring::tail::Tails;
use crate::queue::capacity::{self, Waiter};
use crate::queue::drain::Drain;
use crate::queue::passage::Passage;
use crate::queue::role::QueueRole;
use crate::queue::seized::Seized;
use crate::queue::setup::QueueSetup;
use crate::replication::braking::Brake;
use crate::replication::ids::GroupId;
use crate::replication::of_cluster::OfCluster;
use crate::vhost::policies::AppliedPolicy;

/// The queue machine with the types of this node.
pub type Machine = posthouse_queue::machine::Machine<Location, ConsumerWaker>;

/// The properties of a queue that never change; the others are in its [`QueueSetup`].
#[derive(Clone, Debug)]
pub struct QueueDefinition {
    /// Virtual host.
    pub vhost: Name,
    /// Name.
    pub name: Name,
    /// Survives a restart.
    pub durable: bool,
    /// Deleted with its last consumer.
    pub auto_delete: bool,
    /// The connection that an exclusive queue belongs to.
    pub owner: Option<u64>,
    /// The replication group that its changes go through; none for the log.
    pub group: Option<GroupId>,
}

/// The name of the hidden queue in which a cluster replicates scheduled messages of a virtual host.
pub const SHARED_SCHEDULE: &str = "amq.posthouse.schedule.cluster";

impl QueueDefinition {
    /// Whether the queue holds the scheduled messages of all nodes.
    #[inline]
    pub fn is_shared_schedule(&self) -> bool {
        cfg!(feature = "cluster") && self.group.is_some() && *self.name == *SHARED_SCHEDULE
    }
}

/// A live queue.
#[derive(Debug)]
pub struct QueueHandle {
    /// Its id.
    pub id: QueueId,
    /// Its fixed properties.
    pub definition: QueueDefinition,
    /// Whether it is a stream, here or on the node that it is a proxy for.
    pub is_stream: bool,
    /// Whether it stands for another node's queue, and only buffers messages while that node is down.
    pub is_proxy: bool,
    /// Whether it is a stream whose messages are on this node.
    pub has_stream_here: bool,
    /// Whether it recognizes duplicates by their publishers' numbers: a stream, or a queue declared so.
    pub is_numbered: bool,
    /// What its name says of it.
    pub role: QueueRole,
    /// Whether it has a deduplication window.
    pub has_window: bool,
    /// The place of its [type](Self::kind) in [`QueueKind::ALL`].
    kind: AtomicU8,
    /// See [`Self::persists_all`].
    persists_all: AtomicBool,
    /// Whether it is being copied to or from another replication group.
    pub is_moving: AtomicBool,
    /// Throttles its publishers while its copy cannot catch up.
    pub brake: Brake,
    /// See [`Self::is_dormant`].
    pub dormant: AtomicBool,
    /// Where it has moved. It then counts as deleted, but sessions keep their handles.
    pub passage: OfCluster<Box<Passage>>,
    /// See [`Self::defined_at`].
    defined_at: AtomicU64,
    /// When its timer is due, in milliseconds since the Unix epoch. Written only by `queue/timers.rs`.
    pub(super) timer_ms: AtomicU64,
    state: Mutex<QueueState>,
    memory: Arc<MemoryUse>,
}

/// A queue's state, which its lock guards.
#[derive(Debug)]
pub struct QueueState {
    /// Messages and consumers.
    pub machine: Machine,
    /// Its type and arguments.
    pub setup: QueueSetup,
    /// The queue was deleted; publishers and consumers that still have its handle must check this.
    pub deleted: bool,
    /// Messages are being paged out.
    pub paging_out: bool,
    /// Messages are being paged in.
    pub paging_in: bool,
    /// It is being converted to another type.
    pub converting: bool,
    /// See [`Self::has_intake`].
    pub intake: Intake,
    /// Its dead letters are being moved.
    pub dead_lettering: bool,
    /// Whether a retry is scheduled for unroutable dead letters.
    pub dead_lettering_apart: bool,
    /// Whether the statistics have it. If not, its deletion must report its counts.
    pub is_sampled: bool,
    /// Publishers that are throttled because of this queue.
    pub waiting: Rare<Vec<Arc<SessionWaker>>>,
    /// Sessions whose `basic.get` waits for a message to be paged in.
    pub getting: Rare<Vec<Arc<SessionWaker>>>,
    /// Messages that wait for capacity in this queue.
    pub(crate) capacity_waiters: Rare<Vec<Waiter>>,
    /// Deliveries that commits have taken from their holders.
    pub seized: Seized,
    /// How fast consumers drain it.
    pub drain: Rare<Drain>,
    /// Counted since the start.
    pub counters: Rare<QueueCounters>,
    /// The policies that apply.
    pub policy: Option<Arc<AppliedPolicy>>,
    /// Live tails of the queue.
    pub tails: Tails,
    /// When the queue was last used, by [`crate::clock::uptime_ms`]; set only if the queue expires. Negative for
    /// an MQTT session that has been absent since before the start.
    pub used_at_ms: i64,
    memory_counted: usize,
}

/// How a queue treats publishers. That changes only when another queue replaces it (`cluster/converting`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Intake {
    /// It takes their messages.
    Open,
    /// It takes their messages but delivers none, because it is to be replaced once its deliveries are settled.
    Settling,
    /// It was replaced, and takes their messages until it is empty.
    Draining,
    /// It takes the messages that were read, and makes their publishers wait.
    Throttled,
    /// Their messages go to its successor.
    Closed,
}

/// Messages counted since the broker started.
#[derive(Clone, Copy, Debug, Default)]
pub struct QueueCounters {
    /// Messages that arrived.
    pub published: u64,
    /// Messages delivered, including redeliveries.
    pub delivered: u64,
    /// Messages redelivered.
    pub redelivered: u64,
    /// Of the delivered messages, those that a consumer need not acknowledge.
    pub delivered_without_ack: u64,
    /// Of the delivered messages, those that a client fetched one by one, to be acknowledged.
    pub got: u64,
    /// Of the delivered messages, those that a client fetched one by one without acknowledgement.
    pub got_without_ack: u64,
    /// Fetches that found the queue empty.
    pub got_nothing: u64,
    /// Messages acknowledged.
    pub acknowledged: u64,
    /// Arrivals and removals that were copied from a leader on another node.
    pub followed: u64,
    /// Dead letters that were dropped.
    pub dead_letters_dropped: DroppedLetters,
}

/// Dead letters that were dropped, by reason.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DroppedLetters {
    /// The dead-letter exchange does not exist.
    pub no_exchange: u64,
    /// The exchange had no queue for them.
    pub unroutable: u64,
    /// They would have returned, without being rejected, to a queue from which they were dead-lettered before.
    pub cycle: u64,
    /// Their targets were full, and their queue holds no more dead letters.
    pub full: u64,
}

impl Unchanged for QueueCounters {
    const UNCHANGED: &'static Self = &Self {
        published: 0,
        delivered: 0,
        redelivered: 0,
        delivered_without_ack: 0,
        got: 0,
        got_without_ack: 0,
        got_nothing: 0,
        acknowledged: 0,
        followed: 0,
        dead_letters_dropped: DroppedLetters { no_exchange: 0, unroutable: 0, cycle: 0, full: 0 },
    };
}

impl DroppedLetters {
    /// Their number for all reasons.
    pub fn total(self) -> u64 {
        self.no_exchange + self.unroutable + self.cycle + self.full
    }
}

impl std::ops::AddAssign for DroppedLetters {
    fn add_assign(&mut self, other: Self) {
        self.no_exchange += other.no_exchange;
        self.unroutable += other.unroutable;
        self.cycle += other.cycle;
        self.full += other.full;
    }
}

/// A locked queue. Releasing it updates the memory count and notifies messages that wait for capacity.
#[derive(Debug)]
pub struct QueueGuard<'a> {
    state: MutexGuard<'a, QueueState>,
    _locked: QueueLocked,
    memory: &'a MemoryUse,
    /// Whether the queue was being paged out when it was locked, and so when its memory was last counted.
    was_paging_out: bool,
    /// What a stream had in memory then.
    cached: Cached,
    index_counted: usize,
}

impl QueueState {
    /// Whether a replicated queue has replaced it.
    #[inline]
    pub fn is_replaced(&self) -> bool {
        cfg!(feature = "cluster") && !matches!(self.intake, Intake::Open | Intake::Settling)
    }

    /// Whether consumers get no messages for now.
    #[inline]
    pub(crate) fn withholds_deliveries(&self) -> bool {
        self.setup.paused || self.has_intake(Intake::Settling)
    }

    /// Whether it is in a cluster, and treats publishers in this way.
    #[inline]
    pub fn has_intake(&self, intake: Intake) -> bool {
        cfg!(feature = "cluster") && self.intake == intake
    }

    /// Returns the bytes of its index that are counted. That is right only while nothing has changed since the count.
    #[inline]
    fn index_counted(&self) -> usize {
        self.memory_counted.saturating_sub(self.machine.memory_bytes())
    }

    #[inline]
    fn count_memory(&mut self, memory: &MemoryUse, bytes: usize, was_paging_out: bool) {
        let before = std::mem::replace(&mut self.memory_counted, bytes);
        memory.change(before, bytes);
        if was_paging_out || self.paging_out {
            memory.change_paging(
                if was_paging_out { before } else { 0 },
                if self.paging_out { bytes } else { 0 },
            );
        }
    }

    /// State of a queue that nothing has happened to since the start.
    fn new(machine: Machine, setup: QueueSetup) -> Self {
        Self {
            machine,
            setup,
            deleted: false,
            paging_out: false,
            paging_in: false,
            converting: false,
            intake: Intake::Open,
            dead_lettering: false,
            dead_lettering_apart: false,
            is_sampled: false,
            waiting: Rare::default(),
            getting: Rare::default(),
            capacity_waiters: Rare::default(),
            seized: Seized::default(),
            drain: Rare::default(),
            counters: Rare::default(),
            policy: None,
            tails: Tails::default(),
            used_at_ms: 0,
            memory_counted: 0,
        }
    }
}

impl QueueHandle {
    /// Creates a queue, empty or with recovered messages.
    pub fn new(
        id: QueueId,
        definition: QueueDefinition,
        setup: QueueSetup,
        mut machine: Machine,
        memory: Arc<MemoryUse>,
    ) -> Self {
        if definition.group.is_some() && !machine.is_following() {
            machine.replicate();
        }
        let has_stream_here = matches!(machine, Machine::Stream(_));
        memory.streams().change(Cached::default(), Cached::of(&machine));
        let declared = setup.settings();
        let persists_all = setup.kind() != QueueKind::Classic || definition.group.is_some();
        let handle = Self {
            id,
            role: QueueRole::of(&definition.name),
            definition,
            is_stream: has_stream_here,
            is_proxy: false,
            has_stream_here,
            has_window: declared.window_limits().is_some(),
            is_numbered: has_stream_here || declared.publisher_deduplication,
            kind: AtomicU8::new(setup.kind() as u8),
            persists_all: persists_all.into(),
            is_moving: false.into(),
            brake: Brake::default(),
            dormant: false.into(),
            passage: OfCluster::new(),
            defined_at: AtomicU64::new(0),
            timer_ms: AtomicU64::new(NEVER_MS),
            state: Mutex::new(QueueState::new(machine, setup)),
            memory,
        };
        // Counts its memory.
        drop(handle.lock());
        handle
    }

    /// Durability of persistent messages that arrive now; `state` is this queue's.
    pub fn durability(&self, state: &QueueState) -> Durability {
        match state.machine.settings().durability {
            _ if !self.definition.durable => Durability::Memory,
            // Groups always sync.
            _ if self.definition.group.is_some() => Durability::Sync,
            // Streams always persist.
            Durability::Memory if self.has_stream_here => Durability::Sync,
            durability => durability,
        }
    }

    /// Whether it persists transient messages too.
    #[inline]
    pub fn persists_all(&self) -> bool {
        self.persists_all.load(Ordering::Relaxed)
    }

    /// Whether messages that arrive now belong in the log, persistent ones or others; `state` is this queue's.
    #[inline]
    pub fn logs(&self, state: &QueueState, persistent: bool) -> bool {
        (persistent || self.persists_all()) && self.durability(state) != Durability::Memory
    }

    /// Sets whether it persists transient messages too. A replicated queue always does.
    pub fn set_persists_all(&self, persists_all: bool) {
        self.persists_all.store(persists_all || self.definition.group.is_some(), Ordering::Relaxed);
    }

    /// The id that it was declared with. For a stream this survives a restore, so stored data may refer to it.
    pub fn first_id(&self) -> QueueId {
        self.lock().setup.first_id.get().unwrap_or(self.id)
    }

    /// The id that it had before it moved, or else its own.
    pub fn lasting_id(&self) -> QueueId {
        self.lock().setup.lasting_id(self.id)
    }

    /// The queue that it has become by its moves, or else itself.
    #[inline]
    pub fn present(&self) -> &Self {
        let mut queue = self;
        while let Some(passage) = queue.passage.get() {
            queue = &passage.successor;
        }
        queue
    }

    /// Like [`Self::present`], for a caller that needs the shared handle.
    pub fn present_handle(self: &Arc<Self>) -> &Arc<Self> {
        let mut queue = self;
        while let Some(passage) = queue.passage.get() {
            queue = &passage.successor;
        }
        queue
    }

    /// Whether it is deleted, and has not just moved.
    #[inline]
    pub fn is_gone(&self) -> bool {
        let queue = self.present();
        let is_deleted = queue.lock().deleted;
        is_deleted && queue.passage.get().is_none()
    }

    /// Whether it is the copy of a moving queue. It has no name yet, and follows even on its group's leader.
    #[inline]
    pub fn is_dormant(&self) -> bool {
        cfg!(feature = "cluster") && self.dormant.load(Ordering::Acquire)
    }

    /// The metadata store position that persists the queue's definition: its messages are not safe before that.
    #[inline]
    pub fn defined_at(&self) -> u64 {
        self.defined_at.load(Ordering::Acquire)
    }

    /// Sets [`Self::defined_at`], before publishers find the queue.
    pub fn set_defined_at(&self, position: u64) {
        self.defined_at.store(position, Ordering::Release);
    }

    /// Whether its messages expire and become due here. Those of a proxy do so in their queue, which dead-letters them.
    #[inline]
    pub(crate) fn keeps_time(&self) -> bool {
        !self.role.has_marks() && !self.is_proxy
    }

    /// Whether it holds the scheduled messages of all nodes.
    #[inline]
    pub fn is_shared_schedule(&self) -> bool {
        self.definition.is_shared_schedule()
    }

    /// The queue's type. Takes no lock.
    #[inline]
    pub fn kind(&self) -> QueueKind {
        QueueKind::ALL[usize::from(self.kind.load(Ordering::Relaxed))]
    }

    /// Replaces its type and arguments; `state` is this queue's.
    pub fn set_setup(&self, state: &mut QueueState, setup: QueueSetup) {
        self.kind.store(setup.kind() as u8, Ordering::Relaxed);
        state.setup = setup;
    }

    /// Locks the queue's state.
    pub fn lock(&self) -> QueueGuard<'_> {
        let state = self.state.lock();
        QueueGuard {
            was_paging_out: state.paging_out,
            cached: Cached::of(&state.machine),
            index_counted: state.index_counted(),
            state,
            _locked: QueueLocked::note(),
            memory: &self.memory,
        }
    }

    /// Whether it is empty, and has a consumer that could take a message and is no link itself.
    pub fn has_demand(&self) -> bool {
        let state = self.lock();
        let is_awaited = state.machine.consumers().any_active_from(0) || state.machine.any_selecting();
        state.machine.ready() == 0 && !state.setup.paused && is_awaited
    }

    /// The defaults that it has in place of its type's.
    pub fn preset(&self) -> Option<Preset> {
        Preset::of(&self.lock().setup.arguments)
    }
}

impl QueueHandle {
    /// Milliseconds after which a consumer must have acknowledged a delivery, if the queue limits that.
    #[inline]
    pub fn consumer_timeout_ms(&self) -> Option<u64> {
        self.lock().machine.consumer_timeout_ms()
    }

    /// How often a message may fail, by the queue's arguments and policies. Any node knows that, not only the leader.
    pub fn delivery_limit(&self) -> Option<u64> {
        self.effective_settings().delivery_limit()
    }

    /// Whether a consumer that rolls back waits before its next delivery.
    pub fn pauses_after_rollback(&self) -> bool {
        self.effective_settings().pauses_after_rollback
    }

    /// Its settings under its policy, also if another node has its messages.
    fn effective_settings(&self) -> QueueSettings {
        let state = self.lock();
        match &state.policy {
            Some(policy) => state.setup.settings_under(&policy.settings),
            None => state.setup.settings(),
        }
    }
}

impl Drop for QueueHandle {
    fn drop(&mut self) {
        let state = self.state.get_mut();
        self.memory.change_index(state.index_counted(), 0);
        state.count_memory(&self.memory, 0, state.paging_out);
        self.memory.streams().change(Cached::of(&state.machine), Cached::default());
    }
}

impl std::ops::Deref for QueueGuard<'_> {
    type Target = QueueState;
    fn deref(&self) -> &QueueState {
        &self.state
    }
}

impl std::ops::DerefMut for QueueGuard<'_> {
    fn deref_mut(&mut self) -> &mut QueueState {
        &mut self.state
    }
}

impl Drop for QueueGuard<'_> {
    fn drop(&mut self) {
        if !self.state.capacity_waiters.is_empty() {
            capacity::notify_of_capacity(&mut self.state);
        }
        let (messages, index) = (self.state.machine.memory_bytes(), self.state.machine.index_bytes());
        self.memory.change_index(self.index_counted, index);
        self.state.count_memory(self.memory, messages + index, self.was_paging_out);
        let cached = Cached::of(&self.state.machine);
        if cached != self.cached {
            self.memory.streams().change(self.cached, cached);
        }
    }
}

/// For tests that need a queue.
pub mod testing {
    use crate::queue::handle::*;

    /// A transient queue named `q`.
    pub fn queue() -> Arc<QueueHandle> {
        let definition = QueueDefinition {
            vhost: Name::truncated("/"),
            name: Name::truncated("q"),
            durable: false,
            auto_delete: false,
            owner: None,
            group: None,
        };
        let (setup, machine) = Default::default();
        Arc::new(QueueHandle::new(QueueId(1), definition, setup, machine, Arc::default()))
    }
}
