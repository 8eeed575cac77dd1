//! What listings and metrics know of the clients of the stream protocol.

use std::sync::atomic::{AtomicU64, Ordering};

use posthouse_queue::delivery::consumers::ConsumerId;
use posthouse_queue::delivery::single_active::Activity;

/// The publishers and subscriptions of a connection. Other protocols have none.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StreamReport {
    /// Its publishers, by their ids.
    pub publishers: Vec<PublisherReport>,
    /// Its subscriptions, likewise.
    pub subscriptions: Vec<SubscriptionReport>,
}

/// A publisher.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PublisherReport {
    /// The client's number for it.
    pub id: u8,
    /// Its stream.
    pub stream: String,
    /// The name by which it is deduplicated; empty for none.
    pub reference: String,
    /// Its messages.
    pub counts: PublisherCounts,
}

/// The messages of a publisher.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PublisherCounts {
    /// Those that were accepted, duplicates included.
    pub published: u64,
    /// Those that were confirmed.
    pub confirmed: u64,
    /// The entries that were answered with an error.
    pub errored: u64,
}

/// A subscription.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SubscriptionReport {
    /// The client's number for it.
    pub id: u8,
    /// Its identity at its stream.
    pub consumer: ConsumerId,
    /// Its stream.
    pub stream: String,
    /// Whether it is a single active consumer, and has its turn. The stream does not know that.
    pub activity: Activity,
    /// How many chunks may be sent.
    pub credit: u32,
    /// How many messages were sent.
    pub delivered: u64,
    /// The offset of the last of them; 0 before the first.
    pub offset: u64,
    /// How many offsets it has yet to read; 0 while it waits for its turn.
    pub lag: u64,
    /// As the client sent them.
    pub properties: Vec<(String, String)>,
}

/// How often each response code was an error, since the start.
#[derive(Debug, Default)]
pub struct StreamErrors([AtomicU64; 32]);

impl StreamErrors {
    /// Counts errors with a code.
    pub fn count(&self, code: u16, times: u64) {
        if let Some(count) = self.0.get(usize::from(code)) {
            count.fetch_add(times, Ordering::Relaxed);
        }
    }

    /// Returns the count of a code.
    pub fn of(&self, code: u16) -> u64 {
        self.0.get(usize::from(code)).map_or(0, |count| count.load(Ordering::Relaxed))
    }
}
