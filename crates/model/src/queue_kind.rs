//! The types of queues.

/// The type of a queue.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum QueueKind {
    /// Each message is delivered to one consumer.
    Classic,
    /// The same, and every message is persisted.
    Quorum,
    /// Messages are stored and can be read by every consumer.
    Stream,
}

impl QueueKind {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Classic, Self::Quorum, Self::Stream];

    /// Reads the word of `x-queue-type`.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|known| known.name() == name)
    }

    /// Returns its name in `x-queue-type`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::Quorum => "quorum",
            Self::Stream => "stream",
        }
    }

    /// Returns the type that a declaration without `x-queue-type` gets where `self` is the default: classic when it
    /// cannot be one of those.
    pub fn as_default(self, durable: bool, exclusive: bool, auto_delete: bool, server_named: bool) -> Self {
        let plain = durable && !exclusive && !auto_delete;
        match self {
            Self::Quorum if !plain => Self::Classic,
            Self::Stream if !plain || server_named => Self::Classic,
            other => other,
        }
    }
}
