//! The replicas of a node. A standalone node leads all of its groups, and an entry is committed once it is on its disk.
//! In a cluster, each group has one leader, and an entry is committed once a majority has persisted it.
//!
//! openraft runs on a thread of its own, so that busy sessions delay no election.

mod damage;
mod extents;
mod healing;
mod lag;
mod leadership;
mod machine;
mod progress;
mod proposing;
pub(crate) mod recovery;
mod replica;
pub(crate) mod reports;
pub(crate) mod role;
mod slot;
mod slots;
mod status;
pub(crate) mod stored_members;
mod survivor;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all, try_join_all};
use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftMetrics;
use posthouse_model::ids::Lsn;
use posthouse_model::lasting;
use posthouse_storage::StorageError;
use posthouse_storage::meta::{MetaError, MetaStore};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::consensus::{Pace, Wanted, catch_up, is_of};
use crate::copying::{Incoming, Outgoing};
use crate::group::{Timing, Types};
use crate::link::kind::{BEHIND, DRAINED, INSPECT, LEADING, RECOVER, REMAINS};
use crate::log::entry::EntryId;
use crate::log::group_log::ReplicaLost;
use crate::log::logs::Logs;
use crate::peers::Peers;
use crate::placement::Placement;
use crate::size::is_single;
use crate::tasks::{Beat, spawn};
use leadership::Fitness;
pub use progress::Lag;
pub use recovery::{RecoveredGroup, RecoveryError};
use replica::Replica;
pub use reports::GroupMembers;
use reports::Reports;
pub use role::Role;
use slot::Slot;
use slots::Slots;
pub use status::ReplicaStatus;

/// Where replicas belong; `None` while every node is to have a replica of every group.
pub type Placed = watch::Receiver<Option<Arc<Placement>>>;

/// The groups that a cluster has added to its first ones, each with the nodes that begin it.
pub type AddedGroups = BTreeMap<u16, BTreeSet<u64>>;

/// Applies committed changes. Called on the groups' threads, where blocking delays other groups and the links
/// unless it uses [`tokio::task::block_in_place`]. Calls for one group never overlap, except that a follower may learn
/// of another leader while its state is discarded.
pub trait Apply: Send + Sync + 'static {
    /// Applies the changes of a group's next entry, which a leader has proposed in `term`. A checkpoint that releases
    /// the log below `lsn` must include them.
    fn apply(&self, group: u16, term: u32, lsn: Lsn, changes: &[u8]);

    /// Reports that the last entry of `term` is applied: the next one is of a later term.
    fn end_term(&self, _group: u16, _term: u32) {}

    /// Reports a role change; a replica starts as a follower, and a node without one follows too. Not called on a
    /// standalone node, which leads all of its groups.
    fn change_role(&self, group: u16, role: Role);

    /// Prepares a planned transfer of the leadership: begins nothing more that the next leader would repeat. The result
    /// is ready when what was begun is committed, or after `patience`.
    fn prepare_transfer(&self, _group: u16, _patience: Duration) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Reports that a prepared transfer has not happened.
    fn cancel_transfer(&self, _group: u16) {}

    /// Takes a snapshot at the last applied entry, for another node. Called between two entries; may block.
    fn copy(&self, group: u16) -> Box<dyn Outgoing>;

    /// Starts receiving a snapshot from another node. May block.
    ///
    /// # Errors
    /// This node is stopping.
    fn receive(&self, group: u16) -> io::Result<Box<dyn Incoming>>;

    /// Returns whether a voter must stay although the group is placed elsewhere, because it may have messages that the
    /// others lack. Must not block.
    fn must_keep(&self, _group: u16, _node: u64) -> bool {
        false
    }

    /// Returns whether the group, which has removed this node, needs none of its messages for a repair. Is asked until
    /// it does, and must not block.
    fn may_discard(&self, _group: u16) -> bool {
        true
    }

    /// Discards the group's state on this node, which the group has removed: a replica restarts at log position
    /// `from`, behind `fence`. May block, and returns once all of that is durable.
    ///
    /// # Errors
    /// The disk failed.
    fn begin_anew(&self, group: u16, from: Lsn, fence: Option<EntryId>) -> io::Result<()>;
}

/// Why replicas cannot start.
#[derive(Debug, thiserror::Error)]
pub enum ReplicasError {
    /// A replica's log has lost records.
    #[error(transparent)]
    Lost(#[from] ReplicaLost),
    /// The replication thread could not be started.
    #[error("cannot start the thread of replication groups: {0}")]
    Thread(#[from] io::Error),
    /// The membership store failed.
    #[error(transparent)]
    Store(#[from] MetaError),
    /// The log failed.
    #[error(transparent)]
    Log(#[from] StorageError),
    /// openraft refused.
    #[error("replication group {group} cannot start: {problem}")]
    Start {
        /// The group.
        group: u16,
        /// The library's error.
        problem: String,
    },
}

impl ReplicasError {
    /// Converts errors that keep a group from starting.
    fn of<E: std::fmt::Display>(group: u16) -> impl Fn(E) -> Self {
        move |problem| Self::Start { group, problem: problem.to_string() }
    }
}

/// The nodes that share the replication groups.
#[derive(Clone)]
pub struct Members {
    /// The links between them.
    pub peers: Peers,
    /// The ids of the founding nodes, including this one. A node that joined later initializes none of the first
    /// groups.
    pub founders: BTreeSet<u64>,
    /// Further groups, which are started when they appear here.
    pub added: watch::Receiver<AddedGroups>,
    /// The nodes that are to have replicas of the groups that are not placed.
    pub wanted: Wanted,
    /// The nodes that are to have replicas of each group.
    pub placed: Placed,
    /// Stores memberships that have been purged from the groups' logs.
    pub store: Arc<MetaStore>,
    /// Heartbeat and election timing.
    pub timing: Timing,
    /// Bytes per second that this node sends as snapshots, and to new replicas; 0 for no limit.
    pub catch_up_rate: u64,
    /// Bytes of this node's log, across all groups, retained for lagging replicas. Replicas further behind get a
    /// snapshot.
    pub log_keep: u64,
}

impl Members {
    /// The nodes that begin a group.
    fn founders_of(&self, group: u16) -> BTreeSet<u64> {
        self.added.borrow().get(&group).unwrap_or(&self.founders).clone()
    }

    /// The nodes that a group is placed on; `None` if it is not placed.
    fn placed_in(&self, group: u16) -> Option<BTreeSet<u64>> {
        self.placed.borrow().as_ref()?.nodes_of(group)
    }

    /// The nodes that are to have replicas of a group; `None` keeps the current ones.
    fn wanted_in(&self, group: u16) -> Option<BTreeSet<u64>> {
        self.placed_in(group).or_else(|| self.wanted.borrow().clone())
    }
}

/// The replicas of a node. They end with the threads of its links, or on a standalone node when this is dropped.
pub struct Replicas {
    context: Arc<Context>,
    slots: Arc<Slots>,
    /// The threads that run them, unless they are among the tasks of their owner.
    runtime: Option<Handle>,
    /// The thread of a standalone node's replicas.
    own_thread: Option<Runtime>,
}

/// The state that all replicas of a node share.
struct Context {
    logs: Arc<Logs>,
    apply: Arc<dyn Apply>,
    /// Absent on a standalone node.
    members: Option<Members>,
    fitness: Arc<Fitness>,
    reports: Reports,
    beat: Beat,
    pace: Pace,
}

impl Replicas {
    /// Starts replicas of these groups on a standalone node, creating them where the log has none. Returns when they
    /// lead their groups.
    ///
    /// # Errors
    /// A replica cannot start; none is left running.
    pub fn start(logs: Logs, groups: &BTreeSet<u16>, apply: &Arc<dyn Apply>) -> Result<Self, ReplicasError> {
        let thread =
            Builder::new_multi_thread().worker_threads(1).thread_name("replication").enable_time().build()?;
        let mut replicas = Self::start_on(thread.handle(), Arc::new(logs), groups, apply, None)?;
        replicas.own_thread = Some(thread);
        Ok(replicas)
    }

    /// Starts replicas of groups shared by these nodes. A group starts once a majority of its founders has done so.
    /// They run on the threads of the links, so that an entry and its answer wake no other thread on their way.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn join(
        logs: Arc<Logs>,
        groups: &BTreeSet<u16>,
        apply: &Arc<dyn Apply>,
        members: &Members,
    ) -> Result<Self, ReplicasError> {
        Self::start_on(members.peers.runtime(), logs, groups, apply, Some(members))
    }

    /// Neither generic nor `async`, so that openraft is compiled in this crate and not in its users.
    fn start_on(
        runtime: &Handle,
        logs: Arc<Logs>,
        groups: &BTreeSet<u16>,
        apply: &Arc<dyn Apply>,
        members: Option<&Members>,
    ) -> Result<Self, ReplicasError> {
        let mut replicas = runtime.block_on(Self::start_here(logs, groups, apply, members))?;
        replicas.runtime = Some(runtime.clone());
        Ok(replicas)
    }

    /// Starts replicas among the caller's tasks. The methods that block do nothing then.
    pub(crate) async fn start_here(
        logs: Arc<Logs>,
        groups: &BTreeSet<u16>,
        apply: &Arc<dyn Apply>,
        members: Option<&Members>,
    ) -> Result<Self, ReplicasError> {
        let (apply, fitness, reports) = (Arc::clone(apply), Arc::default(), Reports::default());
        let (beat, pace) = (Beat::new(), Pace::new(members.map_or(0, |members| members.catch_up_rate)));
        let context =
            Arc::new(Context { logs, apply, members: members.cloned(), fitness, reports, beat, pace });
        let slots = Arc::new(Slots::default());
        let first = slots.add(&context, groups.iter().copied());
        if let Some(members) = members {
            members.peers.serve(DRAINED, context.fitness.clone());
            members.peers.serve(LEADING, slots.clone());
            members.peers.serve(BEHIND, Arc::new(extents::LogExtents(slots.clone())));
            for kind in [REMAINS, RECOVER] {
                members.peers.serve(kind, Arc::new(recovery::Survivors::new(&slots, members)));
            }
            spawn(lasting::task(
                "replicas",
                reports::collect(Arc::clone(&context), members.clone(), slots.clone()),
            ));
        }
        // Concurrently, so that they share syncs.
        try_join_all(first.iter().map(Slot::start)).await?;
        if let Some(members) = members {
            members.peers.serve(INSPECT, Arc::new(recovery::Survivors::new(&slots, members)));
            spawn(lasting::task(
                "replicas",
                Arc::clone(&slots).start_added(Arc::clone(&context), members.added.clone()),
            ));
        }
        Ok(Self { context, slots, runtime: None, own_thread: None })
    }

    /// This node's replica of a group, if it has one.
    fn replica(&self, group: u16) -> Option<Arc<Replica>> {
        self.slots.get(group)?.replica()
    }

    /// The node that leads a group, as far as this one knows.
    pub fn leader(&self, group: u16) -> Option<u64> {
        match self.replica(group) {
            Some(replica) => replica.raft.metrics().borrow_watched().current_leader,
            None => self.context.reports.current(group).map(|report| report.leader),
        }
    }

    /// Whether all groups have the voters that they should have in a cluster of these nodes, as far as this node knows.
    pub fn are_of(&self, nodes: &BTreeSet<u64>) -> bool {
        let placement = self.context.members.as_ref().and_then(|members| members.placed.borrow().clone());
        let Some(placement) = placement else {
            return self.slots.replicas().all(|replica| is_of(&replica.raft, nodes));
        };
        let is_in_place = |group: &u16| {
            let mut voters = placement.nodes_of(*group).unwrap_or_else(|| nodes.clone());
            let report = self.context.reports.current(*group);
            let present = report.iter().flat_map(|report| report.members.voters.intersection(nodes));
            voters.extend(present.filter(|node| self.context.apply.must_keep(*group, **node)));
            let wanted = GroupMembers { voters, learners: BTreeSet::new() };
            // A copy may take hours, and must not keep a node from joining.
            let is_moving = placement.work.moves.iter().any(|it| it.group == *group && it.is_copying());
            // A group of one whose node is away holds up no change of the others.
            report.map_or(is_single(*group), |report| {
                is_moving || report.is_settled && report.members == wanted
            })
        };
        placement.is_for(nodes) && self.slots.groups().iter().all(is_in_place)
    }

    /// The term of a group, which rises with each election.
    pub fn term(&self, group: u16) -> Option<u64> {
        let own = self.replica(group).map(|replica| replica.raft.metrics().borrow_watched().current_term);
        // A new replica begins at 0.
        own.max(self.context.reports.last(group).map(|report| report.term))
    }

    /// Waits until a group has a leader that `is_wanted`, as far as this node's replica knows. Returns none after
    /// `patience`.
    pub fn wait_for_leader(
        &self,
        group: u16,
        patience: Duration,
        is_wanted: impl Fn(u64) -> bool + Send + Sync,
    ) -> Option<u64> {
        let (replica, runtime) = (self.replica(group)?, self.runtime.as_ref()?);
        let wait = replica.raft.wait(Some(patience));
        let is_led = |metrics: &RaftMetrics<Types>| metrics.current_leader.is_some_and(&is_wanted);
        runtime.block_on(wait.metrics(is_led, "a leader")).ok()?.current_leader
    }

    /// Waits until this node has applied everything that a group had committed before the call. Returns false after
    /// `patience`, which includes the wait for a replica.
    pub fn catch_up(&self, group: u16, patience: Duration) -> bool {
        let Some((slot, runtime)) = self.slots.get(group).zip(self.runtime.as_ref()) else {
            return false;
        };
        let caught_up = async {
            while let Some(replica) = slot.wait_for_replica().await
                && !catch_up(&replica.raft, group, replica.peers.as_ref()).await
                && !slot.has_ended().await
            {
                self.context.beat.next(slot::INTERVAL).await;
            }
        };
        runtime.block_on(async { timeout(patience, caught_up).await }).is_ok()
    }

    /// Transfers leadership of a group to another node, fit for it or not. A third may be elected.
    #[cfg(test)]
    pub(crate) fn transfer(&self, group: u16, to: u64) {
        if let Some(runtime) = &self.runtime {
            runtime.block_on(self.begin_transfer(group, to));
        }
    }

    #[cfg(test)]
    pub(crate) async fn begin_transfer(&self, group: u16, to: u64) {
        if let Some(balancer) = self.replica(group).and_then(|replica| replica.balancer.clone()) {
            balancer.changing.transfer(&balancer.raft, to).await;
        }
    }

    /// Transfers leadership of this node's groups, waiting briefly for that, then stops all replicas.
    pub fn end(&self) {
        // So any available node is a successor, and no leader hands a group back.
        self.set_drained(true);
        if let Some(runtime) = &self.runtime {
            runtime.block_on(self.slots.end());
        }
    }

    /// Proposes entries to a group that this node leads, in the order of the calls. [`Apply`] gets them when they are
    /// committed. A call need not wait for that: if an entry is lost, so are all later ones of that leadership, and the
    /// node follows.
    pub fn propose(&self, group: u16, entries: Vec<Bytes>) {
        if let Some(replica) = self.replica(group) {
            replica.progress.queued.fetch_add(1, Ordering::SeqCst);
            // Without a receiver the replica has ended, because the log has stopped.
            let _ = replica.proposals.send(entries);
        }
    }

    /// About how long this node's disk takes to make an entry durable; zero before the first one.
    pub fn sync_time(&self) -> Duration {
        self.context.logs.sync_time()
    }

    /// See [`Logs::trim`].
    pub fn trim_logs(&self, bytes_of_all: usize) -> usize {
        self.context.logs.trim(bytes_of_all)
    }

    /// Implements [`QueueOwner::release_point`](posthouse_storage::engine::QueueOwner::release_point).
    ///
    /// # Errors
    /// The log stopped.
    pub fn release_point(&self, target: Lsn) -> Result<Lsn, StorageError> {
        let mut released = target;
        for replica in self.slots.replicas() {
            let applied = replica.progress.applied.load(Ordering::Acquire);
            let below = replica.log.with(|log| log.last_below(target));
            *replica.covered.lock() = applied.checked_sub(1).min(below);
            if replica.peers.is_none() {
                // Recovery applies the entries it finds, so none may be missing before them.
                released = released.min(replica.log.with(|log| log.note_applied(applied)));
            }
        }
        self.context.logs.release_point(released)
    }

    /// Purges the entries that a newly written checkpoint covers and that are no longer retained for other replicas:
    /// [`QueueOwner::checkpoint_written`](posthouse_storage::engine::QueueOwner::checkpoint_written). Blocks for some
    /// syncs.
    pub fn checkpoint_written(&self) {
        if let Some(runtime) = &self.runtime {
            runtime.block_on(self.purge_covered());
        }
    }

    pub(crate) async fn purge_covered(&self) {
        let purged = self.slots.replicas().filter_map(|replica| {
            let covered = replica.covered.lock().take();
            covered.map(|index| async move { replica.purge(index).await })
        });
        // An error means that a replica has ended: then the log has stopped, and that is reported.
        let _ = join_all(purged).await;
    }
}

impl Drop for Replicas {
    fn drop(&mut self) {
        // Without waiting: the last owner may be dropped on the groups' own thread.
        if let Some(runtime) = self.own_thread.take() {
            runtime.shutdown_background();
        }
    }
}
