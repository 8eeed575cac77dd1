//! Starts and ends the tracking of groups in a queue that is not declared for them.
//!
//! It starts just before the first message is taken from a chunk with a group of JMS. So no message of a group is
//! unacknowledged by then, and other queues pay one test of a flag per run.

use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::Chunk;
use posthouse_model::message::record::FLAG_JMS_GROUP;
use posthouse_model::queue_record::delays::DelayRange;

use super::{Groups, Pins};
use crate::chunks::Held;
use crate::delivery::consumers::ConsumerId;
use crate::queue::Queue;

/// Returns whether any message of a chunk has a group of JMS.
#[inline]
pub(crate) fn has_jms_groups(chunk: &Chunk) -> bool {
    chunk.flags() & FLAG_JMS_GROUP != 0
}

impl<L: Copy, W: Clone> Queue<L, W> {
    /// Returns whether the queue is declared for message groups, or has met some.
    pub fn has_groups(&self) -> bool {
        self.common.groups.is_some()
    }

    /// Returns whether a message may have a group, even if this node has delivered none.
    pub fn may_have_groups(&self) -> bool {
        self.has_groups()
            || self.backlogs().any(|backlog| {
                backlog.tail.flags() & FLAG_JMS_GROUP != 0 || backlog.held().any(|held| held.may_have_groups)
            })
    }

    /// Returns the end of the chunk that begins at `first_seq`, if it is known to have no groups.
    pub fn end_without_groups(&self, first_seq: Seq) -> Option<Seq> {
        let is_declared = self.common.groups.as_ref().is_some_and(|groups| !groups.are_of_jms());
        self.chunk_at(first_seq).filter(|held| !is_declared && !held.may_have_groups).map(Held::end_seq)
    }

    /// Starts to track groups. Delayed retries from before a restart end, for the reason in [`Self::restore_delays`].
    #[cold]
    pub(crate) fn start_groups(&mut self) {
        let mut groups = Groups { pins: Some(Pins::default()), ..Groups::default() };
        self.in_each_backlog(|backlog, common| {
            let restored = backlog.delays.as_mut().zip(backlog.redelivered_below.checked_sub(1));
            let ended: Vec<_> =
                restored.into_iter().flat_map(|(all, last)| all.take_within(0, last)).collect();
            for DelayRange { first, last, .. } in ended {
                backlog.end_delay(first, last, common);
                groups.freed = true;
            }
            backlog.forget_no_delays();
            backlog.returned.iter().for_each(|(first, last)| groups.enter_unread(first, last));
        });
        self.common.groups = Some(Box::new(groups));
    }

    /// Ends the pins of a consumer that was removed, and the tracking if nothing is left to track.
    pub(crate) fn leave_groups(&mut self, consumer: ConsumerId) {
        self.common.groups.take_if(|groups| {
            groups.unpin_where(|keeper| keeper == consumer);
            groups.are_of_jms() && groups.is_empty() && self.consumers.is_empty()
        });
    }
}
