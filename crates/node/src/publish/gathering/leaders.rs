//! Messages for queues of replication groups: sessions send them to the group's leader, which puts them into its
//! queues.

use std::sync::Arc;

use bytes::Bytes;
use posthouse_cluster::lanes::Messages;
use posthouse_model::ids::{QueueId, Seq};
use posthouse_model::message::chunk::{Chunk, Records};
use posthouse_model::queue_record::attempts::{AttemptRange, Attempts};
use posthouse_model::queue_settings::durability::Durability;

use super::enqueue::Enqueuer;
use super::{BATCH_BYTES_MAX, Publisher, Slot, SlotId};
use crate::broker::Broker;
use crate::cluster::remote::Outgoing;
use crate::queue::handle::{Machine, QueueHandle};
use crate::session::waker::SessionWaker;

impl Enqueuer {
    /// Sends a slot's messages to the leaders of its queues. Returns a queue whose publishers must wait, if any.
    pub(super) fn hand_to_leaders(
        &mut self,
        slot: &Slot,
        shared: Option<&Arc<Chunk>>,
    ) -> Option<Arc<QueueHandle>> {
        let (records, count) = match shared {
            Some(chunk) => (Messages::records_of(chunk.clone()), chunk.count()),
            None => (Bytes::copy_from_slice(slot.builder.bytes()), slot.builder.count()),
        };
        let mut pressed = None;
        let broker = self.broker.clone();
        while let Some(queue) = self.led.pop() {
            let Some(shard) = broker.replicated_shard_of(&queue) else { continue };
            let of_shard = self.led.extract_if(.., |other| other.definition.group == queue.definition.group);
            let queues: Vec<_> = of_shard.chain([queue.clone()]).collect();
            pressed = queues.iter().find(|queue| shard.is_throttling(queue.id)).cloned().or(pressed);
            let messages = Outgoing {
                queues,
                is_numbered: slot.numbered,
                // Messages for a queue that was replaced since have no origins: a refusal would go unnoticed.
                must_enter: !slot.tracked,
                failures: 0,
                source: None,
                connected_at: self.connected_at,
                count,
                records: records.clone(),
                origins: slot.origins.clone(),
            };
            self.handed = shard.publish(messages, &self.session);
            self.effects.sessions.push(shard.waker().clone());
        }
        pressed
    }

    /// Records earlier delivery failures for the batches that were proposed to a queue after those `before`.
    #[cold]
    pub(super) fn inherit_failures(
        &mut self,
        queue: &QueueHandle,
        machine: &mut Machine,
        before: &[(Seq, Seq)],
    ) {
        let Some(machine) = machine.queue() else { return };
        let attempts = Attempts { failed: self.failures, acquired: 0 };
        let mut new = machine.proposed_batches();
        new.retain(|&(first, last)| {
            before.binary_search(&(first, last)).is_err()
                && machine.inherit_failures(first, last, self.failures)
        });
        let ranges = new.into_iter().map(|(first, last)| AttemptRange { first, last, attempts });
        self.effects.returned(queue, ranges.collect(), Vec::new());
    }
}

impl Publisher {
    /// Creates the publisher of a leader, which enqueues the messages of all sessions to the queues it leads.
    pub(crate) fn of_leader(broker: Arc<Broker>, waker: Arc<SessionWaker>) -> Self {
        Self { is_of_leader: true, ..Self::new(broker, waker) }
    }

    /// Sets [`Messages::connected_at`] for all later messages.
    pub(crate) fn set_connected_at(&mut self, entry: u64) {
        let mut enqueuer = self.take_enqueuer();
        enqueuer.connected_at = entry;
        self.enqueuer = Some(enqueuer);
    }

    /// Appends a batch that a session has gathered. Their origins are their positions, from `first` on.
    pub(crate) fn append_records(&mut self, id: SlotId, messages: &Messages, first: u64) {
        let terms = self.enqueuer.as_ref().map(|enqueuer| (enqueuer.must_enter, enqueuer.failures));
        if terms.unwrap_or_default() != (messages.must_enter, messages.failures) {
            self.flush();
            let mut enqueuer = self.take_enqueuer();
            (enqueuer.must_enter, enqueuer.failures) = (messages.must_enter, messages.failures);
            self.enqueuer = Some(enqueuer);
        }
        let first_target = self.slots.get(id as usize).and_then(|slot| slot.targets.first());
        if let Some(target) = first_target.filter(|target| target.queue.is_shared_schedule()) {
            return self.append_waiting(&target.queue.clone(), &messages.records, first);
        }
        let mut rest = &messages.records[..];
        for (position, record) in (first..).zip(Records::new(&messages.records)) {
            let (bytes, after) = rest.split_at(record.len());
            rest = after;
            let Some(slot) = self.slots.get(id as usize) else { return };
            let full = slot.builder.bytes().len() + bytes.len() > BATCH_BYTES_MAX;
            let flips = slot.persistent != record.persistent() && slot.durability != Durability::Memory;
            if slot.builder.is_empty() || full || flips {
                self.prepare(id, record.persistent(), full || flips);
            }
            let slot = &mut self.slots[id as usize];
            slot.builder.copy_record_as(bytes, slot.builder.end_delta());
            slot.numbered |= messages.is_numbered;
            if slot.tracked {
                slot.origins.push((0, position));
            }
        }
    }

    /// The queue that throttles publishers, if any.
    pub(crate) fn pressed(&self) -> Option<QueueId> {
        self.pressed.as_ref().map(|queue| queue.id)
    }
}
