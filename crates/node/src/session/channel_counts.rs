//! Messages that a channel published and that were delivered to it.

use posthouse_model::support::rare::Unchanged;

/// Messages of a channel, counted since it was opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ChannelCounts {
    /// The messages that it published.
    pub published: PublishCounts,
    /// The messages that were delivered to it.
    pub delivered: DeliveryCounts,
}

impl ChannelCounts {
    /// Whether these counts can be an earlier sample of the same channel as `later`.
    pub(crate) fn is_before(&self, later: &Self) -> bool {
        self.published.publish <= later.published.publish && self.delivered.all() <= later.delivered.all()
    }
}

/// Messages that a channel published.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PublishCounts {
    /// All of them.
    pub publish: u64,
    /// Confirmed messages.
    pub confirm: u64,
    /// Unroutable messages that were returned.
    pub returned: u64,
    /// Unroutable messages that were dropped.
    pub dropped: u64,
}

impl Unchanged for PublishCounts {
    const UNCHANGED: &'static Self = &Self { publish: 0, confirm: 0, returned: 0, dropped: 0 };
}

/// Deliveries of a channel.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DeliveryCounts {
    /// Messages delivered to consumers that acknowledge.
    pub deliver: u64,
    /// Messages delivered to consumers that do not.
    pub deliver_no_ack: u64,
    /// Messages fetched one by one, to be acknowledged.
    pub get: u64,
    /// Messages fetched one by one without acknowledgement.
    pub get_no_ack: u64,
    /// Fetches that found nothing.
    pub get_empty: u64,
    /// Messages delivered again.
    pub redeliver: u64,
    /// Messages acknowledged.
    pub ack: u64,
}

impl DeliveryCounts {
    /// Deliveries and fetches.
    pub fn all(&self) -> u64 {
        self.deliver + self.deliver_no_ack + self.get + self.get_no_ack
    }

    /// Combines each count with that of others.
    #[must_use]
    pub(crate) fn with(&self, others: &Self, combine: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            deliver: combine(self.deliver, others.deliver),
            deliver_no_ack: combine(self.deliver_no_ack, others.deliver_no_ack),
            get: combine(self.get, others.get),
            get_no_ack: combine(self.get_no_ack, others.get_no_ack),
            get_empty: combine(self.get_empty, others.get_empty),
            redeliver: combine(self.redeliver, others.redeliver),
            ack: combine(self.ack, others.ack),
        }
    }
}
