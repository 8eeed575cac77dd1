//! Reasons for removing messages without an acknowledgement, and the removals that must be logged.

use posthouse_model::ids::{self, Seq};
use posthouse_model::support::rare::Unchanged;

/// Why a message is removed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reason {
    /// The queue exceeded its length limit.
    MaxLength,
    /// Its time to live expired.
    Expired,
    /// A consumer rejected it with `basic.reject`.
    Rejected,
    /// A consumer rejected it with `basic.nack`.
    Nacked,
    /// It was requeued more often than the delivery limit allows.
    DeliveryLimit,
}

impl Reason {
    /// Returns its name in `x-death`.
    pub fn name(self) -> &'static str {
        match self {
            Self::MaxLength => "maxlen",
            Self::Expired => "expired",
            Self::Rejected | Self::Nacked => "rejected",
            Self::DeliveryLimit => "delivery_limit",
        }
    }

    /// Returns whether a delivery of the message from the queue that it is dead-lettered to counts as a repeated one.
    /// RabbitMQ makes this difference between its two ways of rejecting.
    pub fn marks_redelivered(self) -> bool {
        match self {
            Self::Rejected | Self::DeliveryLimit => true,
            Self::MaxLength | Self::Expired | Self::Nacked => false,
        }
    }
}

/// Messages that were removed for good since the last call: the log must have them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Removed {
    /// Inclusive ranges of their numbers.
    pub ranges: Vec<(Seq, Seq)>,
    /// Whether any of them may be persistent.
    pub persistent: bool,
}

/// Counts of removed messages, by reason.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RemovedCounts {
    /// [`Reason::MaxLength`].
    pub max_length: u64,
    /// [`Reason::Expired`].
    pub expired: u64,
    /// [`Reason::Rejected`] and [`Reason::Nacked`].
    pub rejected: u64,
    /// [`Reason::DeliveryLimit`].
    pub delivery_limit: u64,
    /// Messages that were in the queue already, by their `x-deduplication-header`.
    pub duplicate: u64,
    /// Messages that the full queue refused, and did not dead-letter.
    pub refused: u64,
    /// Named publishers and Kafka's producers that were forgotten to make room for others.
    pub publishers: u64,
}

impl Removed {
    pub(crate) fn add(&mut self, first: Seq, last: Seq, persistent: bool) {
        self.persistent |= persistent;
        ids::join(&mut self.ranges, first, last);
    }
}

impl Unchanged for RemovedCounts {
    const UNCHANGED: &'static Self = &Self {
        max_length: 0,
        expired: 0,
        rejected: 0,
        delivery_limit: 0,
        duplicate: 0,
        refused: 0,
        publishers: 0,
    };
}

impl RemovedCounts {
    pub(crate) fn add(&mut self, reason: Reason, messages: u64) {
        match reason {
            Reason::MaxLength => self.max_length += messages,
            Reason::Expired => self.expired += messages,
            Reason::Rejected | Reason::Nacked => self.rejected += messages,
            Reason::DeliveryLimit => self.delivery_limit += messages,
        }
    }
}
