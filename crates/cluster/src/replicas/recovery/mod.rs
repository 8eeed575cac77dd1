//! Recovers the groups that have lost their majority for good, once the definitions have a leader.
//!
//! The lost nodes are removed from the cluster first. Nothing happens until every remaining node refuses them and has
//! no link with them, so their replicas cannot meet the recovered group. The most recent remaining replica then
//! becomes the only voter, like a [sole survivor](crate::membership::survivor), and the group grows back to its
//! placement. That is one entry in one log, so a recovery that is interrupted can be repeated.
//!
//! The order to that replica is `term u32`, after which it continues.

pub(crate) mod inspection;
mod stalemate;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::future::BoxFuture;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use super::replica::Replica;
use super::role::has_lease;
use super::slot::Slot;
use super::slots::Slots;
use super::survivor::make_only_voter;
use super::{Members, Replicas, ReplicasError};
use crate::group::next_era;
use crate::link::kind::{INSPECT, RECOVER, REMAINS};
use crate::link::{Frame, Purpose};
use crate::peers::{Answer, Service};
use crate::tasks::spawn_blocking;
use inspection::{Inspection, Need, ReplicaState, need_of};

/// How long a node may take to answer.
pub(crate) const ANSWER_TIME: Duration = Duration::from_secs(5);
/// How long all groups may take to get a leader.
const RECOVERY_TIME: Duration = Duration::from_secs(60);

/// A group that continues from one replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RecoveredGroup {
    /// The group.
    pub group: u16,
    /// The node of that replica.
    pub node: u64,
    /// The last entry that it had; `None` if no replica was left, so that the group's queues are empty.
    pub last_index: Option<u64>,
}

/// Why groups cannot be recovered now.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RecoveryError {
    /// This remaining node does not answer, and may have the most recent replica.
    Silent(u64),
    /// This remaining node has a link with a lost one.
    Linked(u64),
    /// This remaining node has more recent definitions, with members that the asking node does not know.
    KnowsOtherMembers(u64),
    /// These groups have got no leader in time.
    Leaderless(Vec<u16>),
}

impl Replicas {
    /// Checks that all remaining nodes answer, and that none of them reaches a lost one.
    ///
    /// # Errors
    /// That is not so.
    pub fn check_lost<'a>(
        &'a self,
        remaining: &'a BTreeSet<u64>,
        lost: &'a BTreeSet<u64>,
    ) -> BoxFuture<'a, Result<(), RecoveryError>> {
        Box::pin(async move {
            let Some(members) = &self.context.members else { return Ok(()) };
            Survivors::new(&self.slots, members).inspect_all(remaining, lost).await.map(drop)
        })
    }

    /// Recovers the groups that have no majority among the remaining nodes, after the cluster has removed the lost
    /// ones. Only groups for which `is_meant` holds count. Returns when all of them have a leader.
    ///
    /// # Errors
    /// Not all of them have; some may be recovered.
    pub fn recover<'a>(
        &'a self,
        remaining: &'a BTreeSet<u64>,
        lost: &'a BTreeSet<u64>,
        is_meant: &'a (dyn Fn(u16) -> bool + Sync),
    ) -> BoxFuture<'a, Result<Vec<RecoveredGroup>, RecoveryError>> {
        Box::pin(async move {
            let Some(members) = &self.context.members else { return Ok(Vec::new()) };
            let (survivors, begun) = (Survivors::new(&self.slots, members), Instant::now());
            let (mut needs, mut recovered) = (BTreeMap::new(), BTreeMap::new());
            loop {
                let nodes = survivors.inspect_all(remaining, lost).await?;
                let are_refused = nodes.values().all(|node| node.refuses_lost);
                for group in self.slots.groups().into_iter().filter(|group| is_meant(*group)) {
                    let replicas: BTreeMap<_, _> =
                        nodes.iter().filter_map(|(id, node)| Some((*id, node.groups.get(&group)?))).collect();
                    let need = if are_refused { need_of(&replicas) } else { Need::Time };
                    // Twice the same, so that no election was under way.
                    if needs.insert(group, need) == Some(need)
                        && let Need::Survivor(node) = need
                        && !recovered.contains_key(&group)
                    {
                        let term = next_era(replicas.values().map(|replica| replica.term).fold(0, u32::max));
                        let body = Bytes::copy_from_slice(&term.to_le_bytes());
                        survivors.ask(node, Frame { kind: RECOVER, group, body, ..Frame::default() }).await?;
                        let last_index =
                            replicas.get(&node).and_then(|replica| replica.last).map(|last| last.index);
                        recovered.insert(group, RecoveredGroup { group, node, last_index });
                    }
                }
                needs.retain(|_, need| *need != Need::Nothing);
                if needs.is_empty() {
                    return Ok(recovered.into_values().collect());
                }
                if begun.elapsed() > RECOVERY_TIME {
                    return Err(RecoveryError::Leaderless(needs.into_keys().collect()));
                }
                sleep(2 * members.timing.election.end).await;
            }
        })
    }
}

/// Both sides of the requests between the remaining nodes.
pub(super) struct Survivors {
    slots: Arc<Slots>,
    members: Members,
}

impl Survivors {
    pub(super) fn new(slots: &Arc<Slots>, members: &Members) -> Self {
        Self { slots: Arc::clone(slots), members: members.clone() }
    }

    async fn inspect_all(
        &self,
        remaining: &BTreeSet<u64>,
        lost: &BTreeSet<u64>,
    ) -> Result<BTreeMap<u64, Inspection>, RecoveryError> {
        let body: Bytes = lost.iter().flat_map(|node| node.to_le_bytes()).collect();
        let mut all = BTreeMap::new();
        for &node in remaining {
            let answer =
                self.ask(node, Frame { kind: INSPECT, body: body.clone(), ..Frame::default() }).await?;
            let inspection = Inspection::decode(answer).map_err(|_| RecoveryError::Silent(node))?;
            if inspection.is_linked_with_lost {
                return Err(RecoveryError::Linked(node));
            }
            all.insert(node, inspection);
        }
        Ok(all)
    }

    /// Asks a node, which may be this one.
    async fn ask(&self, node: u64, question: Frame) -> Result<Bytes, RecoveryError> {
        let peers = &self.members.peers;
        let answer = if node == peers.identity().node {
            self.serve(question)
        } else {
            timeout(ANSWER_TIME, peers.ask(node, Purpose::Control, question)).await.ok().and_then(Result::ok)
        };
        answer.ok_or(RecoveryError::Silent(node))
    }

    fn serve(&self, Frame { kind, group, mut body, .. }: Frame) -> Option<Bytes> {
        if kind == RECOVER {
            let (replica, term) = (self.slots.get(group)?.replica()?, body.try_get_u32_le().ok()?);
            // Several nodes may give the order, and a late one must not part the group again.
            if replica.log.with(|log| log.vote()).is_none_or(|vote| vote.term < term) {
                replica.progress.recover_after.send_replace(term);
            }
            return Some(Bytes::new());
        }
        if kind == REMAINS {
            let groups = [(group, self.slots.get(group)?.inspect_remains(&self.members)?)].into();
            return Some(Inspection { is_linked_with_lost: false, refuses_lost: false, groups }.encode());
        }
        let (peers, lost) =
            (&self.members.peers, || body.as_chunks().0.iter().copied().map(u64::from_le_bytes));
        // In this order: a node that is refused and has no link gets none later.
        let refuses_lost = lost().all(|node| peers.has_forgotten(node));
        let is_linked_with_lost = lost().any(|node| peers.is_linked(node));
        let groups =
            self.slots.all().into_iter().map(|slot| Some((slot.group, slot.inspect(&self.members)?)));
        Some(
            Inspection { is_linked_with_lost, refuses_lost, groups: groups.collect::<Option<_>>()? }.encode(),
        )
    }
}

impl Service for Survivors {
    fn answer(&self, _: u64, question: Frame) -> Answer {
        Box::pin(std::future::ready(self.serve(question)))
    }
}

impl Slot {
    /// Describes the replica; `None` while it has failed, because it may resume with the most recent log.
    fn inspect(&self, members: &Members) -> Option<ReplicaState> {
        let fence = self.context.logs.fence(self.group);
        let reported = self.context.reports.last(self.group).map_or(0, |report| report.term);
        let term = u32::try_from(reported).ok()?.max(fence.map_or(0, |fence| fence.term));
        let Some(replica) = self.replica() else {
            // One that is between two runs still has its log.
            let last = self.context.logs.log(self.group).ok()?.with(|log| log.last());
            return (!self.failures.is_ongoing()).then(|| ReplicaState {
                term,
                last,
                ..ReplicaState::default()
            });
        };
        let (last, metrics) = (replica.log.with(|log| log.last()), replica.raft.metrics());
        let metrics = metrics.borrow_watched();
        Some(ReplicaState {
            term: term.max(u32::try_from(metrics.current_term).ok()?),
            runs: true,
            votes: last.is_some() && last >= fence,
            leads: metrics.state == ServerState::Leader && has_lease(&metrics, &members.timing),
            last,
            loss: None,
            voters: metrics.membership_config.membership().get_joint_config().clone(),
        })
    }

    /// Starts a retired replica again, as the only voter of its group, in a term after `term`.
    pub(super) async fn continue_alone(
        self: &Arc<Self>,
        retired: &Replica,
        members: &Members,
        term: u32,
    ) -> Result<(), ReplicasError> {
        let mut position = self.as_follower(members, retired.progress.final_position()).await;
        let (group, last) = (self.group, retired.log.with(|log| log.last()));
        warn!(
            group,
            last_index = last.map(|last| last.index),
            "recovering a replication group from this replica: what only the lost nodes had is gone"
        );
        let (logs, members) = (Arc::clone(&self.context.logs), members.clone());
        let change = move || make_only_voter(&logs, group, &members, term).and_then(|()| Ok(logs.sync()?));
        spawn_blocking(change).await.map_err(ReplicasError::of(group))??;
        if last.is_some() { self.resume(&mut position).await } else { self.start_replica().await }
    }
}
