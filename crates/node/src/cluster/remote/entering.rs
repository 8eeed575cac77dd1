//! Enqueues, on a replication group's leader, the messages that nodes have published.

use std::collections::BTreeMap;
use std::sync::Arc;

use posthouse_cluster::lanes::{Batch, Messages, Source, Turn};
use posthouse_model::ids::QueueId;
use posthouse_model::message::record::{FLAG_MAYBE_DELIVERED, with_flags};

use super::Shard;
use crate::broker::Broker;
use crate::clock::now_ms;
use crate::cluster::replicated::GroupId;
use crate::cluster::replicated::groups::Groups;
use crate::publish::Publisher;
use crate::queue::handle::QueueHandle;

pub(super) struct BatchPublisher {
    group: GroupId,
    publisher: Publisher,
    /// The overlong queue for which publishers are throttled.
    pressed: Option<QueueId>,
    /// The latest term in which each group has moved messages here.
    terms: BTreeMap<u16, u32>,
}

impl BatchPublisher {
    pub(super) fn new(broker: &Arc<Broker>, shard: &Shard, group: GroupId) -> Self {
        let publisher = Publisher::of_leader(broker.clone(), shard.waker.clone());
        Self { group, publisher, pressed: None, terms: BTreeMap::new() }
    }

    /// Publishes a node's batch. The entry with its messages also records the batch's mark and refusals. Returns
    /// the queues that have refused messages of an MQTT client's earlier connection.
    pub(super) fn enter(
        &mut self,
        broker: &Broker,
        shard: &Shard,
        (node, turn): (u64, Turn),
        batch: &Batch,
    ) -> Vec<Arc<QueueHandle>> {
        let Some(groups) = broker.services().groups() else { return Vec::new() };
        if self.publisher.is_crowded() {
            self.publisher.forget_routes();
        }
        self.publisher.received_ms = now_ms();
        let slots = batch.parts.iter().map(|part| {
            // In log order.
            let mut queues = part.queues.to_vec();
            queues.sort_unstable();
            (self.publisher.slot(&queues, |id| broker.defined_queue(id)), fence_against(broker, part))
        });
        // Resolved first: waiting for a definition may take as long as an election.
        let slots: Vec<_> = slots.collect();
        groups.hold(self.group);
        let (mut position, mut outdated, mut fences) = (0, Vec::new(), Vec::new());
        for (part, (slot, fence)) in batch.parts.iter().zip(slots) {
            // Messages for deleted queues are dropped.
            match slot {
                _ if fence.is_some() => outdated.extend((position as u32..).take(part.count as usize)),
                Some(slot) if part.source.is_some_and(|source| self.is_deposed(groups, source)) => {
                    let records = with_flags(&part.records, FLAG_MAYBE_DELIVERED).into();
                    self.publisher.append_records(slot, &Messages { records, ..part.clone() }, position);
                }
                Some(slot) => self.publisher.append_records(slot, part, position),
                None => {}
            }
            fences.extend(fence);
            position += u64::from(part.count);
        }
        self.publisher.flush();
        let refused = self.publisher.take_refused().into_iter().map(|(_, position)| position as u32);
        let mark = turn.mark(refused.chain(outdated).collect());
        if let Some(mut recorder) = broker.services().recorder() {
            recorder.end_batch(self.group, &mark);
        }
        if let Some(queue) = self.publisher.pressed() {
            shard.receiver().press(node, queue);
            self.pressed = Some(queue);
        }
        fences
    }

    /// Whether a later leader may have moved the same messages, while these were on their way.
    fn is_deposed(&mut self, groups: &Groups, Source { group, term }: Source) -> bool {
        let latest = self.terms.entry(group).or_default();
        *latest = term.max(*latest);
        term < *latest || GroupId::new(group).and_then(|group| groups.term(group)) > Some(term.into())
    }

    /// Resumes publishers once their queue has capacity.
    pub(super) fn relieve(&mut self, shard: &Shard) {
        if let Some(queue) = self.pressed.filter(|_| !self.publisher.must_wait(now_ms())) {
            shard.receiver().relieve(queue);
            self.pressed = None;
        }
    }
}

/// The queue of marks by which an MQTT client has taken its session from the connection that sent these messages.
fn fence_against(broker: &Broker, part: &Messages) -> Option<Arc<QueueHandle>> {
    let queues = (part.connected_at > 0).then_some(&part.queues)?;
    let mut queues = queues.iter().filter_map(|&id| broker.vhosts().queue_by_id(id));
    queues.find(|queue| broker.is_fenced_off(queue, part.connected_at))
}
