//! Operations that only the leader of a queue in a cluster needs, because clients get their deliveries later than it
//! makes them, and keep them longer than it leads.

use std::sync::Arc;

use posthouse_model::ids::Seq;
use posthouse_model::queue_record::attempts::AttemptRange;
use posthouse_queue::delivery::consumers::ConsumerId;

use crate::queue::handle::QueueHandle;
use crate::queue::services::Services;
use crate::queue::update::{Ranges, update, update_current};
use crate::queue::{expiry, paging};

/// Marks the ready messages in these ranges as unacknowledged, because they were delivered to clients of another node
/// before a restart or a lost connection. Returns the marked ranges.
pub fn mark_delivered(services: &Services, queue: &Arc<QueueHandle>, ranges: &Ranges) -> Vec<(Seq, Seq)> {
    let claimed = update_current(services, queue, |state, _| {
        let mut claimed = Vec::new();
        if let Some(machine) = state.machine.queue() {
            ranges.iter().for_each(|&(first, last)| machine.mark_delivered(first, last, &mut claimed));
        }
        claimed
    });
    let claimed = claimed.unwrap_or_default();
    restore_groups(services, queue, &claimed);
    claimed
}

/// Reads the groups of the messages in these ranges. A chunk that cannot be read leaves its groups open.
fn restore_groups(services: &Services, queue: &Arc<QueueHandle>, ranges: &Ranges) {
    let mut last_read = None;
    let mut restore = |range: (Seq, Seq)| {
        let (first_seq, page_state) = queue.lock().machine.queue()?.locate(range.0)?;
        if let Some(end) = queue.lock().machine.queue()?.end_without_groups(first_seq) {
            return Some(end);
        }
        let known = last_read.take().filter(|(of, _)| *of == first_seq).map(|(_, chunk)| chunk);
        let chunk = match page_state.chunk().cloned().or(known) {
            Some(chunk) => chunk,
            None => paging::read_chunk(services, queue, first_seq, page_state.location()?).ok()?,
        };
        let next = queue.lock().machine.queue()?.restore_groups(range, first_seq, &chunk);
        last_read = Some((first_seq, chunk));
        Some(next)
    };
    for &(mut next, last) in ranges {
        while next <= last {
            // The chunk may just have moved.
            next = restore((next, last)).or_else(|| restore((next, last))).unwrap_or(next + 1);
        }
    }
}

/// Returns the messages for which no attempt was counted since they were delivered, in ascending order.
pub fn find_uncounted(queue: &QueueHandle, delivered: &[AttemptRange]) -> Vec<(Seq, Seq)> {
    let mut uncounted = Vec::new();
    if let Some(machine) = queue.lock().machine.queue() {
        delivered.iter().for_each(|&run| machine.find_uncounted(run, &mut uncounted));
    }
    uncounted.sort_unstable();
    uncounted
}

/// Names the consumer that has messages which were [marked](mark_delivered).
pub fn restore_holder(services: &Services, queue: &Arc<QueueHandle>, consumer: ConsumerId, ranges: &Ranges) {
    update(services, queue, |state, effects| {
        let Some(machine) = state.machine.queue() else { return };
        for &(first, last) in ranges {
            machine.restore_holder(consumer, first, last, &mut effects.consumers);
        }
    });
}

/// Undoes the delivery of messages that no client has seen. They had left the queue as `redelivered`, or not.
pub fn put_back(services: &Services, queue: &Arc<QueueHandle>, ranges: &Ranges, redelivered: bool) {
    update(services, queue, |state, effects| {
        let ranges = state.seized.give_up(ranges);
        let Some(machine) = state.machine.queue() else { return };
        for &(first, last) in &*ranges {
            machine.put_back(first, last, redelivered, &mut effects.consumers);
        }
        expiry::expire_now(services, queue, state);
    });
}

/// Settles messages that have reached a client which sends no acknowledgements. They do not count as acknowledged.
pub fn settle_consumed(services: &Services, queue: &Arc<QueueHandle>, ranges: &Ranges) {
    update(services, queue, |state, effects| {
        let (ranges, mut persistent) = (state.seized.give_up(ranges), false);
        for &(first, last) in &*ranges {
            persistent |= state.machine.settle(first, last).persistent;
        }
        if persistent {
            effects.removed(queue, ranges);
        }
    });
}

/// Corrects the counters for messages that were just taken for such a client, by `basic.get` or for a consumer.
pub fn count_without_ack(queue: &QueueHandle, is_get: bool, messages: u64) {
    let counters = &mut queue.lock().counters;
    if is_get {
        counters.got = counters.got.saturating_sub(messages);
        counters.got_without_ack += messages;
    } else {
        counters.delivered_without_ack += messages;
    }
}
