//! Determines when a node can rely on its replica being the group's leader.
//!
//! A replica acts as leader once it has applied all earlier commits and a majority has responded recently. Otherwise
//! another leader may already exist.
//!
//! In a healthy cluster, each group is led by its preferred leader, which spreads the load evenly.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftMetrics;
use openraft::type_config::alias::LogIdOf;
use openraft::{Instant, Raft};
use tokio::sync::Notify;
use tokio::time::{Instant as TokioInstant, timeout};

use super::Apply;
use super::machine::Machine;
use super::progress::Progress;
use crate::group::{Timing, Types};

/// How often a replica checks its role.
const INTERVAL: Duration = Duration::from_millis(50);
/// How many entries a follower may lag and still be made leader.
const LAG: u64 = 1000;

/// A replica's role in its group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// The leader, which decides on changes.
    Leads {
        /// The term, which no other leader has.
        term: u32,
    },
    /// A follower, which applies the leader's changes.
    Follows {
        /// The leader's node, if known.
        leader: Option<u64>,
    },
}

/// Reports a replica's role changes to the node.
pub(super) struct Watch {
    pub(super) group: u16,
    pub(super) raft: Raft<Types, Machine>,
    pub(super) apply: Arc<dyn Apply>,
    pub(super) progress: Arc<Progress>,
    /// Signals that the group refused a change; later changes must not be applied either.
    pub(super) refused: Arc<Notify>,
    pub(super) timing: Timing,
}

impl Watch {
    /// Reports each role change to the node, for as long as the replica runs.
    pub(super) async fn run(self) {
        let metrics = self.raft.metrics();
        let mut role = Role::Follows { leader: None };
        let (mut calm_since, mut patience) = (TokioInstant::now(), self.timing.calm);
        loop {
            let was_refused = timeout(INTERVAL, self.refused.notified()).await.is_ok();
            let (next, is_calm) = {
                let metrics = metrics.borrow_watched();
                if metrics.running_state.is_err() {
                    return;
                }
                let next =
                    if was_refused { Role::Follows { leader: None } } else { self.role(&metrics, role) };
                (next, self.is_calm(&metrics))
            };
            if next != role {
                let _turn = self.progress.turn.lock().await;
                self.apply.change_role(self.group, next);
                role = next;
            }
            if !(is_calm && matches!(role, Role::Leads { .. })) {
                calm_since = TokioInstant::now();
            } else if calm_since.elapsed() > patience {
                // If the transfer fails, the nodes elect a leader, and the next attempt backs off.
                patience *= 2;
                if let Some(home) = home(self.raft.voter_ids(), self.group) {
                    let _ = self.raft.trigger().transfer_leader(home).await;
                }
            }
        }
    }

    /// How long a leader can rely on the last answers.
    fn lease(&self) -> Duration {
        self.timing.election.end
    }

    /// Whether another node is the preferred leader, and all replicas are responsive and nearly caught up.
    fn is_calm(&self, metrics: &RaftMetrics<Types>) -> bool {
        let (Some(answered), Some(replicated)) = (&metrics.heartbeat, &metrics.replication) else {
            return false;
        };
        let last = metrics.last_log_index.unwrap_or_default();
        let is_caught_up =
            |id: &Option<_>| id.as_ref().is_some_and(|id: &LogIdOf<Types>| id.index + LAG > last);
        let voters = metrics.membership_config.membership().voter_ids();
        home(voters, self.group) != Some(metrics.id)
            && answered.values().all(|at| at.as_ref().is_some_and(|at| at.elapsed() < self.lease()))
            && replicated.values().all(is_caught_up)
    }

    fn role(&self, metrics: &RaftMetrics<Types>, before: Role) -> Role {
        let other = metrics.current_leader.filter(|leader| *leader != metrics.id);
        let follows = Role::Follows { leader: other };
        let voters = metrics.membership_config.membership().voter_ids().count();
        let is_answered =
            voters == 1 || metrics.last_quorum_acked.is_some_and(|at| at.elapsed() < self.lease());
        if metrics.state != ServerState::Leader || !is_answered {
            return follows;
        }
        let Ok(term) = u32::try_from(metrics.current_term) else { return follows };
        let leads = Role::Leads { term };
        // A leader proposes nothing before it leads, so this stays true.
        let has_applied_all = metrics.last_applied.is_some_and(|id| {
            id.leader_id.term == metrics.current_term && Some(id.index) == metrics.last_log_index
        });
        if before == leads || has_applied_all { leads } else { follows }
    }
}

/// Returns a group's preferred leader.
fn home(voters: impl Iterator<Item = u64>, group: u16) -> Option<u64> {
    let voters: BTreeSet<_> = voters.collect();
    let turn = usize::from(group).checked_rem(voters.len())?;
    voters.into_iter().nth(turn)
}
