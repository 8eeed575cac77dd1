//! Takes a node's consumers from a queue to its successor in another group, which has the same message numbers.

use posthouse_model::ids::{QueueId, Seq};
use posthouse_model::queue_record::attempts::AttemptRange;
use posthouse_queue::delivery::consumers::ConsumerId;

use super::{Consumers, RANGES_MAX, Settled};
use crate::consuming::consumer::Consumer;
use crate::consuming::{Ranges, Request};

/// All that a node's clients have of one queue.
#[derive(Debug)]
pub struct Movers {
    /// Each with the messages that it holds.
    consumers: Vec<(ConsumerId, Consumer, Ranges)>,
    held: Vec<(Seq, Seq)>,
    /// The held messages again, with their attempts and consumers.
    deliveries: Vec<(AttemptRange, ConsumerId)>,
    settled: Vec<Settled>,
}

impl Movers {
    /// The consumers.
    pub fn ids(&self) -> impl Iterator<Item = ConsumerId> {
        self.consumers.iter().map(|(id, ..)| *id)
    }
}

impl Settled {
    /// Whether it has come too late for its queue, given its number.
    fn is_returned(&self, number: u64, sealed: &[(QueueId, u64)]) -> bool {
        !self.ranges.is_empty() && sealed.iter().any(|&(queue, first)| queue == self.queue && first <= number)
    }
}

impl Consumers {
    /// Forgets so many of the oldest settlements, except those that sealed queues have not taken.
    pub(super) fn confirm(&mut self, count: usize, sealed: &[(QueueId, u64)]) {
        let confirmed = (self.answered + 1..).zip(self.settled.drain(..count));
        self.returned
            .extend(confirmed.filter(|(number, it)| it.is_returned(*number, sealed)).map(|(_, it)| it));
        sealed.clone_into(&mut self.sealed);
    }

    /// Whether confirmed settlements of a queue wait for its successor.
    pub fn has_returned(&self, queue: QueueId) -> bool {
        self.returned.iter().any(|settled| settled.queue == queue)
    }

    /// Whether it has deliveries or settlements that the successor of a queue must hear of before it delivers.
    pub fn has_claims_on(&self, queue: QueueId) -> bool {
        self.has_returned(queue)
            || self.settled.iter().any(|settled| settled.queue == queue)
            || self.held.iter().any(|(of, ranges)| of == queue && !ranges.is_empty())
    }

    /// Takes out what belongs to a sealed queue.
    pub fn move_out(&mut self, queue: QueueId) -> Movers {
        let mut settled: Vec<_> = self.returned.extract_if(.., |settled| settled.queue == queue).collect();
        for (number, open) in (self.answered + 1..).zip(&mut self.settled).filter(|(_, it)| it.queue == queue)
        {
            // As for a new leader: a requeue must not count twice.
            if open.was_sent && !open.is_returned(number, &self.sealed) {
                open.how.mark_repeated();
            }
            let ranges = std::mem::take(&mut open.ranges);
            settled.push(Settled { ranges, how: open.how.clone(), ..*open });
        }
        let (mut holders, held) = (self.holders.by_consumer(), self.held.take(queue, &[(0, Seq::MAX)]));
        let mut deliveries = Vec::new();
        self.holders.remove(queue, &held, |run, consumer| deliveries.push((run, consumer)));
        let mut consumers = Vec::new();
        for (id, consumer) in self.consumers.extract_if(.., |_, consumer| consumer.queue == queue) {
            self.probes.forget(id);
            consumers.push((id, consumer, holders.remove(&(queue, id)).unwrap_or_default().into()));
        }
        self.change(Request::Moved { queue });
        Movers { consumers, held, deliveries, settled }
    }

    /// Gives it to the successor, whose leader hears of it as a new leader would.
    pub fn move_in(&mut self, queue: QueueId, Movers { consumers, held, deliveries, settled }: Movers) {
        for ranges in held.chunks(RANGES_MAX) {
            self.held.add(queue, ranges);
            self.holds.push_back(Request::Hold { queue, ranges: ranges.into() });
        }
        self.settled.extend(settled.into_iter().map(|settled| Settled { queue, was_sent: false, ..settled }));
        deliveries.into_iter().for_each(|(run, consumer)| self.holders.add(queue, run, consumer));
        for (id, mut consumer, held) in consumers {
            consumer.reset();
            (consumer.queue, consumer.is_creditor) = (queue, false);
            consumer.announce(id, held).for_each(|request| self.change(request));
            self.consumers.insert(id, consumer);
            self.line_up(id);
        }
        self.change(Request::Moved { queue });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consuming::Settlement;
    use crate::consuming::consumers::How;

    #[test]
    fn returned_acknowledgements_do_not_outlive_the_recovery_of_their_group() {
        let (mut consumers, queue, how) =
            (Consumers::default(), QueueId(1), How::Settled(Settlement::Acknowledged));
        consumers.epoch.term = 1;
        consumers.settled.push_back(Settled { queue, ranges: vec![(4, 5)].into(), how, was_sent: true });
        consumers.confirm(1, &[(queue, 1)]);
        assert!(consumers.has_claims_on(queue));
        let mut recovered = consumers.epoch;
        recovered.term = crate::group::next_era(1);
        assert!(consumers.forget_if_recovered(recovered));
        assert!(consumers.move_out(queue).settled.is_empty());
    }
}
