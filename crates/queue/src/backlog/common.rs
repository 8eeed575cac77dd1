//! The state that all backlogs of a queue share.

use std::sync::Arc;

use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::Records;
use posthouse_model::queue_settings::QueueSettings;
use posthouse_model::support::rare::Rare;

use crate::admission::values::Values;
use crate::delivery::amendments::Amendments;
use crate::delivery::groups::Groups;
use crate::delivery::selecting::search::Searches;
use crate::removal::moves::PendingMoves;
use crate::removal::removed::{Removed, RemovedCounts};
use crate::replication::proposals::Proposals;

/// The part of a queue that operations on one backlog need.
#[derive(Debug)]
pub(crate) struct Common<L> {
    pub(crate) settings: Arc<QueueSettings>,
    /// Messages that were removed without an acknowledgement and whose removal is not logged yet.
    pub(crate) removed: Removed,
    pub(crate) removed_counts: Rare<RemovedCounts>,
    /// Messages on their way to other queues; absent until there is one.
    pub(crate) moves: Option<Box<PendingMoves>>,
    /// Changes that are not committed yet, in replicated queues.
    pub(crate) proposals: Option<Box<Proposals>>,
    /// Which consumer has which message group, in queues with groups.
    pub(crate) groups: Option<Box<Groups>>,
    /// The places of consumers with a selector and of browsers; absent while there are none.
    pub(crate) searches: Option<Box<Searches>>,
    /// The values by which duplicates are found, in queues that drop them.
    pub(crate) values: Option<Box<Values>>,
    /// Headers that consumers have set; absent while there are none.
    pub(crate) amendments: Option<Box<Amendments>>,
    /// Places in segments that no chunk uses any more.
    pub(crate) released: Vec<L>,
    /// Delayed messages became ready, and no consumer was woken for it.
    pub(crate) freed: bool,
    /// Whether expired messages may have been spared for a consumer that is about to take them.
    pub(crate) spares: bool,
}

impl<L> Default for Common<L> {
    fn default() -> Self {
        Self {
            settings: QueueSettings::shared_default(),
            removed: Removed::default(),
            removed_counts: Rare::default(),
            moves: None,
            proposals: None,
            groups: None,
            searches: None,
            values: None,
            amendments: None,
            released: Vec::new(),
            freed: false,
            spares: false,
        }
    }
}

impl<L> Common<L> {
    /// Changes the queue's settings.
    pub(crate) fn set_settings(&mut self, settings: QueueSettings) {
        if settings.unique != self.values.is_some() {
            self.values = settings.unique.then(Box::default);
        }
        if settings.message_groups != self.settings.message_groups {
            // The queue is declared, so nothing was delivered before.
            self.groups = settings.message_groups.then(Box::default);
        }
        self.settings = settings.shared();
    }

    /// Forgets the groups of `first..=last`, which were removed: no consumer waits for them.
    #[inline]
    pub(crate) fn forget_groups(&mut self, first: Seq, last: Seq) {
        if let Some(groups) = &mut self.groups {
            groups.forget(first, last);
        }
    }

    /// Notes the values of records, the first of which gets that number.
    #[inline]
    pub(crate) fn note_values(&mut self, first: Seq, records: &[u8]) {
        if let Some(values) = &mut self.values {
            values.enter_all((first..).zip(Records::new(records)));
        }
    }

    /// Forgets the values of `first..=last`, which were removed. This includes messages being dead-lettered: they may
    /// be routed back to this queue, and must not count as duplicates of themselves.
    #[inline]
    pub(crate) fn forget_values(&mut self, first: Seq, last: Seq) {
        if let Some(values) = &mut self.values {
            values.forget(first, last);
        }
    }

    /// Returns its memory use in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        let groups = self.groups.as_ref().map_or(0, |groups| groups.memory_bytes());
        let moves = self.moves.as_ref().map_or(0, |moves| moves.memory_bytes());
        let proposals = self.proposals.as_ref().map_or(0, |proposals| proposals.memory_bytes());
        let values = self.values.as_ref().map_or(0, |values| values.memory_bytes());
        let searches = self.searches.as_ref().map_or(0, |searches| searches.memory_bytes());
        let amendments = self.amendments.as_ref().map_or(0, |amendments| amendments.memory_bytes());
        groups + moves + proposals + values + searches + amendments
    }
}
