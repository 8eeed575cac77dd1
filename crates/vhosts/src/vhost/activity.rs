//! Counts of events in a virtual host since the broker started, by the protocol of the client. They are updated per
//! batch.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use posthouse_model::queue_kind::QueueKind;
use posthouse_model::sync::Mutex;

use crate::connection::channel_counts::DeliveryCounts;
use crate::connection::protocol::Protocol;
use crate::striped::Striped;

/// A counted event.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Counted {
    /// Messages that clients published, whatever the outcome.
    Published,
    /// Published messages whose publishers wait for a confirm.
    ConfirmWanted,
    /// Messages that were confirmed to their publishers.
    Confirmed,
    /// Unroutable messages returned to their publishers.
    Returned,
    /// Unroutable messages that were dropped.
    Dropped,
    /// Dropped messages that MQTT clients published: a topic without a subscriber is nothing unusual.
    Unsubscribed,
    /// Messages that entered queues, counted once for each.
    Routed,
    /// Declarations of queues, new ones and others.
    QueueDeclared,
    /// Queues that were created.
    QueueCreated,
    /// Queues that were deleted.
    QueueDeleted,
}

const KINDS: usize = Counted::QueueDeleted as usize + 1;

/// Limits of the classes of body sizes, in bytes. The last class has no limit.
pub const SIZE_LIMITS: [u64; 8] =
    [100, 1_000, 10_000, 100_000, 1_000_000, 10_000_000, 50_000_000, 100_000_000];

/// Published messages by the size of their bodies.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Sizes {
    /// Messages by class.
    pub messages: [u64; SIZE_LIMITS.len() + 1],
    /// Bytes of all bodies.
    pub bytes: u64,
}

impl Sizes {
    /// Counts a message.
    #[inline]
    pub fn count(&mut self, bytes: u64) {
        let mut class = 0;
        while class < SIZE_LIMITS.len() && bytes > SIZE_LIMITS[class] {
            class += 1;
        }
        self.messages[class] += 1;
        self.bytes += bytes;
    }

    /// Adds other counts to these.
    #[inline]
    pub fn add(&mut self, other: &Self) {
        self.messages.iter_mut().zip(other.messages).for_each(|(all, more)| *all += more);
        self.bytes += other.bytes;
    }
}

/// Events in a virtual host since the broker started.
#[derive(Debug, Default)]
pub struct Activity {
    protocols: [Striped<Counters>; Protocol::ALL.len()],
    /// Exchanges that clients have published to.
    exchanges: Mutex<BTreeMap<Arc<str>, Arc<ExchangeActivity>>>,
}

/// Events that the clients of one protocol caused.
#[derive(Debug, Default)]
struct Counters {
    events: [AtomicU64; KINDS],
    sizes: [AtomicU64; SIZE_LIMITS.len() + 1],
    size_bytes: AtomicU64,
    /// By type of queue, then as in [`DeliveryCounts::to_array`].
    deliveries: [[AtomicU64; DeliveryCounts::FIELDS]; QueueKind::ALL.len()],
}

/// Deliveries by type of queue, as in [`QueueKind::ALL`].
pub type Deliveries = [DeliveryCounts; QueueKind::ALL.len()];

/// Messages of an exchange since the broker started.
#[derive(Debug, Default)]
pub struct ExchangeActivity(Striped<ExchangeCounters>);

#[derive(Debug, Default)]
struct ExchangeCounters {
    published: AtomicU64,
    routed: AtomicU64,
    unroutable: AtomicU64,
}

/// Counts of [`ExchangeActivity`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ExchangeCounts {
    /// Messages that clients published to it.
    pub published: u64,
    /// Messages that entered queues from there, counted once for each queue.
    pub routed: u64,
    /// Messages for which there was no queue, without those of MQTT clients.
    pub unroutable: u64,
}

impl ExchangeActivity {
    /// Adds to the counts.
    #[inline]
    pub fn count(&self, more: ExchangeCounts) {
        let counters = self.0.local();
        counters.published.fetch_add(more.published, Ordering::Relaxed);
        counters.routed.fetch_add(more.routed, Ordering::Relaxed);
        if more.unroutable > 0 {
            counters.unroutable.fetch_add(more.unroutable, Ordering::Relaxed);
        }
    }

    fn counts(&self) -> ExchangeCounts {
        ExchangeCounts {
            published: self.0.sum(|counters| &counters.published),
            routed: self.0.sum(|counters| &counters.routed),
            unroutable: self.0.sum(|counters| &counters.unroutable),
        }
    }
}

/// Counts of [`Activity`] at one time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ActivityCounts([u64; KINDS]);

impl Activity {
    /// Adds events caused by clients of this protocol.
    #[inline]
    pub fn count(&self, by: Protocol, what: Counted, more: u64) {
        if more > 0 {
            let counters = self.protocols[by as usize].local();
            counters.events[what as usize].fetch_add(more, Ordering::Relaxed);
        }
    }

    /// Adds the sizes of messages that were published by this protocol.
    #[inline]
    pub fn count_sizes(&self, by: Protocol, sizes: &Sizes) {
        let known = self.protocols[by as usize].local();
        for (all, more) in known.sizes.iter().zip(sizes.messages).filter(|(_, more)| *more > 0) {
            all.fetch_add(more, Ordering::Relaxed);
        }
        known.size_bytes.fetch_add(sizes.bytes, Ordering::Relaxed);
    }

    /// Returns the sizes of messages that were published by this protocol.
    pub fn sizes(&self, by: Protocol) -> Sizes {
        let known = &self.protocols[by as usize];
        let messages = std::array::from_fn(|class| known.sum(|counters| &counters.sizes[class]));
        Sizes { messages, bytes: known.sum(|counters| &counters.size_bytes) }
    }

    /// Adds deliveries from a queue of this type to clients of this protocol.
    #[inline]
    pub fn count_deliveries(&self, by: Protocol, kind: QueueKind, more: DeliveryCounts) {
        let known = &self.protocols[by as usize].local().deliveries[kind as usize];
        for (all, more) in known.iter().zip(more.to_array()).filter(|(_, more)| *more > 0) {
            all.fetch_add(more, Ordering::Relaxed);
        }
    }

    /// Returns the deliveries to clients of this protocol.
    #[inline]
    pub fn deliveries(&self, by: Protocol) -> Deliveries {
        let sum =
            |kind: usize, field: usize| self.protocols[by as usize].sum(|it| &it.deliveries[kind][field]);
        std::array::from_fn(|kind| DeliveryCounts::from_array(std::array::from_fn(|field| sum(kind, field))))
    }

    /// Returns the counts of all protocols.
    pub fn counts(&self) -> ActivityCounts {
        let mut all = ActivityCounts::default();
        Protocol::ALL.into_iter().for_each(|by| all.add(&self.counts_of(by)));
        all
    }

    /// Returns the counts of one protocol.
    pub fn counts_of(&self, by: Protocol) -> ActivityCounts {
        let known = &self.protocols[by as usize];
        ActivityCounts(std::array::from_fn(|kind| known.sum(|counters| &counters.events[kind])))
    }

    /// Returns the counters of an exchange, for a session that publishes to it.
    #[inline]
    pub fn exchange(&self, name: &str) -> Arc<ExchangeActivity> {
        let mut exchanges = self.exchanges.lock();
        match exchanges.get(name) {
            Some(known) => known.clone(),
            None => exchanges.entry(name.into()).or_default().clone(),
        }
    }

    /// Returns the counts of the exchanges that clients have published to, by name.
    pub fn exchanges(&self) -> Vec<(Arc<str>, ExchangeCounts)> {
        self.exchanges.lock().iter().map(|(name, exchange)| (name.clone(), exchange.counts())).collect()
    }

    /// Forgets deleted exchanges.
    pub fn retain_exchanges(&self, exists: impl Fn(&str) -> bool) {
        self.exchanges.lock().retain(|name, _| exists(name));
    }
}

impl ActivityCounts {
    /// Returns the count of one kind of event.
    #[inline]
    pub fn of(&self, what: Counted) -> u64 {
        self.0[what as usize]
    }

    /// Adds other counts to these.
    #[inline]
    pub fn add(&mut self, other: &Self) {
        self.0.iter_mut().zip(other.0).for_each(|(all, more)| *all += more);
    }
}
