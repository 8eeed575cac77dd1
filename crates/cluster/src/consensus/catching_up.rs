//! Catches a replica up with its group's commit index, whichever node leads. Followers otherwise learn of commits with
//! a short delay.

use std::time::Duration;

use openraft::Raft;
use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftMetrics;
use openraft::storage::RaftStateMachine;
use tokio::time::{sleep, timeout};

use super::service::committed;
use super::stopping::has_stopped;
use crate::group::Types;
use crate::link::kind::READ;
use crate::link::{Frame, Purpose};
use crate::peers::Peers;

/// How long a leader may take to answer.
const ANSWER_TIME: Duration = Duration::from_secs(1);

/// The delay between attempts.
const PAUSE: Duration = Duration::from_millis(20);

/// Waits until a replica has applied everything that its group had committed before the call. Returns false if
/// it stops first.
pub(crate) async fn catch_up<M: RaftStateMachine<Types>>(
    raft: &Raft<Types, M>,
    group: u16,
    peers: Option<&Peers>,
) -> bool {
    let index = loop {
        match commit_index(raft, group, peers).await {
            Some(index) => break index,
            None if has_stopped(raft) => return false,
            None => sleep(PAUSE).await,
        }
    };
    let has_all = |metrics: &RaftMetrics<Types>| metrics.last_applied.is_some_and(|id| id.index >= index);
    raft.wait(None).metrics(has_all, "what was committed").await.is_ok()
}

/// The last entry that the group has committed; `None` while no leader responds.
async fn commit_index<M: RaftStateMachine<Types>>(
    raft: &Raft<Types, M>,
    group: u16,
    peers: Option<&Peers>,
) -> Option<u64> {
    if let Some(index) = committed(raft).await {
        return Some(index);
    }
    let leader = raft.metrics().borrow_watched().current_leader?;
    let asked = peers?.ask(leader, Purpose::Control, Frame { kind: READ, group, ..Frame::default() });
    let answer = timeout(ANSWER_TIME, asked).await.ok()?.ok()?;
    answer[..].try_into().ok().map(u64::from_le_bytes)
}
