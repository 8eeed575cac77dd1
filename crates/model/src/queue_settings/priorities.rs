//! A queue's priorities: their settings, and the backlog of each.

/// A queue's priorities. Each has a backlog.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Priorities {
    /// The backlog of priority 0; the others follow in the order of the priorities. Above 0 in a queue that was
    /// converted to another type ([`crate::queue_settings::former_priorities`]).
    pub base: u8,
    /// The highest priority; 0 for a queue without priorities.
    pub max: u8,
    /// The priority of messages without one.
    pub default: u8,
}

impl Priorities {
    /// Returns whether all messages are in backlog 0, as in a queue without priorities.
    pub fn has_one(self) -> bool {
        self.max == 0 && self.base == 0
    }

    /// Returns the backlogs, of which a queue has 256 at most.
    pub(crate) fn backlogs(self) -> std::ops::RangeInclusive<usize> {
        let base = usize::from(self.base);
        base..=base + usize::from(self.max)
    }

    /// Returns the effective priority of a message without one.
    pub(crate) fn effective_default(self) -> u8 {
        self.default.min(self.max)
    }

    /// Returns the backlog of messages with this priority, or without one; the last one for higher priorities.
    pub fn backlog_of(self, priority: Option<u8>) -> u8 {
        // A queue has 256 backlogs at most.
        self.base.saturating_add(priority.unwrap_or(self.default).min(self.max))
    }
}

/// How messages of different priorities share a queue's consumers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum PriorityOrder {
    /// A message is delivered when none of a higher priority is ready.
    #[default]
    Strict,
    /// While they compete, `n + 1` messages of priority `n` for one of priority 0: none starves.
    Weighted,
}

/// The priority from which messages are dropped when a queue is too long.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum OverflowPriority {
    /// The lowest one with ready messages.
    #[default]
    Lowest,
    /// The highest one with ready messages, as in RabbitMQ.
    Highest,
}

impl PriorityOrder {
    /// Reads a name.
    pub fn from_name(name: &str) -> Option<Self> {
        match name {
            "strict" => Some(Self::Strict),
            "weighted" => Some(Self::Weighted),
            _ => None,
        }
    }
}

impl OverflowPriority {
    /// Reads a name.
    pub fn from_name(name: &str) -> Option<Self> {
        match name {
            "lowest" => Some(Self::Lowest),
            "highest" => Some(Self::Highest),
            _ => None,
        }
    }
}
