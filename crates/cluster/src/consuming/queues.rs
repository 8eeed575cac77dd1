//! What a leader needs of its queues.

use bytes::Bytes;
use posthouse_model::ids::{QueueId, Seq};
use posthouse_model::message::headers::amendment::Amendment;
use posthouse_model::queue_record::attempts::AttemptRange;
use posthouse_queue::delivery::consumers::ConsumerId;

use super::Settlement;

/// Details of a consumer that its queue has accepted.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Attached {
    /// Whether it reads a stream: others get its messages, too, and none of them is requeued.
    pub is_reader: bool,
    /// The reader's first message, if known.
    pub begins_at: Option<Seq>,
}

/// The queues that this node leads.
pub trait Queues {
    /// Adds a consumer to its queue. It can take messages once it is [served](Self::serve).
    ///
    /// # Errors
    /// The queue refuses it, for a reason that the broker encodes.
    fn attach(
        &mut self,
        node: u64,
        consumer: ConsumerId,
        queue: QueueId,
        arguments: &Bytes,
    ) -> Result<Attached, Bytes>;

    /// Whether a consumer must not be added before the roll call has ended, because it could get ahead of another one.
    fn must_wait(&mut self, queue: QueueId, arguments: &Bytes, is_new: bool) -> bool;

    /// Whether a queue takes no more requests, because it moves to another group or has done so.
    fn is_sealed(&self, _queue: QueueId) -> bool {
        false
    }

    /// Whether such a queue, or what it has become, still exists. If not, its consumers are refused.
    fn lives_on(&self, _queue: QueueId) -> bool {
        false
    }

    /// Whether a queue has come from another group, and its [roll call](super::Leader::end_arrival) has not ended.
    fn is_arriving(&mut self, _queue: QueueId) -> bool {
        false
    }

    /// Like [`Self::attach`], for a consumer that has stayed in its queue while its node was not connected.
    ///
    /// # Errors
    /// As [`Self::attach`]. The consumer is removed.
    fn resume(
        &mut self,
        node: u64,
        consumer: ConsumerId,
        queue: QueueId,
        arguments: &Bytes,
    ) -> Result<Attached, Bytes> {
        self.detach(node, consumer, queue);
        self.attach(node, consumer, queue, arguments)
    }

    /// Names the consumer that has these [claimed](Self::claim) messages.
    fn restore_holder(&mut self, node: u64, consumer: ConsumerId, ranges: &[(Seq, Seq)]);

    /// Removes a consumer that was lost with its node. Its client has not cancelled it, and may come back.
    fn abandon(&mut self, node: u64, consumer: ConsumerId, queue: QueueId) {
        self.detach(node, consumer, queue);
    }

    /// Removes a consumer.
    fn detach(&mut self, node: u64, consumer: ConsumerId, queue: QueueId);

    /// Signals that a consumer's [limits](super::Leader::limits) have changed.
    fn serve(&mut self, node: u64, consumer: ConsumerId, queue: QueueId);

    /// Marks the given messages as unacknowledged where they are ready, because a client holds them. Returns the
    /// messages marked.
    fn claim(&mut self, queue: QueueId, ranges: &[(Seq, Seq)]) -> Vec<(Seq, Seq)>;

    /// Takes the attempts that messages had when they were delivered, and returns the messages for which no attempt was
    /// counted since, in ascending order. Queues that keep no attempts return none.
    fn find_uncounted(&mut self, _queue: QueueId, _delivered: &[AttemptRange]) -> Vec<(Seq, Seq)> {
        Vec::new()
    }

    /// Settles messages that are unacknowledged.
    fn settle(&mut self, queue: QueueId, ranges: &[(Seq, Seq)], how: Settlement);

    /// Sets headers of messages.
    fn amend(&mut self, queue: QueueId, ranges: &[(Seq, Seq)], amendment: &Amendment);

    /// Undoes the delivery of messages that no client has seen. They had left the queue as `redelivered`, or not.
    fn put_back(&mut self, queue: QueueId, ranges: &[(Seq, Seq)], redelivered: bool);

    /// Settles messages for a reader whose offset is stored.
    fn read(&mut self, node: u64, consumer: ConsumerId, ranges: &[(Seq, Seq)], how: Settlement);
}
