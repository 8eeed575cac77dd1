//! Keeps a replica that has restarted with empty state from breaking the promises of its earlier life.
//!
//! A node that was offline may still believe in a membership in which this replica votes, and so may the replica itself
//! while it receives the log again. An empty log would grant any vote, and could elect a leader that lacks committed
//! entries. So the replica persists a *fence*: an entry that the group committed after it had removed the replica. It
//! supports no candidate whose log ends before that entry, itself included, and no leader of an earlier term.
//!
//! That is as strict as the discarded log and vote were: every entry that the replica helped to commit precedes the
//! fence, and a candidate that has the fence knows that the earlier votes are void.

use openraft::storage::RaftStateMachine;
use openraft::type_config::alias::{LogIdOf, VoteOf};
use openraft::{Raft, RaftMetrics};

use crate::group::Types;
use crate::log::entry::EntryId;
use crate::log::log_store::to_log_id;

/// The fence of a replica; none if it has never discarded its state.
#[derive(Clone, Copy, Default)]
pub(crate) struct Fence(pub(crate) Option<EntryId>);

impl Fence {
    /// Whether the replica may vote for a candidate whose log ends with this entry.
    pub(super) fn allows_candidate(self, last: Option<LogIdOf<Types>>) -> bool {
        last >= self.0.map(to_log_id)
    }

    /// Whether the replica may follow this leader.
    pub(super) fn allows_leader(self, leader: &VoteOf<Types>) -> bool {
        self.0.is_none_or(|fence| leader.leader_id.term >= u64::from(fence.term))
    }

    /// Lets a replica stand for election once its log has reached the fence. Until then, elections must be disabled.
    pub(crate) async fn enable_elections<M: RaftStateMachine<Types>>(self, raft: Raft<Types, M>) {
        let (index, wait) = (self.0.map(|fence| fence.index), raft.wait(None));
        // A recovered group may have a shorter log, in a later term.
        let has_reached = |metrics: &RaftMetrics<Types>| {
            metrics.last_log_index >= index || self.allows_candidate(metrics.last_applied)
        };
        // An error means that the replica has ended.
        if wait.metrics(has_reached, "the fence").await.is_ok() {
            raft.runtime_config().elect(true);
        }
    }
}
