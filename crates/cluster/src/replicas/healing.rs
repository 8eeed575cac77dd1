//! Heals a replica that has *failed*: openraft has stopped, because an entry cannot be read or a task has panicked.
//!
//! The node follows at once. The replica's vote, the end of its log and its queues are still in memory, so it then
//! resumes after its last applied entry, and counts as [damaged](super::damage): it votes, sends snapshots in place of
//! earlier entries, and is replaced when the group can do without it. Discarding it at once would need a majority of
//! the others, which a group with one node down does not have.
//!
//! A replica that cannot resume, or fails again, stays silent and asks the group to release it. It tries both in turn.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use posthouse_model::fail_points;
use tokio::time::{sleep, timeout};
use tracing::{error, info};

use super::progress::{Position, Progress};
use super::replica::Replica;
use super::slot::Slot;
use super::{Members, ReplicasError};
use crate::consensus::{cause_of_stop, wait_until_removed};
use crate::log::log_store::to_log_id;
use crate::tasks::{spawn, spawn_blocking};

/// How long a silent replica waits for its release before it tries to resume again.
const RELEASE_TIME: Duration = Duration::from_secs(10);

/// The failures of a node's replicas of one group.
#[derive(Default)]
pub(super) struct Failures {
    count: AtomicU64,
    is_ongoing: AtomicBool,
}

impl Failures {
    pub(super) fn begin(&self) {
        if !self.is_ongoing.swap(true, Ordering::AcqRel) {
            self.count.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(super) fn end(&self) {
        self.is_ongoing.store(false, Ordering::Release);
    }

    /// Whether no replica has started since the last one.
    pub(super) fn is_ongoing(&self) -> bool {
        self.is_ongoing.load(Ordering::Acquire)
    }

    /// How many there were since the node started.
    pub(super) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }
}

impl Slot {
    /// Starts another replica in place of one that has failed and is retired.
    pub(super) async fn heal(
        self: &Arc<Self>,
        failed: &Replica,
        members: &Members,
    ) -> Result<(), ReplicasError> {
        let (group, problem) = (self.group, cause_of_stop(&failed.raft));
        self.failures.begin();
        error!(
            group,
            problem, "replica failed: it has stepped down, and is restarted and then replaced by a snapshot"
        );
        let mut position = self.as_follower(members, failed.progress.final_position()).await;
        let mut resumes_first = self.context.fitness.damaged.insert(group);
        loop {
            if std::mem::take(&mut resumes_first) {
                // A leader's lease relies on this replica not voting for so long.
                self.as_follower(members, sleep(members.timing.election.end)).await;
                if fail_points::skips("replica.resuming") {
                    resumes_first = true;
                    continue;
                }
            } else if self.as_follower(members, self.discard_if_released(members)).await? {
                return self.start_replica().await;
            }
            match self.resume(&mut position).await {
                Ok(()) => {
                    info!(group, "replica restarted after its failure");
                    return Ok(());
                }
                Err(problem) => {
                    error!(group, %problem, "failed replica cannot restart: waiting for the group to remove it")
                }
            }
        }
    }

    /// Returns whether the replica is discarded.
    async fn discard_if_released(&self, members: &Members) -> Result<bool, ReplicasError> {
        let released = timeout(RELEASE_TIME, wait_until_removed(&members.peers, self.group));
        let Ok(fence) = released.await else { return Ok(false) };
        self.discard_behind(fence).await?;
        info!(group = self.group, "replica removed: its messages are on other nodes");
        Ok(true)
    }

    /// Starts a replica whose queues are at `position`. An attempt that fails may have advanced them.
    pub(super) async fn resume(self: &Arc<Self>, position: &mut Position) -> Result<(), ReplicasError> {
        let (logs, group) = (Arc::clone(&self.context.logs), self.group);
        if logs.log(group)?.with(|log| log.purged()).map(to_log_id) > position.last_log_id {
            return Err(ReplicasError::of(group)("its queues lack entries that are purged"));
        }
        // openraft takes the log that it finds for durable.
        spawn_blocking(move || logs.sync()).await.map_err(ReplicasError::of(group))??;
        let progress = Arc::<Progress>::default();
        let (slot, resumed, shared) = (Arc::clone(self), position.clone(), Arc::clone(&progress));
        // In a task of its own, because it applies the entry again that may have caused a panic.
        let started = spawn(async move { slot.start_replica_at(Some(resumed), shared).await }).await;
        let started = started.map_err(ReplicasError::of(group)).flatten();
        if started.is_err() && progress.has_started.load(Ordering::Acquire) {
            progress.retire().await;
            *position = progress.final_position().await;
        } else if let Some(reached) = &*progress.ended_at.borrow() {
            position.clone_from(reached);
        }
        started
    }
}

#[cfg(test)]
impl super::Replicas {
    /// Lets openraft panic. With `is_repeat`, the replica counts as one that has failed before.
    pub(crate) fn cause_panic(&self, group: u16, is_repeat: bool) {
        let (replica, fitness) = (self.replica(group).unwrap(), Arc::clone(&self.context.fitness));
        let request = replica.raft.external_request(move |_| {
            if is_repeat {
                fitness.damaged.insert(group);
            }
            panic!("a bug in openraft");
        });
        self.runtime.as_ref().unwrap().block_on(request).unwrap();
    }

    /// Whether this node has ever discarded a replica of a group.
    pub(crate) fn has_discarded(&self, group: u16) -> bool {
        self.context.logs.has_begun_anew(group)
    }
}
