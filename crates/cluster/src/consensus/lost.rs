//! Releases replicas that have lost records, or are about to discard them. Other replicas may rely on what such a
//! replica promised: a vote, or entries counted towards a majority. It therefore stays silent until the group has
//! removed it, and restarts with empty state behind a [fence](super::fence).
//!
//! A replica whose messages are damaged still has its log, and the group may need its vote. It first asks while it
//! runs, with the body `1`, and is removed but not released. It then stops, and asks like any other.
//!
//! The leader's answer has that fence:
//!
//! ```text
//! | term u32 | index u64 |
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use openraft::async_runtime::WatchReceiver;
use openraft::storage::RaftStateMachine;
use openraft::{Raft, ReadPolicy, ServerState};
use posthouse_model::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use crate::group::Types;
use crate::link::kind::LOST;
use crate::link::{Frame, Purpose};
use crate::log::entry::EntryId;
use crate::log::log_store::to_term;
use crate::peers::Peers;

/// How often a node asks whether its replica has been removed.
const PAUSE: Duration = Duration::from_millis(300);

/// How long the leader may take to answer.
const ANSWER_TIME: Duration = Duration::from_secs(2);

/// How long a request stays valid. A node that has crashed since may run its replica again.
const REQUEST_LIFETIME: Duration = Duration::from_secs(30);

/// The body of a request from a replica that still runs.
const STILL_RUNS: &[u8] = &[1];

/// The nodes that have reported a lost replica to the group's leader. Clones share the state.
#[derive(Clone, Default)]
pub(crate) struct Lost(Arc<Mutex<Nodes>>);

#[derive(Default)]
struct Nodes {
    /// The group's term.
    term: u64,
    /// Replicas to be removed, with the time of their last request. Cleared when the term ends: their nodes ask the
    /// next leader, and may have rejoined by the time this replica leads again.
    there: BTreeMap<u64, Instant>,
    /// Like `there`, for damaged replicas that still run.
    damaged: BTreeMap<u64, Instant>,
    /// Replicas that were removed and must be added again.
    out: BTreeSet<u64>,
}

impl Nodes {
    /// Clears the pending removals that have expired, or all if the term has changed.
    fn enter(&mut self, term: u64) {
        let is_same_term = std::mem::replace(&mut self.term, term) == term;
        for requests in [&mut self.there, &mut self.damaged] {
            requests.retain(|_, asked| is_same_term && asked.elapsed() < REQUEST_LIFETIME);
        }
    }

    /// Records a node's request.
    fn note(&mut self, node: u64, still_runs: bool, is_removed: bool) {
        if still_runs {
            self.damaged.insert(node, Instant::now());
            self.out.insert(node);
            return;
        }
        self.damaged.remove(&node);
        if is_removed {
            self.there.remove(&node);
            self.out.insert(node);
        } else {
            self.out.remove(&node);
            self.there.insert(node, Instant::now());
        }
    }
}

impl Lost {
    /// Handles a node's request to be removed. Answers with its fence if this replica leads the group and has
    /// committed the removal.
    pub(super) async fn ask<M: RaftStateMachine<Types>>(
        self,
        node: u64,
        body: Bytes,
        raft: Raft<Types, M>,
    ) -> Option<Bytes> {
        // A partitioned leader may have stale membership.
        raft.ensure_linearizable(ReadPolicy::ReadIndex).await.ok()?;
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let leads = metrics.state == ServerState::Leader;
        let fence = metrics.last_applied.filter(|id| leads && id.leader_id.term == metrics.current_term)?;
        let (since, members) = (metrics.membership_config.log_id(), metrics.membership_config.membership());
        let mut lost = self.0.lock();
        lost.enter(metrics.current_term);
        // Not even as a learner: the leader would remember which entries it had.
        let is_removed = Some(fence) >= *since && members.get_node(&node).is_none();
        lost.note(node, body == STILL_RUNS, is_removed);
        let term = to_term(fence.leader_id.term).ok()?;
        is_removed.then(|| [&term.to_le_bytes()[..], &fence.index.to_le_bytes()].concat().into())
    }

    /// The damaged replicas that have asked to be removed in this term.
    pub(super) fn damaged(&self, term: u64) -> BTreeSet<u64> {
        let mut lost = self.0.lock();
        lost.enter(term);
        lost.damaged.keys().copied().collect()
    }

    /// Returns the target membership for this term, based on `wanted` or else on the current voters; `None` if no
    /// change is needed.
    pub(super) fn wanted(
        &self,
        term: u64,
        wanted: Option<&BTreeSet<u64>>,
        voters: &BTreeSet<u64>,
    ) -> Option<BTreeSet<u64>> {
        let mut lost = self.0.lock();
        lost.enter(term);
        let is_idle = lost.there.is_empty() && lost.out.is_subset(voters);
        let stay = || (!is_idle).then(|| voters | &lost.out);
        let mut wanted = wanted.cloned().or_else(stay)?;
        if lost.there.keys().any(|node| wanted.contains(node)) {
            // Departing voters stay until their replacement is back and complete.
            wanted.extend(voters);
        }
        wanted.retain(|node| !lost.there.contains_key(node));
        // Damaged voters leave by a change of their own, which must hold up no other.
        wanted.retain(|node| voters.contains(node) || !lost.damaged.contains_key(node));
        Some(wanted)
    }
}

/// Waits until the group's leader has removed this node's replica, which must stay silent until then. Returns
/// its fence.
pub(crate) async fn wait_until_removed(peers: &Peers, group: u16) -> EntryId {
    let fence = |mut answer: Bytes| {
        Some(EntryId { term: answer.try_get_u32_le().ok()?, index: answer.try_get_u64_le().ok()? })
    };
    loop {
        if let Some(fence) = ask_all(peers, group, &[]).await.and_then(fence) {
            return fence;
        }
    }
}

/// Asks the group's leader to remove this node's replica, which keeps running. Returns whether it is removed.
pub(crate) async fn ask_to_leave(peers: &Peers, group: u16) -> bool {
    ask_all(peers, group, STILL_RUNS).await.is_some()
}

/// Asks each connected node until one answers. Pauses if none does.
async fn ask_all(peers: &Peers, group: u16, body: &'static [u8]) -> Option<Bytes> {
    for node in peers.connected() {
        let question = Frame { kind: LOST, group, body: Bytes::from_static(body), ..Frame::default() };
        if let Ok(Ok(answer)) = timeout(ANSWER_TIME, peers.ask(node.node, Purpose::Control, question)).await {
            return Some(answer);
        }
    }
    sleep(PAUSE).await;
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_replicas_are_removed_and_added_again() {
        let (lost, all) = (Lost::default(), BTreeSet::from([1, 2, 3]));
        assert_eq!(lost.wanted(1, None, &all), None);
        lost.0.lock().there.insert(2, Instant::now());
        assert_eq!(lost.wanted(1, None, &all), Some([1, 3].into()));
        assert_eq!(lost.wanted(1, Some(&[1, 2, 4].into()), &all), Some([1, 3, 4].into()));
        *lost.0.lock() = Nodes { term: 1, out: [2].into(), ..Nodes::default() };
        assert_eq!(lost.wanted(1, None, &[1, 3].into()), Some(all.clone()));
        assert_eq!(lost.wanted(1, Some(&[1, 3].into()), &all), Some([1, 3].into()));
    }

    #[test]
    fn voter_is_not_removed_for_a_learner_that_is_lost() {
        let (lost, voters) = (Lost::default(), BTreeSet::from([1, 2, 3]));
        *lost.0.lock() = Nodes { term: 1, there: [(4, Instant::now())].into(), ..Nodes::default() };
        assert_eq!(lost.wanted(1, Some(&[1, 2, 4].into()), &voters), Some(voters.clone()));
        assert_eq!(lost.wanted(1, Some(&[1, 2, 5].into()), &voters), Some([1, 2, 5].into()));
    }

    #[test]
    fn replica_readded_by_another_leader_is_not_removed_again() {
        let (lost, all) = (Lost::default(), BTreeSet::from([1, 2, 3]));
        *lost.0.lock() = Nodes { term: 1, there: [(2, Instant::now())].into(), ..Nodes::default() };
        assert_eq!(lost.wanted(1, Some(&all), &all), Some([1, 3].into()));
        assert_eq!(lost.wanted(3, Some(&all), &all), Some(all.clone()));
    }
}
