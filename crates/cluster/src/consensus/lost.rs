//! Recovery of replicas that have lost records. Other replicas may rely on what such a replica promised: a vote, or
//! entries counted towards a majority. It therefore stays silent until the group has removed it as a voter, restarts
//! with empty state, and receives a snapshot and a vote like a new replica.
//!
//! Its old votes cannot be counted twice by then: the removal was persisted by a majority of the other replicas, which
//! no longer vote in any older term.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::storage::RaftStateMachine;
use openraft::{Instant, Raft, ServerState};
use posthouse_model::sync::Mutex;
use tokio::time::{sleep, timeout};

use crate::group::{Timing, Types};
use crate::link::kind::LOST;
use crate::link::{Frame, Purpose};
use crate::peers::Peers;

/// How often a node asks whether its replica has been removed, and the timeout of that request.
const PAUSE: Duration = Duration::from_millis(300);

/// The nodes that have reported a lost replica to the group's leader. Clones share the state.
#[derive(Clone, Default)]
pub(crate) struct Lost(Arc<Mutex<Nodes>>);

#[derive(Default)]
struct Nodes {
    /// The group's term.
    term: u64,
    /// Replicas to be removed. Cleared when the term ends: their nodes ask the next leader, and may have rejoined by
    /// the time this replica leads again.
    there: BTreeSet<u64>,
    /// Replicas that were removed and must be added again.
    out: BTreeSet<u64>,
}

impl Nodes {
    /// Clears the pending removals if the term has changed.
    fn enter(&mut self, term: u64) {
        if std::mem::replace(&mut self.term, term) != term {
            self.there.clear();
        }
    }
}

impl Lost {
    /// Handles a node's report of a lost replica. Returns true if this replica leads the group, and the node is no
    /// longer a voter and counts as new.
    pub(super) fn ask<M: RaftStateMachine<Types>>(&self, node: u64, raft: &Raft<Types, M>) -> bool {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        // A partitioned leader may have stale membership.
        let is_answered =
            metrics.last_quorum_acked.is_some_and(|at| at.elapsed() < Timing::default().election.end);
        if metrics.state != ServerState::Leader || !is_answered {
            return false;
        }
        let (since, members) = (metrics.membership_config.log_id(), metrics.membership_config.membership());
        let has_vote = members.voter_ids().any(|voter| voter == node);
        let has_entries =
            metrics.replication.as_ref().is_some_and(|all| all.get(&node).copied().flatten().is_some());
        let is_out = metrics.last_applied >= *since && !has_vote && !has_entries;
        let mut lost = self.0.lock();
        lost.enter(metrics.current_term);
        let Nodes { there, out, .. } = &mut *lost;
        let (before, now) = if is_out { (there, out) } else { (out, there) };
        before.remove(&node);
        now.insert(node);
        is_out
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
        wanted.cloned().or_else(stay).map(|wanted| &wanted - &lost.there)
    }
}

/// Waits until the group's leader has removed this node's replica, which must stay silent until then.
pub(crate) async fn wait_until_removed(peers: &Peers, group: u16) {
    loop {
        for node in peers.connected() {
            let question = Frame { kind: LOST, group, ..Frame::default() };
            if let Ok(Ok(_)) = timeout(PAUSE, peers.ask(node.node, Purpose::Control, question)).await {
                return;
            }
        }
        sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_replicas_are_removed_and_added_again() {
        let (lost, all) = (Lost::default(), BTreeSet::from([1, 2, 3]));
        assert_eq!(lost.wanted(1, None, &all), None);
        lost.0.lock().there.insert(2);
        assert_eq!(lost.wanted(1, None, &all), Some([1, 3].into()));
        assert_eq!(lost.wanted(1, Some(&[1, 2, 4].into()), &all), Some([1, 4].into()));
        *lost.0.lock() = Nodes { term: 1, out: [2].into(), ..Nodes::default() };
        assert_eq!(lost.wanted(1, None, &[1, 3].into()), Some(all.clone()));
        assert_eq!(lost.wanted(1, Some(&[1, 3].into()), &all), Some([1, 3].into()));
    }

    #[test]
    fn replica_readded_by_another_leader_is_not_removed_again() {
        let (lost, all) = (Lost::default(), BTreeSet::from([1, 2, 3]));
        *lost.0.lock() = Nodes { term: 1, there: [2].into(), ..Nodes::default() };
        assert_eq!(lost.wanted(1, Some(&all), &all), Some([1, 3].into()));
        assert_eq!(lost.wanted(3, Some(&all), &all), Some(all.clone()));
    }
}
