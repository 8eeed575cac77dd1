//! A queue of any type, as its owner sees it: classic and quorum queues are one machine, streams another. The methods
//! for replication are in `replication/machine.rs`.

use std::sync::Arc;

use posthouse_model::ids::{Lsn, Seq};
use posthouse_model::message::chunk::Chunk;
use posthouse_model::queue_record::attempts::AttemptRange;
use posthouse_model::queue_record::delays::DelayRange;
use posthouse_model::queue_settings::QueueSettings;

use crate::admission::limits::Capacity;
use crate::backlog::Backlog;
use crate::backlog::counts::Sizes;
use crate::chunks::times::NEVER_MS;
use crate::chunks::{Persistence, Settled};
use crate::delivery::consumers::{ConsumerId, Consumers, Standing};
use crate::delivery::retries::Requeue;
use crate::delivery::run::{Limits, Run, TakeEnd};
use crate::delivery::single_active::Activity;
use crate::kept::Kept;
use crate::queue::Queue;
use crate::queue::browse::{ChunkView, Which};
use crate::removal::removed::{Reason, Removed, RemovedCounts};
use crate::stream::Stream;

/// The operations common to queues and streams. Callers match on the variant for the others.
#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "queues are many, and should not cost one more pointer to follow"
)]
pub enum Machine<L, W> {
    /// A classic or quorum queue: a message is delivered to one consumer and removed when it is settled.
    Queue(Queue<L, W>),
    /// A stream: messages are retained and can be read by every consumer.
    Stream(Box<Stream<L, W>>),
}

impl<L: Copy, W: Clone> Default for Machine<L, W> {
    fn default() -> Self {
        Self::Queue(Queue::default())
    }
}

impl<L: Copy, W: Clone> Machine<L, W> {
    /// Returns the classic or quorum queue; none for a stream.
    #[inline]
    pub fn queue(&mut self) -> Option<&mut Queue<L, W>> {
        match self {
            Self::Queue(queue) => Some(queue),
            Self::Stream(_) => None,
        }
    }

    /// Whether the chunk that begins at `first_seq` is still stored at this location.
    pub fn lies_at(&self, first_seq: Seq, location: L) -> bool
    where
        L: PartialEq,
    {
        match self {
            Self::Queue(queue) => queue.lies_at(first_seq, location),
            Self::Stream(stream) => stream.is_at(first_seq, location),
        }
    }

    /// Returns the stream; none for other queues.
    #[inline]
    pub fn stream(&mut self) -> Option<&mut Stream<L, W>> {
        match self {
            Self::Queue(_) => None,
            Self::Stream(stream) => Some(stream),
        }
    }

    /// Returns the consumers.
    pub fn consumers(&self) -> &Consumers<W> {
        match self {
            Self::Queue(queue) => &queue.consumers,
            Self::Stream(stream) => &stream.consumers,
        }
    }

    /// Returns whether a consumer only gets copies of a queue's messages.
    #[inline]
    pub fn is_browser(&self, id: ConsumerId) -> bool {
        matches!(self, Self::Queue(queue) if queue.has_selection(id) && queue.consumers.is_browser(id))
    }

    /// Returns whether a consumer with a selector could take messages of a queue now.
    pub fn any_selecting(&self) -> bool {
        matches!(self, Self::Queue(queue) if queue.any_selecting())
    }

    /// Returns the queue's settings.
    pub fn settings(&self) -> &QueueSettings {
        match self {
            Self::Queue(queue) => queue.settings(),
            Self::Stream(stream) => stream.settings(),
        }
    }

    /// Returns the consumer timeout in milliseconds; `None` if there is none, as in streams.
    pub fn consumer_timeout_ms(&self) -> Option<u64> {
        match self {
            Self::Queue(queue) => queue.settings().consumer_timeout_ms,
            Self::Stream(_) => None,
        }
    }

    /// Changes the queue's settings and applies them to existing messages.
    pub fn set_settings(&mut self, settings: QueueSettings) {
        match self {
            Self::Queue(queue) => queue.set_settings(settings),
            Self::Stream(stream) => stream.set_settings(settings),
        }
    }

    /// Returns whether a consumer is given messages.
    pub fn activity(&self, id: ConsumerId) -> Activity {
        match self {
            Self::Queue(queue) => queue.consumers.activity(id),
            Self::Stream(stream) => stream.activity(id),
        }
    }

    /// Returns the number of the next message that a consumer reads of a stream; none where that depends on a time, and
    /// in queues.
    pub fn reads_from(&self, id: ConsumerId) -> Option<Seq> {
        match self {
            Self::Queue(_) => None,
            Self::Stream(stream) => stream.reads_from(id),
        }
    }

    /// Returns the messages that can be delivered, or will be when they are committed; all messages of a stream.
    pub fn ready(&self) -> u64 {
        match self {
            Self::Queue(queue) => queue.ready_or_entering(),
            Self::Stream(stream) => stream.messages(),
        }
    }

    /// Returns how many messages the slowest reader of a stream has yet to read; none without readers, and in queues.
    pub fn longest_lag(&self) -> Option<u64> {
        match self {
            Self::Queue(_) => None,
            Self::Stream(stream) => stream.longest_lag(),
        }
    }

    /// Unacknowledged messages; none in a stream, which settles nothing.
    pub fn unacked(&self) -> u64 {
        match self {
            Self::Queue(queue) => queue.unacked(),
            Self::Stream(_) => 0,
        }
    }

    /// Returns the sizes of the messages, see [`Queue::sizes`]; `None` for a stream, where each consumer has its own
    /// position.
    pub fn sizes(&self, bytes_of: impl Fn(L) -> usize) -> Option<Sizes> {
        match self {
            Self::Queue(queue) => Some(queue.sizes(bytes_of)),
            Self::Stream(_) => None,
        }
    }

    /// Returns the next sequence number of each backlog that ever had a message.
    pub fn next_seqs(&self) -> Vec<Seq> {
        match self {
            Self::Queue(queue) => queue.backlogs().map(Backlog::next_seq).collect(),
            Self::Stream(stream) => vec![stream.next_seq()],
        }
    }

    /// Returns the bytes of memory taken by messages.
    pub fn memory_bytes(&self) -> usize {
        match self {
            Self::Queue(queue) => queue.memory_bytes(),
            Self::Stream(stream) => stream.memory_bytes(),
        }
    }

    /// Returns the bytes of memory taken by metadata of messages on disk or in memory.
    pub fn index_bytes(&self) -> usize {
        match self {
            Self::Queue(queue) => queue.index_bytes(),
            Self::Stream(stream) => stream.index_bytes(),
        }
    }

    /// Returns what the queue remembers of its clients.
    pub fn kept(&self) -> Kept {
        match self {
            Self::Queue(queue) => queue.kept(),
            Self::Stream(stream) => stream.kept(),
        }
    }

    /// Returns the sum of [`Self::index_bytes`] and the bytes of [`Self::kept`].
    pub fn descriptor_bytes(&self) -> usize {
        match self {
            Self::Queue(queue) => queue.descriptor_bytes(),
            Self::Stream(stream) => stream.descriptor_bytes(),
        }
    }

    /// Appends to `refused` the messages that exceed the capacity; see [`Queue::refuse`]. Streams refuse none.
    pub fn refuse(&self, records: &[u8], count: u32, refused: &mut Vec<u32>) {
        if let Self::Queue(queue) = self {
            queue.refuse(records, count, refused);
        }
    }

    /// Returns how much could enter now; see [`Queue::capacity`]. Streams refuse nothing.
    pub fn capacity(&self) -> Capacity {
        match self {
            Self::Queue(queue) => queue.capacity(),
            Self::Stream(_) => Capacity::UNLIMITED,
        }
    }

    /// Reserves capacity for messages that are about to come; see [`Queue::reserve`].
    pub fn reserve(&mut self, capacity: Capacity) {
        if let Self::Queue(queue) = self {
            queue.reserve(capacity);
        }
    }

    /// Ends a reservation; see [`Queue::end_reservation`].
    pub fn end_reservation(&mut self, capacity: Capacity) {
        if let Self::Queue(queue) = self {
            queue.end_reservation(capacity);
        }
    }

    /// Returns whether a message with so large a body can never enter; see [`Queue::is_too_small_for`].
    pub fn is_too_small_for(&self, body_bytes: u64) -> bool {
        match self {
            Self::Queue(queue) => queue.is_too_small_for(body_bytes),
            Self::Stream(_) => false,
        }
    }

    /// Adds a chunk whose deltas are `0..count`, by reference, to a backlog. Returns the first message's number. A
    /// stream has backlog 0 only. A replicated queue [promises](Queue::promise) numbers only, and a long one may copy
    /// the records.
    pub fn push_shared(
        &mut self,
        backlog: u8,
        chunk: Arc<Chunk>,
        persistence: Persistence,
        lsn: Lsn,
        wakes: &mut Vec<W>,
    ) -> Seq {
        match self {
            Self::Queue(queue) if queue.is_following() => 0,
            Self::Queue(queue) if queue.is_replicated() => {
                queue.promise(backlog, chunk.bytes(), chunk.count())
            }
            Self::Queue(queue) if queue.gathers(backlog, &chunk) => {
                queue.push_copied(backlog, chunk.bytes(), chunk.count(), persistence, lsn, wakes)
            }
            Self::Queue(queue) => queue.push_shared(backlog, chunk, persistence, lsn, wakes),
            Self::Stream(stream) if stream.is_replicated() => stream.promise(chunk.count()),
            Self::Stream(stream) => {
                if persistence == Persistence::Persistent {
                    stream.await_log(lsn);
                }
                stream.push_shared(chunk, lsn, wakes)
            }
        }
    }

    /// The same for a few records, which are copied behind those that came before.
    pub fn push_copied(
        &mut self,
        backlog: u8,
        records: &[u8],
        count: u32,
        persistence: Persistence,
        lsn: Lsn,
        wakes: &mut Vec<W>,
    ) -> Seq {
        match self {
            Self::Queue(queue) if queue.is_following() => 0,
            Self::Queue(queue) if queue.is_replicated() => queue.promise(backlog, records, count),
            Self::Queue(queue) => queue.push_copied(backlog, records, count, persistence, lsn, wakes),
            Self::Stream(stream) if stream.is_replicated() => stream.promise(count),
            Self::Stream(stream) => {
                if persistence == Persistence::Persistent {
                    stream.await_log(lsn);
                }
                stream.push_copied(records, count, lsn, wakes)
            }
        }
    }

    /// Takes messages for a consumer, appending to `runs`; see [`Queue::take`] and [`Stream::take`].
    pub fn take(
        &mut self,
        consumer: ConsumerId,
        limits: Limits,
        settle: bool,
        runs: &mut Vec<Run>,
        wakes: &mut Vec<W>,
    ) -> (TakeEnd, Settled) {
        match self {
            Self::Queue(queue) => queue.take(consumer, limits, settle, runs, wakes),
            Self::Stream(stream) => (stream.take(consumer, limits, runs), Settled::default()),
        }
    }

    /// Returns the time of the next possible expiry; see [`Queue::next_due_ms`]. Messages in a stream have no TTL.
    #[inline]
    pub fn next_due_ms(&self) -> u64 {
        match self {
            Self::Queue(queue) => queue.next_due_ms(),
            Self::Stream(_) => NEVER_MS,
        }
    }

    /// Returns whether [`Self::expire`] must be called at some time; see [`Queue::may_expire`].
    #[inline]
    pub fn may_expire(&self) -> bool {
        match self {
            Self::Queue(queue) => queue.may_expire(),
            Self::Stream(_) => false,
        }
    }

    /// Removes expired messages and returns whether there may be more; see [`Queue::expire`].
    #[inline]
    pub fn expire(&mut self, now_ms: u64) -> bool {
        match self {
            Self::Queue(queue) => queue.expire(now_ms),
            Self::Stream(_) => false,
        }
    }

    /// Settles `first..=last`, which were delivered. A stream only counts them.
    pub fn settle(&mut self, first: Seq, last: Seq) -> Settled {
        match self {
            Self::Queue(queue) => queue.settle(first, last),
            Self::Stream(_) => Settled { count: last - first + 1, persistent: false },
        }
    }

    /// Wakes the consumer that takes over because of what was settled; see [`Queue::wake_after_settling`].
    pub fn wake_after_settling(&mut self, wakes: &mut Vec<W>) {
        if let Self::Queue(queue) = self {
            queue.wake_after_settling(wakes);
        }
    }

    /// Requeues `first..=last`, which are unacknowledged; see [`Queue::requeue`]. A stream keeps them anyway.
    pub fn requeue(&mut self, first: Seq, last: Seq, requeue: Requeue, wakes: &mut Vec<W>) {
        if let Self::Queue(queue) = self {
            queue.requeue(first, last, requeue, wakes);
        }
    }

    /// Returns whether requeued messages may be delayed; see [`Queue::delays_retries`].
    pub fn delays_retries(&self) -> bool {
        match self {
            Self::Queue(queue) => queue.delays_retries(),
            Self::Stream(_) => false,
        }
    }

    /// Returns whether messages have become ready since a consumer was woken for it; see [`Queue::has_freed`].
    pub fn has_freed(&self) -> bool {
        match self {
            Self::Queue(queue) => queue.has_freed(),
            Self::Stream(_) => false,
        }
    }

    /// Delayed messages.
    pub fn delayed(&self) -> u64 {
        match self {
            Self::Queue(queue) => queue.delayed(),
            Self::Stream(_) => 0,
        }
    }

    /// Appends to `attempts` the delivery attempts of requeued messages; see [`Queue::note_attempts`].
    pub fn note_attempts(&self, first: Seq, last: Seq, attempts: &mut Vec<AttemptRange>) {
        if let Self::Queue(queue) = self {
            queue.note_attempts(first, last, attempts);
        }
    }

    /// Appends to `delays` which of some messages are delayed; see [`Queue::note_delays`].
    pub fn note_delays(&self, first: Seq, last: Seq, delays: &mut Vec<DelayRange>) {
        if let Self::Queue(queue) = self {
            queue.note_delays(first, last, delays);
        }
    }

    /// Marks a consumer as blocked, so that others get its turn.
    pub fn block(&mut self, consumer: ConsumerId, wakes: &mut Vec<W>) {
        match self {
            Self::Queue(queue) => {
                queue.consumers.set(consumer, Standing::Blocked);
                queue.block_selecting(consumer);
                wake_others(queue, wakes);
                // No consumer may be about to take any more.
                queue.enforce_limits();
            }
            Self::Stream(stream) => stream.block(consumer),
        }
    }

    /// Removes a consumer. Returns whether it was the last.
    pub fn remove_consumer(&mut self, consumer: ConsumerId, wakes: &mut Vec<W>) -> bool {
        let removed = match self {
            Self::Queue(queue) => {
                let removed = queue.consumers.remove(consumer);
                queue.remove_selecting(consumer);
                queue.leave_groups(consumer);
                wake_others(queue, wakes);
                queue.enforce_limits();
                removed
            }
            Self::Stream(stream) => stream.remove_reader(consumer, wakes),
        };
        removed && self.consumers().is_empty()
    }

    /// Returns whether messages were removed without an acknowledgement since [`Self::take_removed`], which must be
    /// logged.
    pub fn has_removed(&self) -> bool {
        match self {
            Self::Queue(queue) => queue.has_removed(),
            Self::Stream(stream) => stream.has_removed(),
        }
    }

    /// Returns the messages that were removed without an acknowledgement since the last call.
    pub fn take_removed(&mut self) -> Removed {
        match self {
            Self::Queue(queue) => queue.take_removed(),
            Self::Stream(stream) => stream.take_removed(),
        }
    }

    /// Drops all messages, consumers and settings, for a deleted queue. Only [`Self::removed_counts`] remain.
    pub fn discard(&mut self) {
        let mut empty = Queue::default();
        if let Self::Queue(queue) = self {
            empty.take_removed_counts(queue);
        }
        *self = Self::Queue(empty);
    }

    /// Returns the counts of messages removed without an acknowledgement, by reason. Excludes stream retention.
    pub fn removed_counts(&self) -> RemovedCounts {
        match self {
            Self::Queue(queue) => queue.removed_counts(),
            Self::Stream(stream) => {
                RemovedCounts { publishers: stream.forgotten_publishers(), ..RemovedCounts::default() }
            }
        }
    }

    /// Removes or dead-letters `first..=last`, which a consumer rejected; see [`Queue::reject`]. A stream keeps them.
    pub fn reject(&mut self, first: Seq, last: Seq, reason: Reason) {
        if let Self::Queue(queue) = self {
            queue.reject(first, last, reason);
        }
    }

    /// Removes newly arrived messages that exceed the capacity; see [`Queue::remove_excess`]. Streams have no such
    /// limit.
    pub fn remove_excess(&mut self, first: Seq, count: u32) {
        if let Self::Queue(queue) = self {
            queue.remove_excess(first, count);
        }
    }

    /// Returns whether messages wait to be moved to other queues.
    pub fn has_untried_dead_letters(&self) -> bool {
        match self {
            Self::Queue(queue) => queue.has_untried_dead_letters(),
            Self::Stream(_) => false,
        }
    }

    /// Returns whether messages are dropped faster than they are moved; see [`Queue::has_too_many_drops`].
    pub fn has_too_many_drops(&self) -> bool {
        match self {
            Self::Queue(queue) => queue.has_too_many_drops(),
            Self::Stream(_) => false,
        }
    }

    /// Returns the messages on their way to other queues; see [`Queue::moving`].
    pub fn moving(&self) -> u64 {
        match self {
            Self::Queue(queue) => queue.moving(),
            Self::Stream(_) => 0,
        }
    }

    /// Returns the number of the message that `skip` others precede; `None` when there are not so many. None of a
    /// stream is unacknowledged.
    pub fn nth(&mut self, which: Which, skip: u64) -> Option<Seq> {
        match self {
            Self::Queue(queue) => queue.nth(which, skip),
            Self::Stream(stream) => stream.nth(skip).filter(|_| which == Which::Ready),
        }
    }

    /// Returns the next chunks with messages to look at; see [`Queue::peek`].
    pub fn peek(
        &mut self,
        which: Which,
        from: Seq,
        most: usize,
        bytes_of: impl Fn(L) -> usize,
    ) -> Vec<ChunkView<L>> {
        match self {
            Self::Queue(queue) => queue.peek(which, from, most, bytes_of),
            Self::Stream(_) if which == Which::Unacknowledged => Vec::new(),
            Self::Stream(stream) => stream.peek(from, most),
        }
    }

    /// Takes the places in segments that are no longer used.
    pub fn take_released(&mut self) -> Vec<L> {
        match self {
            Self::Queue(queue) => queue.take_released(),
            Self::Stream(stream) => stream.take_released(),
        }
    }
}

/// Wakes other consumers, because the turn of one is over.
fn wake_others<L: Copy, W: Clone>(queue: &mut Queue<L, W>, wakes: &mut Vec<W>) {
    if queue.ready() > 0 {
        queue.wake(wakes);
    }
}
