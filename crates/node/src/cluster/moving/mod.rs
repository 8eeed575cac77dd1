//! The queues that are moving between replication groups, as every node knows them. `posthouse_upkeep` copies them.

pub(crate) mod successors;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use posthouse_model::ids::QueueId;
use posthouse_model::sync::Mutex;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::replication::ids::GroupId;
use posthouse_vhosts::vhost::VirtualHost;
use posthouse_vhosts::workers::Stopping;
use tracing::error;

use crate::broker::Broker;
use crate::cluster::shared::moves::{Move, Step};

/// The unfinished moves of the cluster, as far as this node has adopted them.
#[derive(Default)]
pub struct QueueMoves {
    /// By virtual host and name. The lock is a leaf.
    pub all: Mutex<BTreeMap<[String; 2], Moving>>,
    /// The groups that have a thread.
    threads: Mutex<BTreeSet<GroupId>>,
    /// The bytes per second that this node copies, or 0 for any number. Absent until the groups have started.
    rate: OnceLock<u64>,
    /// Set once the moves may begin.
    driver: OnceLock<Driver>,
    /// Until when that is used up.
    paid_until: Mutex<Option<Instant>>,
    /// Until then no queue is sealed, because a backup is being taken.
    pub held_until: Mutex<Option<Instant>>,
}

/// A queue that is moving to another replication group.
#[derive(Clone)]
pub struct Moving {
    /// What the cluster's definitions say of the move.
    pub record: Move,
    /// The virtual host of the queue.
    pub vhost: Arc<VirtualHost>,
    /// The queue in the group that it leaves.
    pub former: Arc<QueueHandle>,
    /// The dormant copy in the new group.
    pub successor: Arc<QueueHandle>,
    /// Whether this node works on it.
    pub is_copying: bool,
    /// Why this node has stopped, and when it tries again.
    pub problem: Option<(String, Instant)>,
}

impl Broker {
    /// Starts carrying out moves, at so many bytes per second unless that is 0. The groups must have started.
    pub fn start_moving_queues(self: &Arc<Self>, rate: u64, driver: Driver) {
        if let Some(moves) = self.queue_moves.get().filter(|moves| moves.rate.set(rate).is_ok()) {
            moves.driver.get_or_init(|| driver);
            moves.start_threads(self);
        }
    }
}

impl QueueMoves {
    fn get(&self, names: &[String; 2]) -> Option<Moving> {
        self.all.lock().get(names).cloned()
    }

    /// Changes the state of the move with these names of virtual host and queue, if there is one.
    pub fn change(&self, names: &[String; 2], change: impl FnOnce(&mut Moving)) {
        if let Some(moving) = self.all.lock().get_mut(names) {
            change(moving);
        }
    }

    /// The successor of a queue that may be sealed, so that new messages wait for the successor's group.
    pub(crate) fn switching_to(&self, queue: &QueueHandle) -> Option<Arc<QueueHandle>> {
        if !queue.is_moving.load(Ordering::Acquire) {
            return None;
        }
        let moving = self.get(&[queue.definition.vhost.to_string(), queue.definition.name.to_string()])?;
        (moving.record.step == Step::Seal).then_some(moving.successor)
    }

    /// The moving queues and their successors.
    pub fn ids(&self) -> Vec<QueueId> {
        self.all.lock().values().flat_map(|moving| [moving.former.id, moving.successor.id]).collect()
    }

    /// The move into a group that has its turn. One whose clients may be waiting goes first.
    pub fn next_into(&self, group: GroupId) -> Option<Moving> {
        let (all, now) = (self.all.lock(), Instant::now());
        let due = all
            .values()
            .filter(|it| it.record.group == group && it.problem.as_ref().is_none_or(|(_, at)| *at <= now));
        due.min_by_key(|it| (it.record.step != Step::Seal, !it.is_copying, it.record.to)).cloned()
    }

    fn start_threads(&self, broker: &Arc<Broker>) {
        let Some(&driver) = self.driver.get().filter(|_| !broker.workers().are_stopping()) else { return };
        let mut threads = self.threads.lock();
        let wanted: BTreeSet<_> = self.all.lock().values().map(|moving| moving.record.group).collect();
        for group in &wanted - &threads {
            let weak = Arc::downgrade(broker);
            match broker.workers().spawn("move", move |stopping| driver(&weak, group, stopping)) {
                Ok(()) => _ = threads.insert(group),
                Err(problem) => error!(%problem, "cannot start the thread that moves queues"),
            }
        }
    }

    /// Whether the thread of a group has work. If not, it must end.
    pub fn keeps_thread(&self, group: GroupId) -> bool {
        let mut threads = self.threads.lock();
        debug_assert!(threads.contains(&group), "only the registered thread moves queues into a group");
        let has_work = self.all.lock().values().any(|moving| moving.record.group == group);
        if !has_work {
            threads.remove(&group);
        }
        has_work
    }

    /// The bytes a second at which this node may copy; none for no limit.
    pub fn rate(&self) -> Option<u64> {
        self.rate.get().copied().filter(|rate| *rate > 0)
    }

    /// Returns how long to wait after so many bytes were copied.
    pub fn delay_after(&self, bytes: usize) -> Duration {
        let Some(rate) = self.rate() else { return Duration::ZERO };
        let (mut until, now) = (self.paid_until.lock(), Instant::now());
        let from = until.map_or(now, |until| until.max(now));
        *until.insert(from + Duration::from_micros(bytes as u64 * 1_000_000 / rate)) - now
    }

    /// Whether a backup keeps queues from being sealed at the moment.
    pub fn is_held(&self) -> bool {
        *self.held_until.lock() > Some(Instant::now())
    }
}

/// Returns the move of the named queue, if the queue is moving.
pub fn moving(broker: &Broker, vhost: &str, name: &str) -> Option<Moving> {
    broker.queue_moves.get()?.get(&[vhost, name].map(str::to_owned))
}

/// The group to which a queue is moving.
pub fn target_of(broker: &Broker, vhost: &str, name: &str) -> Option<u16> {
    moving(broker, vhost, name).map(|moving| moving.record.group.get())
}

/// The work of the thread that moves queues into one group.
pub type Driver = fn(&Weak<Broker>, GroupId, &Stopping);
