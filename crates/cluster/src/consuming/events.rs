//! What a leader's frames come to for a node's consumers.

use bytes::Bytes;
use posthouse_queue::delivery::consumers::ConsumerId;

use super::Credit;

/// A notification for a consumer's session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// The queue has accepted the consumer.
    Attached(ConsumerId),
    /// The queue has refused or cancelled the consumer, for this reason.
    Ended(ConsumerId, Bytes),
    /// The leader has answered a [probe](super::Consumers::probe).
    Exhausted(ConsumerId),
    /// The leader has sent an [outlook](super::Consumers::watch).
    Informed(ConsumerId),
}

/// A protocol violation by the peer. The connection must be closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ConsumerError {
    /// Messages without credit.
    #[error("consumer {consumer} got {} messages of {} bytes, expected at most {} of {}",
        .got.messages, .got.bytes, .expected.messages, .expected.bytes)]
    Overrun {
        /// The consumer.
        consumer: ConsumerId,
        /// The credit granted since the consumer was attached.
        expected: Credit,
        /// The amount received.
        got: Credit,
    },
    /// A confirmation of a settlement that was never made.
    #[error("settlement {got} was confirmed, expected at most {expected}")]
    NeverSettled {
        /// The number of the last settlement.
        expected: u64,
        /// The number in the confirmation.
        got: u64,
    },
}
