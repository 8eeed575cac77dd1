//! Continues the definitions on the surviving nodes, after the cluster has lost its majority for good.
//!
//! The rule is that of [any other group](crate::Replicas::recover): once all survivors refuse the lost nodes, the most
//! recent log becomes the only voter. The lost nodes cannot be removed from the list of members before that, so each
//! survivor stores its refusal by itself.
//!
//! ```text
//! request:    | step u8: 0 inspect, 1 refuse the lost nodes, 2 continue alone | term u32 | lost node u64 ... |
//! answer:     an inspection with one group, as in ../replicas/recovery/inspection.rs
//! shared_log: the key "refused node " and its id u64, big-endian, with an empty value
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use bytes::{Buf, BufMut, Bytes};
use futures_util::future::BoxFuture;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use posthouse_storage::meta::{MetaError, MetaOp, MetaStore, MetaTable};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::replica::{Replica, Supervisor};
use super::{GROUP, Shared, store_and_wait};
use crate::consensus::has_stopped;
use crate::group::next_era;
use crate::link::kind::RECOVER_DEFINITIONS;
use crate::link::{Frame, Purpose};
use crate::peers::{Answer, Service};
use crate::replicas::recovery::inspection::{Inspection, Need, ReplicaState, need_of};
use crate::replicas::recovery::{ANSWER_TIME, RecoveryError};
use crate::replicas::role::has_lease;

const REFUSED_PREFIX: &[u8] = b"refused node ";

/// The steps that a request can ask for.
const INSPECT: u8 = 0;
const REFUSE: u8 = 1;
const CONTINUE: u8 = 2;

/// Returns the lost nodes that this node has promised to refuse.
///
/// # Errors
/// The store cannot be read.
pub fn refused_nodes(store: &MetaStore) -> Result<Vec<u64>, MetaError> {
    let node_in = |key: &[u8]| Some(u64::from_be_bytes(key.strip_prefix(REFUSED_PREFIX)?.try_into().ok()?));
    Ok(store.scan(MetaTable::SharedLog)?.iter().filter_map(|(key, _)| node_in(key)).collect())
}

impl Shared {
    /// Checks that [`Self::recover`] can begin, and changes nothing.
    ///
    /// # Errors
    /// A remaining node does not answer, reaches a lost node, or knows a voter that is in neither set.
    pub fn check_lost<'a>(
        &'a self,
        remaining: &'a BTreeSet<u64>,
        lost: &'a BTreeSet<u64>,
    ) -> BoxFuture<'a, Result<(), RecoveryError>> {
        Box::pin(async move {
            let states = self.ask_all(remaining, request(INSPECT, 0, lost)).await?;
            let known = remaining | lost;
            match states.into_iter().max_by_key(|(_, state)| state.last) {
                Some((node, latest)) if latest.voters.iter().any(|voters| !voters.is_subset(&known)) => {
                    Err(RecoveryError::KnowsOtherMembers(node))
                }
                _ => Ok(()),
            }
        })
    }

    /// Makes the remaining nodes refuse the lost ones for good. If they cannot elect a leader, orders the one with the
    /// most recent log to continue alone. Does not wait for its election, and can be repeated.
    ///
    /// # Errors
    /// A remaining node does not answer, or reaches a lost node.
    pub fn recover<'a>(
        &'a self,
        remaining: &'a BTreeSet<u64>,
        lost: &'a BTreeSet<u64>,
    ) -> BoxFuture<'a, Result<(), RecoveryError>> {
        Box::pin(async move {
            let mut earlier_need = None;
            loop {
                let states = self.ask_all(remaining, request(REFUSE, 0, lost)).await?;
                let need = need_of(&states.iter().map(|(node, state)| (*node, state)).collect());
                // Two equal results show that no election was under way.
                if earlier_need.replace(need) == Some(need) {
                    let Need::Survivor(node) = need else { return Ok(()) };
                    let term = next_era(states.values().map(|state| state.term).fold(0, u32::max));
                    return self.ask_all(&[node].into(), request(CONTINUE, term, lost)).await.map(drop);
                }
                sleep(2 * self.supervisor.options.timing.election.end).await;
            }
        })
    }

    /// Sends a request to each of these nodes, which may include this one, and returns the states of their replicas.
    async fn ask_all(
        &self,
        nodes: &BTreeSet<u64>,
        request: Frame,
    ) -> Result<BTreeMap<u64, ReplicaState>, RecoveryError> {
        let peers = &self.supervisor.peers;
        let mut states = BTreeMap::new();
        for &node in nodes {
            let answer = async {
                match node == peers.identity().node {
                    true => self.supervisor.take_step(&self.raft(), request.body.clone()).await,
                    false => peers.ask(node, Purpose::Control, request.clone()).await.ok(),
                }
            };
            let answer = timeout(ANSWER_TIME, answer).await.ok().flatten();
            let mut inspection =
                answer.and_then(|bytes| Inspection::decode(bytes).ok()).ok_or(RecoveryError::Silent(node))?;
            if inspection.is_linked_with_lost {
                return Err(RecoveryError::Linked(node));
            }
            states.insert(node, inspection.groups.remove(&GROUP).ok_or(RecoveryError::Silent(node))?);
        }
        Ok(states)
    }
}

fn request(step: u8, term: u32, lost: &BTreeSet<u64>) -> Frame {
    let mut body = vec![step];
    body.put_u32_le(term);
    lost.iter().for_each(|node| body.put_u64_le(*node));
    Frame { kind: RECOVER_DEFINITIONS, body: body.into(), ..Frame::default() }
}

/// Returns the step, the term and the lost nodes of a request.
fn read_request(mut body: &[u8]) -> Option<(u8, u32, BTreeSet<u64>)> {
    let (step, term) = (body.try_get_u8().ok()?, body.try_get_u32_le().ok()?);
    Some((step, term, body.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect()))
}

/// Reads a request for a step in recovering the definitions.
#[cfg(feature = "fuzzing")]
pub fn fuzz(input: &[u8]) {
    let write = |(step, term, lost): &(u8, u32, BTreeSet<u64>)| request(*step, *term, lost).body;
    posthouse_model::fuzzing::round_trip(input, read_request, write);
}

impl Supervisor {
    /// Carries out a request, and returns the answer.
    async fn take_step(&self, raft: &Replica, body: Bytes) -> Option<Bytes> {
        let (step, term, lost) = read_request(&body)?;
        if step == REFUSE {
            store_and_wait(&self.store, lost.iter().copied().map(put_refusal).collect()).await.ok()?;
            lost.iter().for_each(|node| self.peers.forget(*node));
        }
        let refuses_lost = lost.iter().all(|node| self.peers.has_forgotten(*node));
        let is_linked_with_lost = lost.iter().any(|node| self.peers.is_linked(*node));
        let state = self.inspect(raft)?;
        // Several nodes may give the order, and a late one must not part the group again.
        if step == CONTINUE && state.term < term {
            self.recover_after.send_replace(term);
        }
        Some(Inspection { is_linked_with_lost, refuses_lost, groups: [(GROUP, state)].into() }.encode())
    }

    /// Describes the replica. Returns `None` while it restarts, because it may be about to become the only voter.
    fn inspect(&self, raft: &Replica) -> Option<ReplicaState> {
        let last = self.log.lock().as_ref()?.last();
        let metrics = raft.metrics().borrow_watched().clone();
        let term = u32::try_from(metrics.current_term).ok()?;
        let is_restarting = has_stopped(raft) || term < *self.recover_after.borrow();
        (!is_restarting).then(|| ReplicaState {
            term,
            runs: true,
            votes: last.is_some(),
            leads: metrics.state == ServerState::Leader && has_lease(&metrics, &self.options.timing),
            last,
            loss: None,
            voters: metrics.membership_config.membership().get_joint_config().clone(),
        })
    }
}

fn put_refusal(node: u64) -> MetaOp {
    let key = [REFUSED_PREFIX, &node.to_be_bytes()].concat();
    MetaOp::Put { table: MetaTable::SharedLog, key, value: Vec::new() }
}

/// Answers the requests of other survivors from now on.
pub(super) fn serve(supervisor: &Arc<Supervisor>, current: watch::Receiver<Replica>) {
    let survivor = Survivor { supervisor: Arc::downgrade(supervisor), current };
    supervisor.peers.serve(RECOVER_DEFINITIONS, Arc::new(survivor));
}

struct Survivor {
    supervisor: Weak<Supervisor>,
    current: watch::Receiver<Replica>,
}

impl Service for Survivor {
    fn answer(&self, _: u64, question: Frame) -> Answer {
        let (supervisor, raft) = (self.supervisor.upgrade(), self.current.borrow().clone());
        Box::pin(async move { supervisor?.take_step(&raft, question.body).await })
    }
}
