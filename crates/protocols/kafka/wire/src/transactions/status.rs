//! What ListTransactions and DescribeTransactions tell of a transactional id.

use super::{Participant, Phase, Producer, Registration, Transactions};

/// Kafka's names for the states of a transactional id. The last two do not occur here.
pub const STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareAbort",
    "PrepareCommit",
    "CompleteAbort",
    "CompleteCommit",
    "PrepareEpochFence",
    "Dead",
];

/// A transactional id with its latest transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status {
    /// The present producer.
    pub producer: Producer,
    /// One of [`STATES`].
    pub state: &'static str,
    /// How long its transactions may be open.
    pub timeout_ms: u32,
    /// When the transaction began.
    pub began: Option<u64>,
}

impl Transactions {
    /// How many transactional ids there are.
    pub fn count(&self) -> usize {
        self.by_name.len()
    }

    /// The bytes of memory that they take here and in the table.
    pub fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// How many transactions are not complete, and their part of that memory.
    pub fn open(&self) -> (usize, usize) {
        (self.open_count, self.open_bytes)
    }

    /// All transactional ids, in order.
    pub fn list(&self) -> impl Iterator<Item = (&str, Status)> {
        self.by_name.iter().map(|(name, known)| (&**name, known.status()))
    }

    /// A transactional id, with the participants of its transaction until that is complete.
    pub fn describe(&self, name: &str) -> Option<(Status, Vec<Participant>)> {
        self.by_name.get(name).map(|known| (known.status(), known.participants.iter().cloned().collect()))
    }
}

impl Registration {
    fn status(&self) -> Status {
        let Self { latest, phase, timeout_ms, began, .. } = *self;
        Status { producer: latest.producer, state: STATES[usize::from(phase.number())], timeout_ms, began }
    }
}

impl Phase {
    /// Its place in [`STATES`], which is also what is stored.
    pub(super) fn number(self) -> u8 {
        match self {
            Self::Empty => 0,
            Self::Ongoing => 1,
            Self::Decided { is_commit } => 2 + u8::from(is_commit),
            Self::Complete { is_commit } => 4 + u8::from(is_commit),
        }
    }
}
