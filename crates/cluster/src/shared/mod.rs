//! State that every node of a cluster has, such as definitions: one replication group, whose log and state are in the
//! metadata store. Entries and their effects are therefore persisted in one order, and startup needs nothing else.
//!
//! Any node proposes changes. They are numbered, and repeated until the group has committed them: each is applied once,
//! in the order of the node's calls, whatever happens to leaders and connections.

pub(crate) mod changes;
pub(crate) mod leases;
pub(crate) mod log;
mod machine;
mod proposals;
pub(crate) mod recovery;
mod replica;
mod spreading;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use openraft::Raft;
use openraft::async_runtime::WatchReceiver;
use posthouse_model::lasting;
use posthouse_model::sync::Mutex;
use posthouse_storage::meta::{MetaError, MetaOp, MetaPos, MetaStore, MetaTable};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::consensus::{Changing, PartialCuts, Wanted, has_stopped, is_of, ready_replicas};
use crate::group::{Timing, Types};
use crate::membership::first_member;
use crate::peers::Peers;
pub use changes::{Applied, Origin};
pub use leases::LEASE;
use log::SharedLog;
pub(crate) use log::store_and_wait;
use machine::{Lent, Machine};
pub use recovery::refused_nodes;
use replica::{Replica, Supervisor};
pub use spreading::Spread;
use spreading::Spreading;

/// The number of the group. Queues are in others.
pub const GROUP: u16 = 0;

/// Log size in bytes that forces compaction.
const LOG_BYTES: usize = 64 << 20;

/// How long an orderly stop may take to transfer leadership.
const TRANSFER_TIME: Duration = Duration::from_secs(2);

/// Revises a node's next changes before each attempt to propose them, because other nodes may have overtaken them.
/// After a failed attempt or a lost link, the node catches up first. An earlier attempt may still take effect.
pub type Revise = Box<dyn Fn(&mut [Bytes]) + Send>;

/// The state that is shared. Called on one thread.
pub trait State: Send + Sync + 'static {
    /// Applies a change that the group has committed. Returns what it changes in the store. Must be deterministic, and
    /// may not refuse: every node does the same.
    fn apply(&mut self, origin: Origin, change: Bytes) -> Vec<MetaOp>;

    /// Reports that everything applied or replaced since the last call is durable once the store reaches this position,
    /// and must not be relied on earlier. `entry` is the index of the last log entry included.
    fn stored_at(&mut self, position: MetaPos, entry: u64);

    /// Returns the function that revises this node's changes.
    fn reviser(&self) -> Revise;

    /// Returns a snapshot of the state for a node that is far behind.
    fn copy(&self) -> Bytes;

    /// Replaces the state with a snapshot that includes the `applied` changes. Returns the resulting store operations;
    /// `None` if the snapshot is malformed.
    fn replace(&mut self, copy: Bytes, applied: &Applied) -> Option<Vec<MetaOp>>;
}

/// The group's settings.
#[derive(Clone, Debug)]
pub struct SharedOptions {
    /// Heartbeat and election timing.
    pub timing: Timing,
    /// Entries after which the log is compacted. Nodes that are further behind get a snapshot.
    pub log_entries: u64,
    /// The nodes that should have replicas.
    pub wanted: Wanted,
}

impl SharedOptions {
    /// Returns the default settings for these nodes.
    pub fn new(wanted: Wanted) -> Self {
        Self { timing: Timing::default(), log_entries: 5000, wanted }
    }
}

/// Why the group cannot start.
#[derive(Debug, thiserror::Error)]
pub enum SharedError {
    /// The store failed.
    #[error(transparent)]
    Store(#[from] MetaError),
    /// The stored data is damaged.
    #[error("the log of shared definitions is damaged: {0}")]
    Damaged(String),
    /// openraft refused.
    #[error("the group of shared definitions cannot start: {0}")]
    Start(String),
}

/// State that every node of a cluster has. It ends with the runtime that it was started on.
pub struct Shared {
    current: watch::Receiver<Replica>,
    supervisor: Arc<Supervisor>,
    changes: UnboundedSender<Bytes>,
    spreading: Spreading,
}

impl Shared {
    /// Starts this node's replica, with the state that the store has.
    ///
    /// # Errors
    /// The store cannot be read or is damaged.
    pub fn start<'a>(
        store: Arc<MetaStore>,
        state: Box<dyn State>,
        peers: &'a Peers,
        options: &'a SharedOptions,
    ) -> BoxFuture<'a, Result<Self, SharedError>> {
        // Boxed, so that openraft is compiled in this crate and not in its users.
        Box::pin(Self::start_tasks(store, state, peers, options))
    }

    async fn start_tasks(
        store: Arc<MetaStore>,
        state: Box<dyn State>,
        peers: &Peers,
        options: &SharedOptions,
    ) -> Result<Self, SharedError> {
        let revise = state.reviser();
        let supervisor = Arc::new(Supervisor {
            store,
            state: Lent::new(state),
            peers: peers.clone(),
            options: options.clone(),
            changing: Changing::default(),
            is_stopping: false.into(),
            breakdown: watch::Sender::default(),
            log: Mutex::default(),
            recover_after: watch::Sender::default(),
        });
        let (replace, current) = watch::channel(supervisor.start().await?);
        tokio::spawn(lasting::task("agreement", supervisor.clone().run(replace)));
        recovery::serve(&supervisor, current.clone());
        let (changes, receiver) = unbounded_channel();
        tokio::spawn(lasting::task(
            "agreement",
            proposals::propose_all(current.clone(), peers.clone(), receiver, revise),
        ));
        let spreading = Spreading::start(peers, current.clone());
        Ok(Self { current, supervisor, changes, spreading })
    }

    fn raft(&self) -> Replica {
        self.current.borrow().clone()
    }

    /// Whether this node's replica has stopped, and does not run again yet.
    pub fn has_failed(&self) -> bool {
        has_stopped(&self.raft())
    }

    /// Waits until this node's replica has failed in a way that only a new process mends, and says how.
    pub async fn breakdown(&self) -> String {
        let mut breakdown = self.supervisor.breakdown.subscribe();
        // Cannot fail: `self` owns the sender.
        breakdown.wait_for(Option::is_some).await.ok().and_then(|why| why.clone()).unwrap_or_default()
    }

    /// The nodes whose replicas vote, as far as this one knows.
    pub fn voters(&self) -> BTreeSet<u64> {
        self.raft().voter_ids().collect()
    }

    /// Initializes the group with these nodes. Only one node does so, once in the group's life; later calls do nothing.
    ///
    /// # Errors
    /// When the log has stopped.
    pub fn found(&self, nodes: BTreeSet<u64>) -> BoxFuture<'_, Result<(), SharedError>> {
        Box::pin(async move {
            let failed = |problem: &dyn std::fmt::Display| SharedError::Start(problem.to_string());
            if self.raft().is_initialized().await.map_err(|error| failed(&error))? {
                return Ok(());
            }
            self.raft().initialize(nodes).await.map_err(|error| failed(&error))
        })
    }

    /// Proposes a change. Each has the next [`Origin::number`], from 1 on.
    pub fn propose(&self, change: Bytes) {
        // Without a receiver the group has ended with its runtime.
        let _ = self.changes.send(change);
    }

    /// Reports that this node acts on the changes up to an entry of [`State::stored_at`].
    pub fn note_adopted(&self, entry: u64) {
        self.spreading.note_adopted(entry);
    }

    /// Calls `done` when the other nodes have [adopted](Self::note_adopted) an entry, except those that are not
    /// connected or take too long. Their leases have ended by then.
    pub fn when_spread(&self, entry: u64, done: Spread) {
        self.spreading.when_spread(entry, done);
    }

    /// Whether exactly these nodes are the voters, as far as this node knows.
    pub fn is_of(&self, nodes: &BTreeSet<u64>) -> bool {
        is_of(&self.raft(), nodes)
    }

    /// The node that leads the group, as far as this one knows.
    pub fn leader(&self) -> Option<u64> {
        let leader = self.raft().metrics().borrow_watched().current_leader;
        leader.filter(|_| !self.has_failed())
    }

    /// Waits until the group has a leader, as far as this node knows.
    pub async fn wait_for_leader(&self) -> u64 {
        let mut metrics = self.raft().metrics();
        loop {
            if let Some(leader) = metrics.borrow_and_update().current_leader {
                return leader;
            }
            if metrics.changed().await.is_err() {
                sleep(self.supervisor.options.timing.heartbeat).await;
                metrics = self.raft().metrics();
            }
        }
    }

    /// Stops this node's replica, first transferring leadership if it leads.
    pub fn stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            // It has no clients any more, so other nodes need not wait for it.
            self.note_adopted(u64::MAX);
            let (raft, Supervisor { options, changing, is_stopping, .. }) = (self.raft(), &*self.supervisor);
            is_stopping.store(true, Ordering::Release);
            let own = Some(*raft.node_id());
            let ready = ready_replicas(&raft, &options.timing).unwrap_or_default();
            let other = raft.voter_ids().find(|node| Some(*node) != own && ready.contains(node));
            // Otherwise the other nodes hold a normal election.
            if let Some(other) = other
                && changing.transfer(&raft, other).await
            {
                let mut metrics = raft.metrics();
                let given = metrics.wait_until(|metrics| metrics.current_leader != own);
                let _ = timeout(TRANSFER_TIME, given).await.map(drop);
            }
            let _ = raft.shutdown().await;
        })
    }
}

/// Whether the store has any state of the group.
///
/// # Errors
/// The store cannot be read.
pub fn has_begun(store: &MetaStore) -> Result<bool, MetaError> {
    Ok(!store.scan(MetaTable::SharedLog)?.is_empty())
}

/// Begins the group of a [first member with data](first_member), unless it has begun: its state is what the store has,
/// and `more`. That is one step, and durable when this returns.
///
/// # Errors
/// The store failed.
pub fn begin_with_data(store: &MetaStore, own: u64, mut more: Vec<MetaOp>) -> Result<(), SharedError> {
    if has_begun(store)? {
        return Ok(());
    }
    let members = first_member::members(own);
    let applied = machine::put_applied(*members.log_id(), &members, &Applied::default());
    more.push(applied.map_err(|problem| SharedError::Start(problem.to_string()))?);
    more.extend([log::put_purged(first_member::BEFORE), log::put_vote(first_member::vote(own))]);
    store.store(more);
    Ok(store.flush_stored()?)
}

/// Makes a [sole survivor](crate::membership::survivor) the only voter, before its replica starts. Durable when this
/// returns. May be repeated until another node has joined.
///
/// # Errors
/// The store failed, or is damaged.
pub fn continue_alone(store: &Arc<MetaStore>, own: u64) -> Result<(), SharedError> {
    make_only_voter(store, own, 0)
}

fn make_only_voter(store: &Arc<MetaStore>, own: u64, after_term: u32) -> Result<(), SharedError> {
    let (log, marks) = SharedLog::open(store.clone())?;
    let ops = log.only_voter(own, machine::last_applied(&marks)?, after_term);
    store.store(ops.map_err(|problem| SharedError::Start(problem.to_string()))?);
    Ok(store.flush_stored()?)
}

/// Transfers the leadership whenever another node reaches more voters than this one.
async fn bypass_cuts(raft: Raft<Types, Machine>, peers: Peers, timing: Timing, changing: Changing) {
    let mut cuts = PartialCuts::default();
    while !has_stopped(&raft) {
        sleep(timing.election.start).await;
        let learners = || raft.learner_ids().collect();
        if let Some(&better) = cuts.better_leaders(&raft, learners, &peers, &timing).await.first() {
            changing.transfer(&raft, better).await;
        }
    }
}

/// Compacts the log when it has many bytes in few entries.
async fn bound(raft: Raft<Types, Machine>, log: SharedLog) {
    let mut metrics = raft.metrics();
    while metrics.changed().await.is_ok() {
        let applied = metrics.borrow_and_update().last_applied;
        if let Some(applied) = applied.filter(|_| log.bytes() > LOG_BYTES) {
            // An error means that the replica has ended.
            let _ = raft.trigger().snapshot().await;
            let _ = raft.trigger().purge_log(applied.index).await;
        }
    }
}

fn damaged(what: &str) -> impl Fn() -> SharedError {
    let what = what.to_owned();
    move || SharedError::Damaged(format!("{what} has an unknown form"))
}

fn other(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::other(error)
}
