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
    pub fn is_before(&self, later: &Self) -> bool {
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
    #[inline]
    pub fn all(&self) -> u64 {
        self.deliver + self.deliver_no_ack + self.get + self.get_no_ack
    }

    /// The number of counts.
    pub(crate) const FIELDS: usize = 7;

    /// Returns the counts in the order of the fields.
    pub(crate) fn to_array(self) -> [u64; Self::FIELDS] {
        [
            self.deliver,
            self.deliver_no_ack,
            self.get,
            self.get_no_ack,
            self.get_empty,
            self.redeliver,
            self.ack,
        ]
    }

    /// The reverse of [`Self::to_array`].
    pub(crate) fn from_array(counts: [u64; Self::FIELDS]) -> Self {
        let [deliver, deliver_no_ack, get, get_no_ack, get_empty, redeliver, ack] = counts;
        Self { deliver, deliver_no_ack, get, get_no_ack, get_empty, redeliver, ack }
    }

    /// Adds other counts to these.
    #[inline]
    pub fn add(&mut self, more: Self) {
        let (known, more) = (self.to_array(), more.to_array());
        *self = Self::from_array(std::array::from_fn(|field| known[field] + more[field]));
    }
}
