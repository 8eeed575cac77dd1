//! Log records of one queue. Each is a change of the queue's durable state.
//!
//! Operations on queues produce them, the log stores them in order, and `posthouse_queue::durable` applies them in that
//! order after a restart. The log defines their bytes.

pub mod attempts;
pub mod delays;

use std::borrow::Cow;
use std::sync::Arc;

use crate::ids::Seq;
use crate::message::chunk::Chunk;
use crate::queue_record::attempts::AttemptRange;
use crate::queue_record::delays::DelayRange;

/// One change of a queue's durable state.
#[derive(Clone, PartialEq, Debug)]
pub enum QueueRecord<'a> {
    /// Messages entered.
    Enqueued {
        /// The number of the first; the others follow without a gap.
        first: Seq,
        /// The number of messages.
        count: u32,
        /// The messages.
        messages: Payload<'a>,
    },
    /// Messages were removed: acknowledged, expired, dropped or moved. Inclusive ranges of their numbers.
    Removed(Cow<'a, [(Seq, Seq)]>),
    /// Delivery attempts of requeued messages.
    Attempts(Cow<'a, [AttemptRange]>),
    /// Delayed retries.
    Delays(Cow<'a, [DelayRange]>),
    /// A value that belongs to the queue beside its messages, such as a stored offset.
    Note {
        /// Its key.
        key: Cow<'a, [u8]>,
        /// The value; empty if it was removed.
        value: Cow<'a, [u8]>,
    },
}

/// Message records, laid end to end; their deltas count from 0 without holes.
#[derive(Clone, Debug)]
pub enum Payload<'a> {
    /// Copied by the receiver: right for up to some KiB.
    Copy(&'a [u8]),
    /// Shared by reference.
    Shared(Arc<Chunk>),
}

impl QueueRecord<'_> {
    /// Returns a record that owns its data, unless it adds messages.
    pub fn into_owned(self) -> Option<QueueRecord<'static>> {
        Some(match self {
            Self::Enqueued { .. } => return None,
            Self::Removed(ranges) => QueueRecord::Removed(ranges.into_owned().into()),
            Self::Attempts(ranges) => QueueRecord::Attempts(ranges.into_owned().into()),
            Self::Delays(ranges) => QueueRecord::Delays(ranges.into_owned().into()),
            Self::Note { key, value } => {
                QueueRecord::Note { key: key.into_owned().into(), value: value.into_owned().into() }
            }
        })
    }
}

impl Payload<'_> {
    /// Returns the records' bytes.
    pub fn bytes(&self) -> &[u8] {
        match self {
            Self::Copy(bytes) => bytes,
            Self::Shared(chunk) => chunk.bytes(),
        }
    }
}

impl PartialEq for Payload<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.bytes() == other.bytes()
    }
}
