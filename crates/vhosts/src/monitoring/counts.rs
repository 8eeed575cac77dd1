//! Counters of queues.

use crate::connection::channel_counts::DeliveryCounts;
use crate::queue::handle::{QueueHandle, QueueState};

/// The default window for rates, as in RabbitMQ.
pub const RATE_MS: u64 = 5_000;

/// Messages of a queue, or of all queues of a virtual host: those in it now, and those counted since the start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counts {
    /// Ready or delayed.
    pub ready: u64,
    /// Delivered, not yet acknowledged.
    pub unacknowledged: u64,
    /// Bytes of the bodies of ready and delayed messages; 0 of streams.
    pub ready_bytes: u64,
    /// Bytes of the bodies of unacknowledged messages.
    pub unacknowledged_bytes: u64,
    /// Messages that a follower or a proxy queue stores. The numbers above leave them to the queue's leader.
    pub for_leader: u64,
    /// Arrived.
    pub publish: u64,
    /// Delivered to consumers that acknowledge.
    pub deliver: u64,
    /// Delivered to consumers that do not.
    pub deliver_no_ack: u64,
    /// Fetched one by one, to be acknowledged.
    pub get: u64,
    /// Fetched one by one without acknowledgement.
    pub get_no_ack: u64,
    /// Fetches that found nothing.
    pub get_empty: u64,
    /// Delivered again.
    pub redeliver: u64,
    /// Acknowledged.
    pub ack: u64,
    /// Arrivals and removals that were copied from a leader on another node.
    pub followed: u64,
    /// Messages that were removed without having been acknowledged.
    pub removed: Removed,
}

/// Messages that were removed without having been acknowledged, by reason.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Removed {
    /// By a length limit.
    pub max_length: u64,
    /// By their time to live.
    pub expired: u64,
    /// Rejected and not requeued.
    pub rejected: u64,
    /// After too many failed deliveries.
    pub delivery_limit: u64,
    duplicate: u64,
}

impl Removed {
    fn all(&self) -> u64 {
        self.max_length + self.expired + self.rejected + self.delivery_limit + self.duplicate
    }

    fn events(&mut self) -> [&mut u64; 5] {
        let Self { max_length, expired, rejected, delivery_limit, duplicate } = self;
        [max_length, expired, rejected, delivery_limit, duplicate]
    }

    pub(super) fn add(&mut self, other: &Self) {
        add_each(self.events(), { *other }.events());
    }
}

/// Wraps, so that a sum may have [negated](Counts::negated) parts.
fn add_each<const N: usize>(all: [&mut u64; N], more: [&mut u64; N]) {
    all.into_iter().zip(more).for_each(|(all, more)| *all = all.wrapping_add(*more));
}

/// Where the messages of several queues are stored, without those of streams.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Stored {
    /// Messages that survive a restart.
    pub persistent: u64,
    /// Bytes of their bodies.
    pub persistent_bytes: u64,
    /// Messages whose bodies are in memory.
    pub in_memory: u64,
    /// Bytes of those bodies.
    pub in_memory_bytes: u64,
}

/// Whether this node is the home node or the leader of a queue.
pub fn is_led_here(queue: &QueueHandle, state: &QueueState) -> bool {
    !queue.is_proxy && !state.machine.is_following()
}

impl Counts {
    /// Reads this node's part of the counts of a queue, so that the sum of all nodes has each message and event once.
    pub fn of(queue: &QueueHandle, state: &QueueState, stored: &mut Stored) -> Self {
        if is_led_here(queue, state) {
            return Self::read(state, stored);
        }
        let all = Self::read(state, &mut Stored::default());
        let mut part = Self { for_leader: all.messages(), ..Self::default() };
        if !queue.is_proxy {
            // The events of the terms in which this node was the leader.
            part.add_events(&all);
        }
        part
    }

    /// Reads the counts of a queue, and adds its messages to `stored`.
    fn read(state: &QueueState, stored: &mut Stored) -> Self {
        let (counters, removed) = (&state.counters, state.machine.removed_counts());
        let sizes = state.machine.sizes(|location| location.len as usize).unwrap_or_default();
        stored.persistent += sizes.persistent.messages;
        stored.persistent_bytes += sizes.persistent.bytes;
        stored.in_memory += sizes.in_memory.messages;
        stored.in_memory_bytes += sizes.in_memory.bytes;
        Self {
            ready_bytes: sizes.ready_bytes(),
            unacknowledged_bytes: sizes.unacknowledged.bytes,
            ready: state.machine.ready() + state.machine.delayed(),
            unacknowledged: state.machine.unacked(),
            for_leader: 0,
            publish: counters.published,
            deliver: counters
                .delivered
                .saturating_sub(counters.delivered_without_ack + counters.got + counters.got_without_ack),
            deliver_no_ack: counters.delivered_without_ack,
            get: counters.got,
            get_no_ack: counters.got_without_ack,
            get_empty: counters.got_nothing,
            redeliver: counters.redelivered,
            ack: counters.acknowledged,
            followed: counters.followed,
            removed: Removed {
                max_length: removed.max_length,
                expired: removed.expired,
                rejected: removed.rejected,
                delivery_limit: removed.delivery_limit,
                duplicate: removed.duplicate,
            },
        }
    }

    /// All messages.
    pub fn messages(&self) -> u64 {
        self.ready + self.unacknowledged
    }

    /// Deliveries, and how they were answered.
    pub fn deliveries(&self) -> DeliveryCounts {
        let &Self { deliver, deliver_no_ack, get, get_no_ack, get_empty, redeliver, ack, .. } = self;
        DeliveryCounts { deliver, deliver_no_ack, get, get_no_ack, get_empty, redeliver, ack }
    }

    /// Deliveries and fetches.
    pub fn delivered(&self) -> u64 {
        self.deliver + self.deliver_no_ack + self.get + self.get_no_ack
    }

    /// Messages that were removed for any reason.
    pub fn departed(&self) -> u64 {
        self.ack + self.deliver_no_ack + self.get_no_ack + self.removed.all()
    }

    /// Bytes of the bodies of all messages.
    pub fn bytes(&self) -> u64 {
        self.ready_bytes + self.unacknowledged_bytes
    }

    /// Adds the lengths and events of another queue.
    pub fn add(&mut self, other: &Self) {
        self.add_lengths(other);
        self.add_events(other);
    }

    /// Adds the present numbers of messages only.
    pub fn add_lengths(&mut self, other: &Self) {
        self.ready += other.ready;
        self.for_leader += other.for_leader;
        self.unacknowledged += other.unacknowledged;
        self.ready_bytes += other.ready_bytes;
        self.unacknowledged_bytes += other.unacknowledged_bytes;
    }

    /// Adds events only.
    pub fn add_events(&mut self, other: &Self) {
        add_each(self.events(), { *other }.events());
        self.removed.add(&other.removed);
    }

    /// Returns counts whose events, when added to a sum, take these out of it.
    pub fn negated(mut self) -> Self {
        self.events().into_iter().for_each(|count| *count = count.wrapping_neg());
        self.removed.events().into_iter().for_each(|count| *count = count.wrapping_neg());
        self
    }

    fn events(&mut self) -> [&mut u64; 9] {
        let Self {
            publish,
            deliver,
            deliver_no_ack,
            get,
            get_no_ack,
            get_empty,
            redeliver,
            ack,
            followed,
            ..
        } = self;
        [publish, deliver, deliver_no_ack, get, get_no_ack, get_empty, redeliver, ack, followed]
    }
}
