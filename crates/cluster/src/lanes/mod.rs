//! Exactly-once forwarding of messages to the leader of a replication group, across leader changes and lost
//! connections.
//!
//! A node has a *lane* to each group. Messages of its clients are gathered into numbered batches, and kept by reference
//! until they are answered. The leader takes batches strictly in order. The entry with a batch's messages also records
//! its number and refusals, a [`Mark`]. So every replica knows how far each lane has progressed, and a new leader
//! resumes from there.
//!
//! ```text
//! node: Sender                                    leader: Receiver
//!    <------------------------------- Welcome     when it begins to lead, and on each new connection
//!   Batch 7, Batch 8 ------------------------>    take(): propose messages and mark as one entry
//!    <-------------- Answers: through 8, of 7     answers(): when the entry is applied
//!                    position 3 was refused
//! ```
//!
//! * A [`Welcome`] reports which batches the group has taken. The node confirms the applied batches to its clients and
//!   resends the rest in order. Nothing is lost, duplicated or reordered while the node runs. If it dies, its clients
//!   lose their connections and resend unconfirmed messages.
//! * Each connection has an [`Epoch`]. Frames from an older epoch or a deposed leader are dropped.
//! * The leader's own clients use a lane too, because it may be deposed before their messages are committed.
//! * The queues of a single node have lanes too, with its boot number as the term. It forgets its marks when it stops.
//!
//! Both sides are pure state machines, without sockets, clocks or threads. `taken` holds the replicated state, `frames`
//! the encoding.

mod frames;
mod receiver;
mod refused;
mod sender;
mod taken;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::Bytes;
use posthouse_model::ids::QueueId;
use posthouse_model::message::chunk::Chunk;
use posthouse_model::name::Name;

use crate::link::body::Malformed;
pub(crate) use frames::check_records;
pub use frames::{Answers, Batch, LaneFrame, Welcome};
pub use receiver::{Receiver, Turn};
pub use refused::Refused;
pub use sender::{Answer, Sender};
pub use taken::{Mark, Taken};

/// Maximum unanswered batches per lane. Replicas remember refusals for the same number of batches.
pub const WINDOW_BATCHES: usize = 64;

/// Publishers are throttled once a lane has this many bytes unsent or unanswered.
pub const WINDOW_BYTES: usize = 16 << 20;

/// Maximum batch size in bytes, unless a single publisher's messages are larger.
pub const BATCH_BYTES: usize = 1 << 20;

/// One connection under one leader. Later ones are greater.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct Epoch {
    /// The leader's term.
    pub term: u32,
    /// Counts the connections that the leader has welcomed in its term.
    pub connection: u32,
}

/// Messages of one publisher for the same queues. Clones share all of it.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Messages {
    /// The queues, which are led by the same node.
    pub queues: Arc<[QueueId]>,
    /// The virtual host, if they are direct replies. Their routing keys then name their queues.
    pub replies_in: Option<Name>,
    /// Whether the publisher numbers its messages, so that a queue can recognise repeated ones.
    pub is_numbered: bool,
    /// Whether they enter queues that are full.
    pub must_enter: bool,
    /// How often their delivery has failed in the queue that dead-lettered them.
    pub failures: u32,
    /// Present if they are moved out of a replicated queue.
    pub source: Option<Source>,
    /// The entry of the definitions at which their MQTT client has connected, if it uses QoS 2; otherwise 0.
    pub connected_at: u64,
    /// How many messages.
    pub count: u32,
    /// Their records, as in a [`Chunk`].
    pub records: Bytes,
}

/// The leadership that has decided to move messages. If it ends first, the next leader moves them too.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Source {
    /// The group of the queue that they leave.
    pub group: u16,
    /// Its term; 0 if the leadership was over already.
    pub term: u32,
}

impl Messages {
    /// Wraps a chunk's messages without copying them.
    #[cfg(test)]
    pub(crate) fn of_chunk(queues: Arc<[QueueId]>, is_numbered: bool, chunk: Arc<Chunk>) -> Self {
        let (count, records) = (chunk.count(), Self::records_of(chunk));
        Self { queues, is_numbered, count, records, ..Self::default() }
    }

    /// Returns a chunk's records without copying them.
    pub fn records_of(chunk: Arc<Chunk>) -> Bytes {
        bytes_of(chunk)
    }

    /// Returns the bytes that these messages count against a lane's window.
    fn weight(&self) -> usize {
        size_of::<Self>() + self.records.len()
    }
}

/// The records of a chunk by reference.
pub(crate) fn bytes_of(chunk: Arc<Chunk>) -> Bytes {
    struct Records(Arc<Chunk>);
    impl AsRef<[u8]> for Records {
        fn as_ref(&self) -> &[u8] {
            self.0.bytes()
        }
    }
    Bytes::from_owner(Records(chunk))
}

/// A protocol violation by the peer. The connection must be closed; the next one begins with a [`Welcome`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LaneError {
    /// A frame is malformed.
    #[error(transparent)]
    Malformed(#[from] Malformed),
    /// A batch is missing, or came twice.
    #[error("expected batch {expected} of the lane, got {got}")]
    OutOfOrder {
        /// The expected number.
        expected: u64,
        /// The number received.
        got: u64,
    },
    /// The leader answers for batches that were never sent: another node has this one's identity.
    #[error("the group has taken batch {got} of the lane, expected at most {expected}")]
    NeverSent {
        /// The last batch that was sent.
        expected: u64,
        /// The batch reported by the leader.
        got: u64,
    },
}
