//! Capacity of queues that reject messages when full: waiting for it, and reserving it for messages that are being
//! moved.

use std::collections::BTreeMap;
use std::sync::Arc;

use posthouse_model::ids::QueueId;
use posthouse_queue::admission::limits::Capacity;
use serde::{Deserialize, Serialize};

use crate::queue::handle::{Machine, QueueHandle, QueueState};

/// How much may enter a queue now, as its leader tells other nodes.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Room {
    messages: u64,
    bytes: u64,
    /// A larger body would not fit into the empty queue either.
    pub max_body_bytes: u64,
}

impl Room {
    /// The room of a queue without limits.
    pub const UNLIMITED: Self = Self { messages: u64::MAX, bytes: u64::MAX, max_body_bytes: u64::MAX };

    /// That of a queue which takes nothing for now.
    pub const NONE: Self = Self { messages: 0, bytes: 0, ..Self::UNLIMITED };

    /// The room that a queue has now.
    #[inline]
    pub fn of(queue: &QueueHandle) -> Self {
        Self::of_locked(queue, &queue.lock())
    }

    /// Returns none unless this node knows the room. A follower has no limits, and a new leader may still be reading
    /// the sizes of its messages.
    #[inline]
    pub fn if_known(queue: &QueueHandle) -> Option<Self> {
        let mut state = queue.lock();
        let room = Self::of_locked(queue, &state);
        let lacks_sizes =
            room.max_body_bytes < u64::MAX && state.machine.queue().is_some_and(|it| !it.is_surveyed());
        (!state.deleted && !state.machine.is_following() && !lacks_sizes).then_some(room)
    }

    fn of_locked(queue: &QueueHandle, state: &QueueState) -> Self {
        let (Capacity { messages, bytes }, settings) = (state.machine.capacity(), state.machine.settings());
        let max_bytes = settings.max_length_bytes.filter(|_| settings.refuses() && !queue.is_proxy);
        Self { messages, bytes, max_body_bytes: max_bytes.unwrap_or(u64::MAX) }
    }

    /// The messages and bytes that still fit.
    #[inline]
    pub fn capacity(self) -> Capacity {
        Capacity { messages: self.messages, bytes: self.bytes }
    }

    /// Deducts messages that are about to enter.
    pub fn take_up(&mut self, Capacity { messages, bytes }: Capacity) {
        (self.messages, self.bytes) =
            (self.messages.saturating_sub(messages), self.bytes.saturating_sub(bytes));
    }
}

/// Messages that wait for capacity in a target queue.
pub trait AwaitsCapacity: std::fmt::Debug + Send {
    /// Called once, with the queue locked, when it has capacity or is deleted.
    fn has_capacity(&self, queue: QueueId);

    /// Distinguishes the waiters of one queue.
    fn identity(&self) -> usize;

    /// Whether the waiting messages no longer exist.
    fn is_gone(&self) -> bool;
}

/// A waiter registered with a queue.
#[derive(Debug)]
pub(crate) struct Waiter {
    waiting: Box<dyn AwaitsCapacity>,
    queue: QueueId,
    /// Body size of the first message to move; 0 if unknown.
    body_bytes: u64,
}

/// Registers a waiter, to be notified once the queue has capacity for a message with `body_bytes`, or is deleted; at
/// once if that holds already.
pub fn await_capacity(target: &QueueHandle, body_bytes: u64, waiting: impl AwaitsCapacity + 'static) {
    let mut state = target.lock();
    let identity = waiting.identity();
    state
        .capacity_waiters
        .retain(|waiter| waiter.waiting.identity() != identity && !waiter.waiting.is_gone());
    state.capacity_waiters.push(Waiter { waiting: Box::new(waiting), queue: target.id, body_bytes });
    // Releasing the lock notifies the waiter if there is capacity.
}

/// Notifies waiters that have capacity. Called before a queue's lock is released while there are waiters.
pub(crate) fn notify_of_capacity(state: &mut QueueState) {
    let QueueState { machine, capacity_waiters, deleted, .. } = state;
    let capacity = if *deleted { Capacity::UNLIMITED } else { machine.capacity() };
    capacity_waiters.retain(|waiter| {
        // A message that can never fit, because the limit was lowered, does not wait.
        let is_over =
            capacity.has_place_for(waiter.body_bytes) || machine.is_too_small_for(waiter.body_bytes);
        if is_over {
            waiter.waiting.has_capacity(waiter.queue);
        }
        !is_over
    });
}

/// Capacity reserved in queues, until it is used or this is dropped.
#[derive(Debug, Default)]
pub struct Reservations(BTreeMap<QueueId, (Arc<QueueHandle>, Capacity)>);

impl Reservations {
    /// Reserves capacity in a locked queue.
    #[inline]
    pub fn reserve(&mut self, queue: &Arc<QueueHandle>, machine: &mut Machine, capacity: Capacity) {
        machine.reserve(capacity);
        let (_, reserved) = self.0.entry(queue.id).or_insert_with(|| (queue.clone(), Capacity::default()));
        reserved.messages += capacity.messages;
        reserved.bytes += capacity.bytes;
    }

    /// Whether capacity is reserved in a queue.
    pub fn has(&self, queue: QueueId) -> bool {
        self.0.contains_key(&queue)
    }

    /// Ends a part of the reservation in a locked queue, because it is used or not needed.
    pub fn end(&mut self, queue: QueueId, machine: &mut Machine, capacity: Capacity) {
        if let Some((_, reserved)) = self.0.get_mut(&queue) {
            // Less is reserved for messages that arrived while the queue did not reject any.
            let (messages, bytes) =
                (capacity.messages.min(reserved.messages), capacity.bytes.min(reserved.bytes));
            let capacity = Capacity { messages, bytes };
            machine.end_reservation(capacity);
            reserved.messages -= capacity.messages;
            reserved.bytes -= capacity.bytes;
        }
    }
}

impl Drop for Reservations {
    fn drop(&mut self) {
        for (queue, capacity) in std::mem::take(&mut self.0).into_values() {
            if capacity != Capacity::default() {
                queue.lock().machine.end_reservation(capacity);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use posthouse_model::queue_settings::{Overflow, QueueSettings};

    use crate::queue::capacity::*;
    use crate::queue::handle::testing::queue;

    #[derive(Debug)]
    struct Waiting(usize, Arc<AtomicUsize>);

    impl AwaitsCapacity for Waiting {
        fn has_capacity(&self, _: QueueId) {
            self.1.fetch_add(1, Ordering::Relaxed);
        }

        fn identity(&self) -> usize {
            self.0
        }

        fn is_gone(&self) -> bool {
            self.0 == 0
        }
    }

    #[test]
    fn waiter_is_notified_when_its_message_can_never_fit() {
        let (queue, notified) = (queue(), Arc::new(AtomicUsize::new(0)));
        let limit = |messages, bytes| {
            let (max_length, max_length_bytes) = (Some(messages), Some(bytes));
            let overflow = Overflow::RejectPublish;
            let settings =
                QueueSettings { max_length, max_length_bytes, overflow, ..QueueSettings::default() };
            queue.lock().machine.set_settings(settings);
        };
        let waiting = || queue.lock().capacity_waiters.len();
        limit(0, 10);
        await_capacity(&queue, 10, Waiting(1, notified.clone()));
        assert_eq!((waiting(), notified.load(Ordering::Relaxed)), (1, 0));
        limit(0, 9);
        assert_eq!((waiting(), notified.load(Ordering::Relaxed)), (0, 1));
        // Dropped waiters are not notified, and none is notified twice.
        for _ in 0..3 {
            await_capacity(&queue, 0, Waiting(0, notified.clone()));
        }
        await_capacity(&queue, 0, Waiting(1, notified.clone()));
        await_capacity(&queue, 0, Waiting(1, notified.clone()));
        assert_eq!((waiting(), notified.load(Ordering::Relaxed)), (1, 1));
    }
}
