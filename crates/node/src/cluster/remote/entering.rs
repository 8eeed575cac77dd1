//! Enqueues, on a replication group's leader, the messages that nodes have published.

use std::sync::Arc;

use posthouse_cluster::lanes::{Batch, Turn};
use posthouse_model::ids::QueueId;

use super::Shard;
use crate::broker::Broker;
use crate::clock::now_ms;
use crate::cluster::replicated::GroupId;
use crate::publish::Publisher;

pub(super) struct BatchPublisher {
    group: GroupId,
    publisher: Publisher,
    /// The overlong queue for which publishers are throttled.
    pressed: Option<QueueId>,
}

impl BatchPublisher {
    pub(super) fn new(broker: &Arc<Broker>, shard: &Shard, group: GroupId) -> Self {
        let publisher = Publisher::of_leader(broker.clone(), shard.waker.clone());
        Self { group, publisher, pressed: None }
    }

    /// Publishes a node's batch. The entry with its messages also records the batch's mark and refusals.
    pub(super) fn enter(&mut self, broker: &Broker, shard: &Shard, (node, turn): (u64, Turn), batch: &Batch) {
        let Some(groups) = broker.services().groups() else { return };
        if self.publisher.is_crowded() {
            self.publisher.forget_routes();
        }
        self.publisher.received_ms = now_ms();
        let slots = batch.parts.iter().map(|part| {
            // In log order.
            let mut queues = part.queues.to_vec();
            queues.sort_unstable();
            self.publisher.slot(&queues, |id| broker.defined_queue(id))
        });
        // Resolved first: waiting for a definition may take as long as an election.
        let slots: Vec<_> = slots.collect();
        groups.hold(self.group);
        let mut position = 0;
        for (part, slot) in batch.parts.iter().zip(slots) {
            // Messages for deleted queues are dropped.
            if let Some(slot) = slot {
                self.publisher.append_records(slot, part, position);
            }
            position += u64::from(part.count);
        }
        self.publisher.flush();
        let refused = self.publisher.take_refused().into_iter().map(|(_, position)| position as u32);
        let mark = turn.mark(refused.collect());
        if let Some(mut recorder) = broker.services().recorder() {
            recorder.end_batch(self.group, &mark);
        }
        if let Some(queue) = self.publisher.pressed() {
            shard.receiver().press(node, queue);
            self.pressed = Some(queue);
        }
    }

    /// Resumes publishers once their queue has capacity.
    pub(super) fn relieve(&mut self, shard: &Shard) {
        if let Some(queue) = self.pressed.filter(|_| !self.publisher.must_wait(now_ms())) {
            shard.receiver().relieve(queue);
            self.pressed = None;
        }
    }
}
