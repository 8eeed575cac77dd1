//! The replicas of a node. A standalone node leads all of its groups, and an entry is committed once it is on its disk.
//! In a cluster, each group has one leader, and an entry is committed once a majority has persisted it.
//!
//! openraft runs on a thread of its own, so that busy sessions delay no election.

mod alone;
mod catch_up;
mod leadership;
mod machine;
mod members;
mod progress;
mod role;
mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::{join_all, try_join_all};
use openraft::async_runtime::WatchReceiver;
use openraft::metrics::{RaftMetrics, WaitError};
use openraft::{Config, Raft};
use posthouse_model::ids::Lsn;
use posthouse_model::sync::Mutex;
use posthouse_storage::StorageError;
use posthouse_storage::meta::{MetaError, MetaStore};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Notify;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::consensus::{
    Arrivals, Fence, Lost, Network, QueuesCopy, Wanted, floor, follow, is_of, wait_until_removed,
};
use crate::copying::{Incoming, Outgoing};
use crate::group::{Change, Timing, Types, config};
use crate::link::kind::{DRAINED, FLOOR};
use crate::link::{Frame, Purpose};
use crate::log::entry::EntryId;
use crate::log::group_log::ReplicaLost;
use crate::log::logs::{Log, Logs};
use crate::peers::Peers;
use alone::Alone;
use leadership::{Balancer, Drained};
use machine::Machine;
use members::Stored;
use progress::Progress;
pub use role::Role;
use role::Watch;
pub use status::ReplicaStatus;

/// The replica id of a standalone node.
const ALONE: u64 = 1;

/// How long the leader of a group may take to report which entries all replicas have.
const FLOOR_TIME: Duration = Duration::from_secs(1);

/// Timeout for a leadership transfer.
const TRANSFER_TIME: Duration = Duration::from_secs(2);

/// How long purging may wait for replicas that lack the entries to be purged: a request to them must fail first.
const ABSENCE_TIME: Duration = Duration::from_secs(1);

/// How long other founders wait for the designated node to initialize a group.
const BEGIN_TIME: Duration = Duration::from_secs(3);

/// How long a group may take to start or to release its log; it needs a few syncs of the disk.
const PATIENCE: Duration = Duration::from_secs(60);

/// Applies committed changes. Called on the groups' threads, where blocking delays other groups unless it uses
/// [`tokio::task::block_in_place`]. Calls for one group never overlap.
pub trait Apply: Send + Sync + 'static {
    /// Applies the changes of a group's next entry, which a leader has proposed in `term`. A checkpoint that releases
    /// the log below `lsn` must include them.
    fn apply(&self, group: u16, term: u32, lsn: Lsn, changes: &[u8]);

    /// Reports a role change; a replica starts as a follower. Not called on a standalone node, which leads all of its
    /// groups.
    fn change_role(&self, group: u16, role: Role);

    /// Takes a snapshot at the last applied entry, for another node. Called between two entries; may block.
    fn copy(&self, group: u16) -> Box<dyn Outgoing>;

    /// Starts receiving a snapshot from another node. May block.
    ///
    /// # Errors
    /// This node is stopping.
    fn receive(&self, group: u16) -> io::Result<Box<dyn Incoming>>;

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

/// The nodes that share the replication groups.
#[derive(Clone)]
pub struct Members {
    /// The links between them.
    pub peers: Peers,
    /// The ids of the founding nodes, including this one. A node that joined later initializes no groups.
    pub founders: BTreeSet<u64>,
    /// The nodes that are to have replicas.
    pub wanted: Wanted,
    /// Stores memberships that have been purged from the groups' logs.
    pub store: Arc<MetaStore>,
    /// Heartbeat and election timing.
    pub timing: Timing,
    /// Bytes of this node's log, across all groups, retained for lagging replicas. Replicas further behind get a
    /// snapshot.
    pub log_keep: u64,
}

/// The replicas of a node. They end when it is dropped.
pub struct Replicas {
    logs: Logs,
    replicas: BTreeMap<u16, Replica>,
    drained: Arc<Drained>,
    /// Present until this is dropped.
    runtime: Option<Runtime>,
}

struct Replica {
    group: u16,
    raft: Raft<Types, Machine>,
    /// Absent on a standalone node.
    peers: Option<Peers>,
    /// Absent on a standalone node.
    balancer: Option<Arc<Balancer>>,
    log: Log,
    /// See [`Members::log_keep`].
    log_keep: u64,
    proposals: UnboundedSender<Bytes>,
    progress: Arc<Progress>,
    /// Index of the last entry that the checkpoint being written has.
    covered: Mutex<Option<u64>>,
}

impl Replicas {
    /// Starts replicas of these groups on a standalone node, creating them where the log has none. Returns when they
    /// lead their groups.
    ///
    /// # Errors
    /// A replica cannot start; none is left running.
    pub fn start(
        logs: Logs,
        groups: impl IntoIterator<Item = u16>,
        apply: &Arc<dyn Apply>,
    ) -> Result<Self, ReplicasError> {
        Self::start_with(logs, groups, apply, None)
    }

    /// Starts replicas of groups shared by these nodes. A group starts once a majority of its founders has done so.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn join(
        logs: Logs,
        groups: impl IntoIterator<Item = u16>,
        apply: &Arc<dyn Apply>,
        members: &Members,
    ) -> Result<Self, ReplicasError> {
        Self::start_with(logs, groups, apply, Some(members))
    }

    fn start_with(
        logs: Logs,
        groups: impl IntoIterator<Item = u16>,
        apply: &Arc<dyn Apply>,
        members: Option<&Members>,
    ) -> Result<Self, ReplicasError> {
        // One blocked group must not delay the elections of others.
        let threads = if members.is_some() { 2 } else { 1 };
        let runtime = Builder::new_multi_thread()
            .worker_threads(threads)
            .thread_name("replication")
            .enable_time()
            .build()?;
        // Concurrently, so that they share syncs.
        let starting =
            groups.into_iter().map(|group| Replica::start(&logs, group, Arc::clone(apply), members));
        let mut replicas: BTreeMap<_, _> = runtime.block_on(try_join_all(starting))?.into_iter().collect();
        let drained = Arc::<Drained>::default();
        if let Some(Members { peers, timing, .. }) = members {
            peers.serve(DRAINED, drained.clone());
            for (&group, replica) in &mut replicas {
                let (raft, peers, timing) = (replica.raft.clone(), peers.clone(), timing.clone());
                let balancer = Arc::new(Balancer { group, raft, peers, drained: drained.clone(), timing });
                runtime.spawn(balancer.clone().run());
                replica.balancer = Some(balancer);
            }
        }
        Ok(Self { logs, replicas, drained, runtime: Some(runtime) })
    }

    /// The node that leads a group, as far as this one knows.
    pub fn leader(&self, group: u16) -> Option<u64> {
        self.replicas.get(&group)?.raft.metrics().borrow_watched().current_leader
    }

    /// Whether exactly these nodes are the voters of every group, as far as this node knows.
    pub fn are_of(&self, nodes: &BTreeSet<u64>) -> bool {
        self.replicas.values().all(|replica| is_of(&replica.raft, nodes))
    }

    /// The term of a group, which rises with each election.
    pub fn term(&self, group: u16) -> Option<u64> {
        Some(self.replicas.get(&group)?.raft.metrics().borrow_watched().current_term)
    }

    /// Waits until a group has a leader that `is_wanted`, as far as this node knows. Returns none after `patience`.
    pub fn wait_for_leader(
        &self,
        group: u16,
        patience: Duration,
        is_wanted: impl Fn(u64) -> bool + Send + Sync,
    ) -> Option<u64> {
        let (replica, runtime) = (self.replicas.get(&group)?, self.runtime.as_ref()?);
        let wait = replica.raft.wait(Some(patience));
        let is_led = |metrics: &RaftMetrics<Types>| metrics.current_leader.is_some_and(&is_wanted);
        runtime.block_on(wait.metrics(is_led, "a leader")).ok()?.current_leader
    }

    /// Transfers leadership of a group to another node. That node may refuse, and a third may be elected.
    pub fn transfer(&self, group: u16, to: u64) {
        if let (Some(replica), Some(runtime)) = (self.replicas.get(&group), &self.runtime) {
            // An error means that the replica has ended.
            let _ = runtime.block_on(replica.raft.trigger().transfer_leader(to));
        }
    }

    /// Transfers leadership of this node's groups, waiting briefly for that, then stops all replicas.
    pub fn end(&self) {
        // So any available node is a successor, and no leader hands a group back.
        self.set_drained(true);
        if let Some(runtime) = &self.runtime {
            runtime.block_on(join_all(self.replicas.values().map(Replica::end)));
        }
    }

    /// Proposes changes to a group that this node leads, in the order of the calls. [`Apply`] gets them when they are
    /// committed. If the group refuses one, the node follows, and those after it may be committed or not.
    pub fn propose(&self, group: u16, changes: Bytes) {
        if let Some(replica) = self.replicas.get(&group) {
            // Without a receiver the replica has ended, because the log has stopped.
            let _ = replica.proposals.send(changes);
        }
    }

    /// Implements [`QueueOwner::release_point`](posthouse_storage::engine::QueueOwner::release_point).
    ///
    /// # Errors
    /// The log stopped.
    pub fn release_point(&self, target: Lsn) -> Result<Lsn, StorageError> {
        let mut released = target;
        for replica in self.replicas.values() {
            let applied = replica.progress.applied.load(Ordering::Acquire);
            let below = replica.log.with(|log| log.last_below(target));
            *replica.covered.lock() = applied.checked_sub(1).min(below);
            if replica.peers.is_none() {
                // Recovery applies the entries it finds, so none may be missing before them.
                released = released.min(replica.log.with(|log| log.note_applied(applied)));
            }
        }
        self.logs.release_point(released)
    }

    /// Purges the entries that a newly written checkpoint covers and that are no longer retained for other replicas:
    /// [`QueueOwner::checkpoint_written`](posthouse_storage::engine::QueueOwner::checkpoint_written). Blocks for some
    /// syncs.
    pub fn checkpoint_written(&self) {
        let Some(runtime) = &self.runtime else { return };
        let purged = self.replicas.values().filter_map(|replica| {
            let covered = replica.covered.lock().take();
            covered.map(|index| replica.purge(index))
        });
        // An error means that a replica has ended: then the log has stopped, and that is reported.
        let _ = runtime.block_on(join_all(purged));
    }
}

impl Drop for Replicas {
    fn drop(&mut self) {
        // Without waiting: the last owner may be dropped on the groups' own thread.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Replica {
    async fn start(
        logs: &Logs,
        group: u16,
        apply: Arc<dyn Apply>,
        members: Option<&Members>,
    ) -> Result<(u16, Self), ReplicasError> {
        let failed =
            |problem: &dyn std::fmt::Display| ReplicasError::Start { group, problem: problem.to_string() };
        let timing = members.map(|members| members.timing.clone()).unwrap_or_default();
        let config = config(&timing).map_err(|error| failed(&error))?;
        if let (Err(lost), Some(members)) = (logs.log(group), members) {
            warn!(%lost, "replica cannot vote until it has a snapshot from another node: waiting for the group to \
                          remove it");
            let fence = wait_until_removed(&members.peers, group).await.or(logs.fence(group));
            let (apply, from) = (Arc::clone(&apply), logs.close(group)?);
            let begun = spawn_blocking(move || apply.begin_anew(group, from, fence)).await;
            begun.map_err(|error| failed(&error))?.map_err(|error| failed(&error))?;
            logs.begin_anew(group, fence);
        }
        let fence = Fence(logs.fence(group));
        let config = Arc::new(Config { enable_elect: fence.0.is_none(), ..(*config).clone() });
        let (log, store, progress) = (logs.log(group)?, logs.open(group)?, Arc::<Progress>::default());
        let lost = Lost::default();
        let founders = members.map_or_else(|| BTreeSet::from([ALONE]), |members| members.founders.clone());
        let stored = members.map(|members| Stored::new(members.store.clone(), group));
        if let Some(stored) = stored.as_ref().filter(|_| logs.has_begun_anew(group) && log.is_empty()) {
            // It belongs to the discarded log, and would hide the memberships in the new one.
            stored.clear().await.map_err(|error| failed(&error))?;
        }
        let machine = Machine::new(
            (group, log.clone()),
            (founders.clone(), stored),
            Arc::clone(&apply),
            Arc::clone(&progress),
        )?;
        let raft = match members {
            Some(Members { peers, .. }) => {
                let network = Network::<QueuesCopy>::new(peers.clone(), group);
                let raft = Raft::new(peers.identity().node, config, network, store, machine).await;
                let raft = raft.map_err(|error| failed(&error))?;
                let receiver = Arc::clone(&apply);
                let arrivals = Arrivals::new(group, move || receiver.receive(group));
                peers.groups().add(group, raft.clone(), arrivals, lost.clone(), fence);
                tokio::spawn(fence.enable_elections(raft.clone()));
                raft
            }
            None => Raft::new(ALONE, config, Alone, store, machine).await.map_err(|error| failed(&error))?,
        };
        progress.has_started.store(true, Ordering::Release);
        let own = *raft.node_id();
        match raft.is_initialized().await.map_err(|error| failed(&error))? {
            true if members.is_none() => raft.trigger().elect(false).await.map_err(|error| failed(&error))?,
            // One node initializes the group and replicates that to the others.
            false if founders.first() == Some(&own) && !logs.has_begun_anew(group) => {
                raft.initialize(founders).await.map_err(|error| failed(&error))?;
            }
            false if founders.contains(&own) && !logs.has_begun_anew(group) => {
                tokio::spawn(begin_later(raft.clone(), founders));
            }
            _ => {}
        }
        if members.is_none() {
            wait_until_it_leads(&raft).await.map_err(|error| failed(&error))?;
        }
        let (proposals, receiver) = mpsc::unbounded_channel();
        let refused = Arc::<Notify>::default();
        tokio::spawn(propose_all(raft.clone(), receiver, Arc::clone(&refused)));
        if let Some(Members { wanted, .. }) = members {
            let (raft, progress) = (raft.clone(), Arc::clone(&progress));
            tokio::spawn(follow(raft.clone(), wanted.clone(), lost, group.to_string()));
            tokio::spawn(Watch { group, raft, apply, progress, refused, timing }.run());
        }
        let peers = members.map(|members| members.peers.clone());
        let log_keep = members.map_or(0, |members| members.log_keep);
        let covered = Mutex::default();
        Ok((group, Self { group, raft, peers, balancer: None, log, log_keep, proposals, progress, covered }))
    }

    async fn end(&self) {
        if let Some(balancer) = &self.balancer {
            // On failure, the other nodes hold a normal election.
            balancer.hand_over().await;
        }
        let _ = self.raft.shutdown().await;
    }

    /// Returns how many entries, counted from index 0, every replica has. Later entries may still be requested.
    async fn floor(&self) -> Option<u64> {
        let Some(peers) = &self.peers else { return Some(u64::MAX) };
        if let Some(floor) = floor(&self.raft) {
            return Some(floor);
        }
        let leader = self.raft.metrics().borrow_watched().current_leader?;
        let question = Frame { kind: FLOOR, group: self.group, ..Frame::default() };
        let answer = timeout(FLOOR_TIME, peers.ask(leader, Purpose::Control, question)).await.ok()?.ok()?;
        answer[..].try_into().ok().map(u64::from_le_bytes)
    }

    /// Returns how many entries, counted from index 0, need not be retained, given that all replicas have `floor`.
    /// Replicas that lag too far get a snapshot instead.
    fn given_up(&self, floor: u64) -> u64 {
        let members = self.raft.metrics().borrow_watched().membership_config.clone();
        let takes_copies =
            |peers: &Peers| members.membership().nodes().all(|(node, ())| peers.takes_copies(*node));
        if !self.peers.as_ref().is_some_and(takes_copies) {
            return floor;
        }
        let before_last = |bytes| {
            let from = self.log.before_last(bytes);
            self.log.with(|log| log.last_below(from)).map_or(0, |last| last + 1)
        };
        let given_up = floor.max(before_last(self.log_keep));
        match self.progress.oldest_copy() {
            // Retain the entries after a snapshot in transit, up to a limit, or its receiver would need another one at
            // once.
            Some(copied) => given_up.min((copied + 1).max(before_last(u64::MAX))),
            None => given_up,
        }
    }

    /// Purges entries up to an applied one, except those retained for other replicas.
    async fn purge(&self, index: u64) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        let purge = async {
            let Some(floor) = self.floor().await else { return Ok(()) };
            let Some(last) = self.given_up(floor).checked_sub(1) else { return Ok(()) };
            let index = index.min(last);
            self.raft.trigger().snapshot().await?;
            let has_reached = |id: Option<u64>| id >= Some(index);
            let wait = self.raft.wait(Some(PATIENCE));
            wait.metrics(|metrics| has_reached(metrics.snapshot.map(|id| id.index)), "a snapshot").await?;
            self.raft.trigger().purge_log(index).await?;
            // openraft purges no entry that it is sending. It does so later.
            let wait = self.raft.wait(Some(if index < floor { PATIENCE } else { ABSENCE_TIME }));
            wait.metrics(|metrics| has_reached(metrics.purged.map(|id| id.index)), "a purged log").await?;
            Ok(())
        };
        tokio::select! {
            purged = purge => purged,
            // The installation may be waiting for the checkpoint that this purge belongs to.
            () = self.progress.installs() => Ok(()),
        }
    }
}

/// Waits until the only replica of a group leads it, and has applied its log.
async fn wait_until_it_leads(raft: &Raft<Types, Machine>) -> Result<(), WaitError> {
    let leads = |metrics: &RaftMetrics<Types>| {
        let applied = metrics.last_applied.map(|id| id.index);
        metrics.current_leader == Some(ALONE) && applied == metrics.last_log_index
    };
    raft.wait(Some(PATIENCE)).metrics(leads, "a leader that has applied its log").await.map(drop)
}

/// Initializes a group if the designated node died first. Several nodes may do so safely: they write the same first
/// entry.
async fn begin_later(raft: Raft<Types, Machine>, founders: BTreeSet<u64>) {
    sleep(BEGIN_TIME).await;
    if let Ok(false) = raft.is_initialized().await {
        // An error means that another node has initialized the group just now, or that the replica has ended.
        let _ = raft.initialize(founders).await;
    }
}

/// Proposes changes in order, and notifies `refused` when the group refuses one.
async fn propose_all(
    raft: Raft<Types, Machine>,
    mut proposals: UnboundedReceiver<Bytes>,
    refused: Arc<Notify>,
) {
    while let Some(changes) = proposals.recv().await {
        let Ok(mut written) = raft.client_write_many([Change(changes)]).await else { return };
        let refused = Arc::clone(&refused);
        tokio::spawn(async move {
            if let Some(Ok(Err(_))) = written.next().await {
                refused.notify_one();
            }
        });
    }
}
