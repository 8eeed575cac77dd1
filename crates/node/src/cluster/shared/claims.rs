//! Settles who gets the name of a new queue or exchange, before any node creates it.
//!
//! A client's node proposes the definition without applying it. All nodes adopt the first one that is committed, and
//! each client's declaration then runs against that winner, as on a standalone broker. A loser never exists, so it has
//! no owner, consumers or confirmed messages.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use bytes::Bytes;
use posthouse_model::errors::BrokerError;
use posthouse_model::name::Name;
use posthouse_model::sync::Mutex;
use posthouse_storage::meta::{MetaError, MetaOp, MetaPos, MetaTable};
use posthouse_vhosts::connection::reply::Reply;
use posthouse_vhosts::connection::waker::{Inbox, SessionWaker};
use posthouse_vhosts::monitoring::events;
use posthouse_vhosts::queue::handle::QueueHandle;

use super::occupancy::{is_as_proposed, put_candidates};
use super::ops::{self, Key};
use super::progress::Stage;
use super::tables::names;
use super::{Definitions, PATIENCE};
use crate::actions::AdminError;
use crate::cluster::replicated::choosing::Candidate;
use crate::session::client::Client;

/// A client proposes again if the winner is gone already. The limit is for a winner that this node cannot adopt.
const PROPOSALS_MAX: u8 = 100;

/// Transient queues of this node whose clients were gone when they were created.
type Abandoned = Arc<Mutex<Vec<Arc<QueueHandle>>>>;

/// The progress of one declaration towards its name. Dropping it deletes an exclusive queue that was not taken.
#[derive(Debug, Default)]
pub struct Claim {
    proposal: Option<Arc<Proposal>>,
    proposals: u8,
    /// Whether the declaration has found its queue or exchange, rather than created it.
    pub existed: bool,
    /// Since when the name belongs to something that is about to be deleted.
    pub(crate) obstructed_since: Option<Instant>,
    /// Whether that is so, while other nodes are being asked.
    pub(crate) is_obstructed: Option<Reply<bool>>,
}

/// A definition that a client of this node has proposed.
#[derive(Debug)]
pub(super) struct Proposal {
    value: Vec<u8>,
    user: Name,
    pub(super) connection: u64,
    /// This node has created it.
    is_created: AtomicBool,
    /// It is decided, and the nodes have adopted the winner.
    is_settled: AtomicBool,
    /// The queue that was created, until its client takes it.
    pub(super) queue: Mutex<Option<Arc<QueueHandle>>>,
    abandoned: Abandoned,
}

/// This node's unsettled proposals.
#[derive(Default)]
pub(crate) struct Claims {
    proposals: Mutex<HashMap<Key, Vec<Arc<Proposal>>>>,
    pub(crate) abandoned: Abandoned,
}

impl Claim {
    /// Repeats a step such as [`Client::claim_queue`] until it succeeds, on a thread that may block.
    ///
    /// # Errors
    /// The step fails, or no majority of the nodes has answered in time.
    pub fn wait<T>(
        client: &mut Client,
        mut step: impl FnMut(&mut Client, &mut Self) -> Result<Option<T>, BrokerError>,
    ) -> Result<(Self, T), AdminError> {
        let (mut claim, begun) = (Self::default(), Instant::now());
        loop {
            if let Some(declared) = step(client, &mut claim)? {
                return Ok((claim, declared));
            }
            if !client.waker().wait_at_most(PATIENCE.saturating_sub(begun.elapsed())) {
                return Err(MetaError::Undecided(begun.elapsed().as_secs()).into());
            }
            client.waker().take(&mut Inbox::default());
        }
    }

    /// Whether it has created the queue or exchange.
    pub(crate) fn has_won(&self) -> bool {
        self.proposal.as_ref().is_some_and(|proposal| proposal.is_created.load(Ordering::Acquire))
    }

    /// Takes the queue that it has created. The caller deletes an exclusive one with its connection.
    pub(crate) fn take_queue(&mut self) -> Option<Arc<QueueHandle>> {
        self.proposal.as_ref()?.queue.lock().take()
    }

    /// Whether it waits for the cluster's decision.
    pub(crate) fn is_pending(&self) -> bool {
        self.proposal.as_ref().is_some_and(|proposal| !proposal.is_settled.load(Ordering::Acquire))
    }

    /// Whether it has lost too often.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.proposals >= PROPOSALS_MAX && !self.is_pending() && !self.has_won()
    }
}

impl Proposal {
    /// Adopts the definition as an action of the proposer.
    pub(super) fn create<T>(&self, adopt: impl FnOnce() -> T) -> T {
        let adopted = events::acting_first(&self.user, adopt);
        self.is_created.store(true, Ordering::Release);
        adopted
    }
}

impl Drop for Proposal {
    fn drop(&mut self) {
        self.abandoned
            .lock()
            .extend(self.queue.get_mut().take().filter(|queue| queue.definition.owner.is_some()));
    }
}

impl Claims {
    /// Returns the proposal of this node that a committed definition came from, unless that was adopted before.
    pub(super) fn winner(&self, key: &Key, value: &[u8]) -> Option<Arc<Proposal>> {
        // The values of rivals differ in their ids.
        let proposals = self.proposals.lock();
        let mut same = proposals.get(key)?.iter().filter(|proposal| is_as_proposed(&proposal.value, value));
        same.find(|proposal| !proposal.is_created.load(Ordering::Acquire)).cloned()
    }

    /// Returns the names of the queues that are proposed in a virtual host.
    pub(crate) fn queues_in(&self, vhost: &Name) -> Vec<Name> {
        let proposals = self.proposals.lock();
        let queues = proposals.keys().filter(|(table, _)| *table == MetaTable::Queues);
        let names = queues.filter_map(|(_, key)| names::<2>(key));
        names.filter(|[of, _]| **of == **vhost).map(|[_, name]| Name::truncated(&name)).collect()
    }

    fn settle(&self, key: &Key, proposal: &Arc<Proposal>, session: &SessionWaker) {
        let mut proposals = self.proposals.lock();
        if let Some(rivals) = proposals.get_mut(key) {
            rivals.retain(|rival| !Arc::ptr_eq(rival, proposal));
            if rivals.is_empty() {
                proposals.remove(key);
            }
        }
        drop(proposals);
        proposal.is_settled.store(true, Ordering::Release);
        session.position_passed();
    }
}

impl Definitions {
    /// Proposes a new definition for a client, whose session is woken once the name is settled. A queue gets the
    /// lightest of `groups`, if there are any.
    pub(crate) fn claim(&self, claim: &mut Claim, client: &Client, definition: MetaOp, groups: &[Candidate]) {
        let groups = (groups.len() > 1).then(|| put_candidates(groups));
        let change = Bytes::from(ops::encode(groups.iter().chain([&definition])));
        let (MetaOp::Put { table, key, value }, Some(group)) = (definition, self.group.get()) else { return };
        let proposal = Arc::new(Proposal {
            value,
            user: client.identity.user.clone(),
            connection: client.info.id,
            is_created: false.into(),
            is_settled: false.into(),
            queue: Mutex::default(),
            abandoned: self.claims.abandoned.clone(),
        });
        let key = (table, key);
        self.claims.proposals.lock().entry(key.clone()).or_default().push(proposal.clone());
        claim.proposal = Some(proposal.clone());
        claim.proposals = claim.proposals.saturating_add(1);

        let mut progress = self.progress.lock();
        let position = progress.propose_unapplied(change.len());
        // Under the lock, so that the order is that of the positions.
        group.propose(change);
        drop(progress);
        let (definitions, session) = (self.itself.clone(), client.waker().clone());
        let settle =
            move || _ = definitions.upgrade().inspect(|it| it.claims.settle(&key, &proposal, &session));
        self.when_adopted(Stage::Spread, MetaPos(position), Box::new(settle));
    }
}
