//! A leader's part when a queue moves between groups: the sealed queue turns requests away, and its successor has a
//! roll call of its own.

use std::collections::BTreeSet;

use posthouse_model::ids::{QueueId, Seq};
use posthouse_queue::delivery::consumers::ConsumerId;

use super::{Leader, Node};
use crate::consuming::seat::{Application, Seat};
use crate::consuming::{Queues, Request};

/// The roll call of a queue that has come from another group.
#[derive(Default, Debug)]
pub(super) struct Arrival {
    reported: BTreeSet<u64>,
    roll: Vec<(u64, ConsumerId)>,
}

impl Leader {
    /// Whether a node has brought its consumers and holds to a queue that [is arriving](Queues::is_arriving).
    pub fn has_reported(&self, node: u64, queue: QueueId) -> bool {
        self.arrivals.get(&queue).is_some_and(|arrival| arrival.reported.contains(&node))
    }

    /// Adds the consumers of such a queue, in the order that they had before.
    pub fn end_arrival(&mut self, queue: QueueId, queues: &mut impl Queues) {
        let Arrival { roll, .. } = self.arrivals.remove(&queue).unwrap_or_default();
        self.admit_by_rank(roll, queues);
    }

    pub(super) fn enrol_arriving(
        &mut self,
        (node, consumer): (u64, ConsumerId),
        queue: QueueId,
        application: Application,
    ) {
        let Some(known) = self.nodes.get_mut(&node) else { return };
        let rank = application.standing.as_ref().map_or(0, |standing| standing.rank);
        let mut seat = Seat::new(queue, application);
        (seat.rank, self.last_rank) = (rank, self.last_rank.max(rank));
        known.consumers.insert(consumer, seat);
        self.arrivals.entry(queue).or_default().roll.push((node, consumer));
    }

    pub(super) fn note_moved(&mut self, node: u64, queue: QueueId, queues: &mut impl Queues) {
        if let Some(known) = self.nodes.get_mut(&node).filter(|_| queues.is_sealed(queue)) {
            known.notices.sealed.retain(|(sealed, _)| *sealed != queue);
            known.held.take(queue, &[(0, Seq::MAX)]);
            for (id, _) in known.consumers.extract_if(.., |_, seat| seat.queue == queue) {
                queues.detach(node, id, queue);
            }
        } else if queues.is_arriving(queue) {
            self.arrivals.entry(queue).or_default().reported.insert(node);
        }
    }
}

impl Node {
    /// Returns whether a request is for a sealed queue. The node makes it again to the successor.
    pub(super) fn turns_away(&mut self, request: &Request, queues: &impl Queues) -> bool {
        match request {
            Request::Hold { queue, .. } => queues.is_sealed(*queue),
            Request::Attach { queue, .. } => queues.is_sealed(*queue) && queues.lives_on(*queue),
            Request::Settle { number, queue, ranges, .. } | Request::Amend { number, queue, ranges, .. } => {
                queues.is_sealed(*queue) && self.return_settlement(*number, *queue, ranges.is_empty())
            }
            Request::RepeatRequeue { number, queue, .. } => {
                queues.is_sealed(*queue) && self.return_settlement(*number, *queue, false)
            }
            _ => false,
        }
    }

    /// Tells the node that a sealed queue has not taken a settlement. Returns false if the settlement came before.
    fn return_settlement(&mut self, number: u64, queue: QueueId, is_void: bool) -> bool {
        let is_new = self.is_first_time(number);
        if is_new && !is_void && self.notices.sealed.iter().all(|(sealed, _)| *sealed != queue) {
            self.notices.sealed.push((queue, number));
        }
        is_new
    }
}
