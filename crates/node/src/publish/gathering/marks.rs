//! Enqueues the QoS 2 marks of messages that are delivered later. A session needs its marks at once.

use std::sync::Arc;

use posthouse_model::message::chunk::{Chunk, ChunkBuilder, Records};
use posthouse_model::message::record::{FLAG_DELIVERY_TIME, stamp};
use posthouse_vhosts::queue::handle::{Machine, QueueHandle};

use crate::publish::gathering::Slot;
use crate::publish::gathering::enqueue::{Arrival, Enqueuer};

impl Enqueuer {
    /// Appends messages that are scheduled or have a delivery time to a queue of marks. Returns their number, or none
    /// for other messages and queues.
    #[inline]
    pub(super) fn push_marks(
        &mut self,
        queue: &QueueHandle,
        machine: &mut Machine,
        slot: &Slot,
        shared: Option<&Arc<Chunk>>,
        arrival: Arrival,
    ) -> Option<u32> {
        if !queue.role.has_marks() {
            return None;
        }
        std::hint::cold_path();
        let (records, count, flags) = match shared {
            Some(chunk) => (chunk.bytes(), chunk.count(), chunk.flags()),
            None => (slot.builder.bytes(), slot.builder.count(), slot.builder.flags()),
        };
        let is_timed = flags & FLAG_DELIVERY_TIME != 0;
        if slot.waits.is_none() && !is_timed {
            return None;
        }
        // A full schedule refuses the last messages of a batch. Their marks would suppress the client's retries.
        let wanted = if slot.waits.is_some() { self.accepted } else { count };
        if wanted == count && !is_timed && machine.settings().priorities().has_one() {
            let Arrival { persistence, lsn, .. } = arrival;
            let first = machine.push_copied(0, records, count, persistence, lsn, &mut self.effects.consumers);
            if arrival.is_logged() {
                self.targets.add(queue, first);
            }
            return Some(count);
        }
        let mut marks = ChunkBuilder::default();
        for record in Records::new(records).take(wanted as usize) {
            let (flags, stamp) =
                (record.flags() & !FLAG_DELIVERY_TIME, stamp(arrival.now_ms, record.publisher()));
            marks.push(flags, stamp, record.route(), record.header(), record.body());
        }
        self.push_part((queue, None), machine, marks, arrival, false);
        Some(wanted)
    }
}
