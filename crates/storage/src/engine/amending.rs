//! The last changes of a restore or a promotion, which its owner derives from the [traces](super::trace).

use bytes::Bytes;
use posthouse_model::ids::{QueueId, Seq};
use posthouse_model::message::chunk::ChunkBuilder;
use posthouse_model::queue_record::{Payload, QueueRecord};
use posthouse_queue::durable::DurableQueue;

use super::restoring::{Result, append};
use super::{Appended, Replay};
use crate::segment::{Location, SegmentStore};

/// Changes of the queues of a copy, by the ids that they have there.
#[derive(Default, Debug)]
pub struct Amendments {
    /// Records that add no messages, by backlog.
    pub records: Vec<(QueueId, QueueRecord<'static>)>,
    /// Messages that go behind all others.
    pub additions: Vec<Addition>,
}

/// A message for the end of a queue.
#[derive(Debug)]
pub struct Addition {
    /// The queue.
    pub queue: QueueId,
    /// The lowest number that it may get, which also names its backlog.
    pub lowest: Seq,
    /// Its record.
    pub record: Bytes,
}

/// The notes of the queues of a copy.
#[derive(Clone, Copy)]
pub struct CopiedNotes<'a>(pub(super) &'a Replay);

impl<'a> CopiedNotes<'a> {
    /// Returns the keys and values of one queue, in order.
    pub fn of(self, queue: QueueId) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        self.0.queues().get(&queue).into_iter().flat_map(|queue| queue.state.notes())
    }

    /// Returns the whole state of a stream, unless the copy has no record of the stream.
    pub fn stream(self, stream: QueueId) -> Option<&'a DurableQueue<Location>> {
        self.0.queues().get(&stream).map(|stream| &stream.state)
    }

    /// Returns the keys and values of all queues, each after the floor of its queue.
    pub fn all(self) -> impl Iterator<Item = (Seq, &'a [u8], &'a [u8])> {
        let states = self.0.queues().values().map(|queue| &queue.state);
        states.flat_map(|state| state.notes().map(|(key, value)| (state.recorded_floor(), key, value)))
    }
}

impl Amendments {
    /// Applies them and joins the queues. Afterwards all messages are in segments.
    pub(super) fn apply(
        self,
        replay: &mut Replay,
        segments: &SegmentStore,
        appended: &[Appended],
    ) -> Result<()> {
        self.records.into_iter().for_each(|(backlog, record)| replay.change(backlog, record));
        replay.write_all()?;
        appended.iter().try_for_each(|appended| append(replay, segments, appended))?;
        let mut message = ChunkBuilder::default();
        for Addition { queue, lowest, record } in self.additions {
            push(replay, queue, lowest, &record, &mut message)?;
        }
        Ok(replay.write_all()?)
    }
}

/// Adds a message as an [`Addition`] says. `buffer` is reused.
pub(super) fn push(
    replay: &mut Replay,
    queue: QueueId,
    lowest: Seq,
    record: &[u8],
    buffer: &mut ChunkBuilder,
) -> Result<()> {
    let backlog = queue.with_backlog_of(lowest);
    let first = replay.next_seq(backlog).max(lowest);
    buffer.clear();
    buffer.copy_record_as(record, 0);
    let messages = Payload::Copy(buffer.bytes());
    Ok(replay.apply_to(backlog, QueueRecord::Enqueued { first, count: buffer.count(), messages })?)
}
