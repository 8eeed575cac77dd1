//! Catches this node up with a group's commit index, whichever node leads. Followers otherwise learn of commits with a
//! short delay.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftMetrics;
use tokio::time::{sleep, timeout};

use super::Replicas;
use super::replica::Replica;
use crate::consensus::committed;
use crate::group::Types;
use crate::link::kind::READ;
use crate::link::{Frame, Purpose};

/// How long a leader may take to answer.
const ANSWER_TIME: Duration = Duration::from_secs(1);

/// The delay between attempts.
const PAUSE: Duration = Duration::from_millis(20);

impl Replicas {
    /// Waits until this node has applied everything that a group had committed before the call. Returns false after
    /// `patience`, which includes the wait for a replica.
    pub fn catch_up(&self, group: u16, patience: Duration) -> bool {
        let Some((slot, runtime)) = self.slots.0.get(&group).zip(self.runtime.as_ref()) else {
            return false;
        };
        let caught_up = async {
            if let Some(replica) = slot.wait_for_replica().await {
                replica.catch_up().await;
            }
        };
        runtime.block_on(async { timeout(patience, caught_up).await }).is_ok()
    }
}

impl Replica {
    async fn catch_up(&self) {
        let index = loop {
            match self.committed().await {
                Some(index) => break index,
                None => sleep(PAUSE).await,
            }
        };
        let has_all = |metrics: &RaftMetrics<Types>| metrics.last_applied.is_some_and(|id| id.index >= index);
        // An error means that the replica has ended.
        let _ = self.raft.wait(None).metrics(has_all, "what was committed").await;
    }

    /// The last entry that the group has committed; `None` while no leader responds.
    async fn committed(&self) -> Option<u64> {
        if let Some(index) = committed(&self.raft).await {
            return Some(index);
        }
        let leader = self.raft.metrics().borrow_watched().current_leader?;
        let question = Frame { kind: READ, group: self.group, ..Frame::default() };
        let asked = self.peers.as_ref()?.ask(leader, Purpose::Control, question);
        let answer = timeout(ANSWER_TIME, asked).await.ok()?.ok()?;
        answer[..].try_into().ok().map(u64::from_le_bytes)
    }
}
