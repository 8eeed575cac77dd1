//! What a node knows of commits besides the books of its groups.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use posthouse_model::ids::Seq;
use posthouse_model::sync::Mutex;
use posthouse_storage::checkpoint::QueueState;
use posthouse_storage::engine::OWN_NOTES;
use posthouse_vhosts::commit::book::Book;
use posthouse_vhosts::commit::parts::{CommitId, Place};
use posthouse_vhosts::queue::capacity::Reservations;
use posthouse_vhosts::queue::handle::QueueHandle;

/// Deliveries of one queue.
pub(super) type OfQueue = (Arc<QueueHandle>, Vec<(Seq, Seq)>);

/// Deliveries by queue.
pub(super) type Deliveries = Vec<OfQueue>;

/// Commits that have happened, with the places that may not have finished them.
pub(super) type Decisions = Vec<(CommitId, Vec<Place>)>;

/// A node's own state of commits. Its locks are leaves.
#[derive(Default)]
pub struct Commits {
    /// That of its log.
    pub(crate) book: Book,
    /// Those that it coordinates.
    pub(super) running: Mutex<HashSet<CommitId>>,
    /// Those of the prepared parts in the places that it leads, by group; 0 for its log.
    claims: Mutex<BTreeMap<(u16, CommitId), Claim>>,
    /// Those that were decided before this start or leadership, by group.
    inherited: Mutex<BTreeMap<u16, Decisions>>,
}

/// What a prepared part keeps from others.
#[derive(Default)]
pub(super) struct Claim {
    pub(super) seized: Deliveries,
    /// Ends when it is dropped, which locks queues.
    pub(super) _capacity: Reservations,
    /// Whether the part was prepared before this start or leadership.
    pub(super) is_resumed: bool,
}

impl Commits {
    /// The notes of the node's log for a checkpoint, if there are any.
    pub fn state(&self) -> Option<QueueState> {
        let notes = self.book.notes();
        (!notes.is_empty()).then(|| QueueState::of_notes(OWN_NOTES, notes))
    }

    pub(super) fn put_inherited(&self, group: u16, decisions: Decisions) {
        self.inherited.lock().insert(group, decisions);
    }

    pub(super) fn take_inherited(&self, group: u16) -> Decisions {
        self.inherited.lock().remove(&group).unwrap_or_default()
    }

    pub(super) fn put_claim(&self, group: u16, id: CommitId, claim: Claim) {
        let earlier = self.claims.lock().insert((group, id), claim);
        drop(earlier);
    }

    pub(super) fn is_resumed(&self, group: u16, id: CommitId) -> bool {
        self.claims.lock().get(&(group, id)).is_some_and(|claim| claim.is_resumed)
    }

    pub(super) fn take_claim(&self, group: u16, id: CommitId) -> Claim {
        self.claims.lock().remove(&(group, id)).unwrap_or_default()
    }

    pub(super) fn drop_claims(&self, group: u16) {
        let claims: Vec<_> = self.claims.lock().extract_if(.., |(of, _), _| *of == group).collect();
        drop(claims);
    }
}
