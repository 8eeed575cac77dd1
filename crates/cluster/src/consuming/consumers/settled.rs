//! A settlement that a node keeps until a leader has confirmed it.

use posthouse_model::ids::QueueId;
use posthouse_model::message::headers::amendment::Amendment;
use posthouse_model::queue_record::attempts::{AttemptRange, Return};

use crate::consuming::{Ranges, Settlement};

#[derive(Debug)]
pub(super) struct Settled {
    pub(super) queue: QueueId,
    /// Empty if the settlement is void, and only keeps its number.
    pub(super) ranges: Ranges,
    pub(super) how: How,
    /// Whether a leader may have received the settlement.
    pub(super) was_sent: bool,
}

#[derive(Clone, Debug)]
pub(super) enum How {
    /// The messages leave their queue.
    Settled(Settlement),
    Requeued {
        why: Return,
        /// The attempts that the messages had when they were delivered.
        delivered: Vec<AttemptRange>,
        /// Whether a leader may have counted this requeue already.
        is_repeated: bool,
    },
    Amended(Amendment),
}

impl How {
    /// Notes that a leader may have carried the settlement out. Only a requeue would have an effect twice.
    pub(super) fn mark_repeated(&mut self) {
        if let Self::Requeued { is_repeated, .. } = self {
            *is_repeated = true;
        }
    }
}
