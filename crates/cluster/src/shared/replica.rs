//! Runs this node's replica of the group, and restarts it from the store when openraft stops with an error or a panic.
//!
//! That needs a state which equals the store. After a failure in the middle of a change, only a new process has one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use openraft::{Config, Raft, SnapshotPolicy};
use posthouse_model::lasting;
use posthouse_storage::meta::MetaStore;
use tokio::sync::{Mutex, watch};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{error, info, warn};

use super::log::SharedLog;
use super::machine::{Lent, Machine};
use super::{GROUP, SharedError, SharedOptions, bound, bypass_cuts, make_only_voter, proposals};
use crate::consensus::{Changing, Fence, Lost, Network, cause_of_stop, follow, stopped};
use crate::group::{Types, config};
use crate::peers::Peers;
use crate::tasks::Beat;

pub(super) type Replica = Raft<Types, Machine>;

/// All that a replica is started from.
pub(super) struct Supervisor {
    pub(super) store: Arc<MetaStore>,
    pub(super) state: Arc<Mutex<Lent>>,
    pub(super) peers: Peers,
    pub(super) options: SharedOptions,
    pub(super) changing: Changing,
    pub(super) is_stopping: AtomicBool,
    /// Why the replica cannot be restarted, once that is so.
    pub(super) breakdown: watch::Sender<Option<String>>,
    /// The log of the current replica.
    pub(super) log: posthouse_model::sync::Mutex<Option<SharedLog>>,
    /// The term after which the replica is ordered to [continue alone](super::recovery); 0 without an order.
    pub(super) recover_after: watch::Sender<u32>,
}

fn cannot_start(problem: impl ToString) -> SharedError {
    SharedError::Start(problem.to_string())
}

impl Supervisor {
    /// Starts a replica, and lets the other nodes reach it.
    pub(super) async fn start(&self) -> Result<Replica, SharedError> {
        let Self { store, peers, changing, .. } = self;
        let SharedOptions { timing, log_entries, wanted } = self.options.clone();
        let config = Config {
            snapshot_policy: SnapshotPolicy::LogsSinceLast(log_entries),
            max_in_snapshot_log_to_keep: log_entries,
            replication_lag_threshold: 4 * log_entries,
            ..(*config(&timing).map_err(cannot_start)?).clone()
        };
        let (log, marks) = SharedLog::open(store.clone())?;
        let machine = Machine::open(store.clone(), self.state.clone().lock_owned().await, &marks)?;
        let network = Network::<Bytes>::new(peers.clone(), GROUP);
        let raft = Raft::new(peers.identity().node, Arc::new(config), network, log.clone(), machine);
        let raft = Box::pin(raft).await.map_err(cannot_start)?;
        *self.log.lock() = Some(log.clone());
        peers.add_replica(GROUP, raft.clone(), (), Lost::default(), Fence::default());
        proposals::serve(peers, raft.clone());
        tokio::spawn(lasting::task("agreement", bound(raft.clone(), log)));
        tokio::spawn(lasting::task(
            "agreement",
            bypass_cuts(raft.clone(), peers.clone(), timing, changing.clone()),
        ));
        tokio::spawn(lasting::task(
            "agreement",
            follow(
                raft.clone(),
                move || wanted.borrow().clone(),
                (Lost::default(), changing.clone()),
                Beat::new(),
                "definitions".to_owned(),
            ),
        ));
        Ok(raft)
    }

    /// Replaces the current replica whenever it fails, or is ordered to continue alone.
    pub(super) async fn run(self: Arc<Self>, current: watch::Sender<Replica>) {
        let mut orders = self.recover_after.subscribe();
        loop {
            let raft = current.borrow().clone();
            let is_ordered = tokio::select! {
                () = stopped(&raft) => false,
                // openraft notices the end of its state machine only with the next entry.
                _ = self.state.lock() => false,
                _ = orders.changed() => true,
            };
            if self.is_stopping.load(Ordering::Acquire) {
                return;
            }
            let _ = raft.shutdown().await;
            if is_ordered {
                warn!(
                    "recovering the definitions from this node: changes that only the lost nodes had are gone"
                );
            } else {
                let problem = cause_of_stop(&raft);
                error!(problem, "replica of the definitions failed: it has stepped down, and is restarted");
            }
            // A leader's lease relies on this replica not voting for so long.
            sleep(self.options.timing.election.end).await;
            if self.is_stopping.load(Ordering::Acquire) {
                return;
            }
            let alone_after = is_ordered.then(|| *orders.borrow_and_update());
            match self.restart(alone_after).await {
                Ok(raft) => _ = current.send_replace(raft),
                Err(problem) => {
                    self.breakdown.send_replace(Some(problem.to_string()));
                    return;
                }
            }
            if !is_ordered {
                info!("replica of the definitions restarted after its failure");
            }
        }
    }

    /// Starts the next replica. With a term, it is the only voter after that term.
    async fn restart(&self, alone_after: Option<u32>) -> Result<Replica, SharedError> {
        if self.state.lock().await.is_ahead_of_store {
            return Err(cannot_start("it has failed in the middle of a change"));
        }
        let (store, own) = (self.store.clone(), self.peers.identity().node);
        let prepare = move || {
            store.flush_stored()?;
            alone_after.map_or(Ok(()), |term| make_only_voter(&store, own, term))
        };
        spawn_blocking(prepare).await.map_err(cannot_start)??;
        self.start().await
    }
}
