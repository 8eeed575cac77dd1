//! Moves a quorum queue or a stream to another replication group, while it is in use.
//!
//! ```text
//! definitions     the queue's group              the successor's group            every node
//! copy                                                                            creates the dormant successor
//!                 gives portions --------------> commits them, with their numbers
//! seal
//!                 commits the seal                                                keeps what the queue returns
//!                 gives the rest --------------> commits it: complete
//! switch                                         leads the successor              takes its clients there
//! ```
//!
//! The record is in `shared/moves.rs`, and the clients' side in `remote/passages.rs`. `docs/design/moving-queues.md`
//! gives the reasons.

pub(crate) mod braking;
mod commands;
mod giving;
mod latecomers;
pub(crate) mod seals;
pub(crate) mod successors;
mod taking;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use posthouse_model::ids::{QueueId, Seq};
use posthouse_model::message::chunk::Chunk;
use posthouse_model::sync::Mutex;
use posthouse_queue::chunks::PageState;
use posthouse_storage::segment::Location;
use tracing::error;

use crate::broker::Broker;
use crate::cluster::replicated::GroupId;
use crate::cluster::replicated::groups::{Groups, Leadership};
use crate::cluster::shared::moves::{Move, Source, Step};
use crate::queue::handle::QueueHandle;
use crate::queue::paging::{Unread, read_chunk};
use crate::vhost::VirtualHost;
use commands::check_room;
pub(crate) use commands::serve_commands;
pub use commands::{
    MoveOutlook, QueueMove, begin, cancel, hold_seals, list, rehearse, target_of, until_switched,
};
use seals::Seals;

/// The unfinished moves of the cluster, as far as this node has adopted them.
#[derive(Default)]
pub(crate) struct QueueMoves {
    /// By virtual host and name. The lock is a leaf.
    all: Mutex<BTreeMap<[String; 2], Moving>>,
    /// The groups that have a thread.
    threads: Mutex<BTreeSet<GroupId>>,
    /// The bytes per second that this node copies, or 0 for any number. Absent until the groups have started.
    rate: OnceLock<u64>,
    /// Until when that is used up.
    paid_until: Mutex<Option<Instant>>,
    /// See [`hold_seals`].
    held_until: Mutex<Option<Instant>>,
}

#[derive(Clone)]
struct Moving {
    record: Move,
    vhost: Arc<VirtualHost>,
    former: Arc<QueueHandle>,
    successor: Arc<QueueHandle>,
    /// Whether this node works on it.
    is_copying: bool,
    /// Why this node has stopped, and when it tries again.
    problem: Option<(String, Instant)>,
}

impl Broker {
    /// Starts carrying out moves, at so many bytes per second unless that is 0. The groups must have started.
    pub fn start_moving_queues(self: &Arc<Self>, rate: u64) {
        if let Some(moves) = self.queue_moves.get().filter(|moves| moves.rate.set(rate).is_ok()) {
            moves.start_threads(self);
        }
    }
}

impl QueueMoves {
    fn get(&self, names: &[String; 2]) -> Option<Moving> {
        self.all.lock().get(names).cloned()
    }

    fn change(&self, names: &[String; 2], change: impl FnOnce(&mut Moving)) {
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
    fn ids(&self) -> Vec<QueueId> {
        self.all.lock().values().flat_map(|moving| [moving.former.id, moving.successor.id]).collect()
    }

    /// The move into a group that has its turn. One whose clients may be waiting goes first.
    fn next_into(&self, group: GroupId) -> Option<Moving> {
        let (all, now) = (self.all.lock(), Instant::now());
        let due = all
            .values()
            .filter(|it| it.record.group == group && it.problem.as_ref().is_none_or(|(_, at)| *at <= now));
        due.min_by_key(|it| (it.record.step != Step::Seal, !it.is_copying, it.record.to)).cloned()
    }

    fn start_threads(&self, broker: &Arc<Broker>) {
        if self.rate.get().is_none() || broker.workers().are_stopping() {
            return;
        }
        let mut threads = self.threads.lock();
        let wanted: BTreeSet<_> = self.all.lock().values().map(|moving| moving.record.group).collect();
        for group in &wanted - &threads {
            let weak = Arc::downgrade(broker);
            match broker.workers().spawn("move", move |stopping| taking::run(&weak, group, stopping)) {
                Ok(()) => _ = threads.insert(group),
                Err(problem) => error!(%problem, "cannot start the thread that moves queues"),
            }
        }
    }

    /// Whether the thread of a group has work. If not, it must end.
    fn keeps_thread(&self, group: GroupId) -> bool {
        let mut threads = self.threads.lock();
        let has_work = self.all.lock().values().any(|moving| moving.record.group == group);
        if !has_work {
            threads.remove(&group);
        }
        has_work
    }

    pub(crate) fn rate(&self) -> Option<u64> {
        self.rate.get().copied().filter(|rate| *rate > 0)
    }

    /// Returns how long to wait after so many bytes were copied.
    pub(crate) fn delay_after(&self, bytes: usize) -> Duration {
        let Some(rate) = self.rate() else { return Duration::ZERO };
        let (mut until, now) = (self.paid_until.lock(), Instant::now());
        let from = until.map_or(now, |until| until.max(now));
        *until.insert(from + Duration::from_micros(bytes as u64 * 1_000_000 / rate)) - now
    }

    fn is_held(&self) -> bool {
        *self.held_until.lock() > Some(Instant::now())
    }
}

/// This node's leadership of one of the two groups.
#[derive(Clone, Copy)]
struct Led<'a> {
    broker: &'a Broker,
    groups: &'a Groups,
    group: GroupId,
    leadership: Leadership,
    seals: &'a Seals,
}

impl<'a> Led<'a> {
    fn of(broker: &'a Broker, queue: &QueueHandle) -> Option<Self> {
        let (groups, group) = broker.services().groups().zip(queue.definition.group)?;
        let (leadership, seals) = groups.leadership(group).zip(groups.lanes().seals(group.get()))?;
        // After the leadership was read: a shard is served when its change of role is complete.
        broker.replicated_shard_of(queue)?.is_served_here(broker).then_some(Self {
            broker,
            groups,
            group,
            leadership,
            seals,
        })
    }

    fn has_ended(self) -> bool {
        self.groups.leadership(self.group) != Some(self.leadership)
    }

    fn source(self) -> Source {
        Source { node: self.broker.settings().node_name.clone(), term: self.leadership.term }
    }

    /// Returns a chunk of a queue, from disk if necessary.
    fn chunk(
        self,
        queue: &Arc<QueueHandle>,
        first_seq: Seq,
        state: &PageState<Location>,
    ) -> Result<Arc<Chunk>, Unread> {
        match state {
            PageState::Memory(chunk) | PageState::Both(chunk, _) => Ok(chunk.clone()),
            PageState::Stored(location) | PageState::Loading(location) => {
                read_chunk(self.broker.services(), queue, first_seq, *location)
            }
        }
    }

    /// Waits until all that is proposed so far is applied. Returns false if the leadership ends first.
    fn until_applied(self) -> bool {
        self.groups.progress(self.group).is_some_and(|(entry, _)| {
            self.groups
                .wait_for_entry((self.group, self.leadership), entry, || self.broker.workers().are_stopping())
        })
    }
}
