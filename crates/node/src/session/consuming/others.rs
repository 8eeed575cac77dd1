//! Whether a consumer shares its queue.

/// The effect of a new consumer on the others of its queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Others {
    /// The queue is shared, unless an exclusive consumer refuses the new one.
    Allowed,
    /// Exclusive: the new consumer is refused if there are others, and later ones are refused.
    Refused,
    /// Takeover: the new consumer replaces one that took the queue over earlier, and others are refused. For queues of
    /// a replication group.
    Ended {
        /// The position of the definitions when the client connected: see
        /// [`Broker::definitions_known`](crate::broker::Broker).
        since: u64,
    },
}
