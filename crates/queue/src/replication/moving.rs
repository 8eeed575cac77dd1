//! Describes a replicated queue as records, which turn an empty follower into a copy with the same numbers.
//!
//! The messages come first, piece by piece, while the queue goes on changing. All that the copy must remember between
//! two pieces is the next number of each backlog. The [deduplication window](Machine::next_values) comes in pieces too.
//! The [last records](Machine::last_records) have everything else, and are made once the queue rests.
//!
//! Such records leave numbers out, which those of a leader never do. An enqueue without messages does only that.

use std::ops::Range;
use std::sync::Arc;

use posthouse_model::ids::{QueueId, Seq, backlog_of, first_of_backlog};
use posthouse_model::message::chunk::bitmap::SeqBitmap;
use posthouse_model::message::chunk::{Chunk, ChunkBuilder, Records};
use posthouse_model::message::record::FLAG_PERSISTENT;
use posthouse_model::queue_record::{Payload, QueueRecord};

use crate::admission::deduplication_window::Stamp;
use crate::chunks::PageState;
use crate::machine::Machine;
use crate::notes::Note;
use crate::stream::compaction;

/// A queue begins a chunk after each gap. So gaps up to this length get empty messages, which are removed at once.
const FILLED_GAP_MAX: Seq = 64;

/// The route of such a message, and its content header without properties.
const NO_ROUTE: [u8; 2] = [0; 2];
const EMPTY_HEADER: [u8; 14] = [0, 60, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

/// The messages of one chunk that a copy lacks.
#[derive(Debug)]
pub struct Piece<L> {
    /// The first number of the chunk.
    pub first_seq: Seq,
    /// Where the chunk is.
    pub page_state: PageState<L>,
    /// The numbers that the piece covers.
    pub numbers: Range<Seq>,
    removed: Option<SeqBitmap>,
    /// The last records may come from another replica, which has compacted these runs away and forgotten them.
    aborted: Vec<(Seq, Seq)>,
    filled_gap_max: Seq,
}

impl<L> Piece<L> {
    /// Returns the records that add its messages, given its chunk. They must be applied together.
    pub fn records(&self, chunk: &Chunk) -> Vec<QueueRecord<'static>> {
        let without = self.removed.as_ref().map(|removed| chunk.without(removed));
        let (mut wanted, base) = (ChunkBuilder::default(), self.first_seq);
        for record in without.as_ref().unwrap_or(chunk).records() {
            wanted.copy_within(&record, base + Seq::from(record.delta()), self.numbers.clone(), base);
        }
        let (mut runs, mut fillers, mut next) = (Vec::<(Seq, ChunkBuilder)>::new(), Vec::new(), 0);
        for record in Records::new(wanted.bytes()) {
            let seq = base + Seq::from(record.delta());
            match runs.last_mut().filter(|_| seq - next <= self.filled_gap_max) {
                Some((_, run)) => {
                    (next..seq).for_each(|_| {
                        run.push(FLAG_PERSISTENT, record.stamp(), &NO_ROUTE, &EMPTY_HEADER, &[])
                    });
                    fillers.extend((next < seq).then(|| (next, seq - 1)));
                    run.append_records(record.bytes());
                }
                None => {
                    let mut run = ChunkBuilder::with_capacity(record.len());
                    run.append_records(record.bytes());
                    runs.push((seq, run));
                }
            }
            next = seq + Seq::from(record.span());
        }
        let enqueue = |(first, run): (Seq, ChunkBuilder)| QueueRecord::Enqueued {
            first,
            count: run.count(),
            messages: Payload::Shared(Arc::new(run.finish())),
        };
        let aborted = self.aborted.iter().map(|&(first, last)| noting(Note::aborted(first, last)));
        runs.into_iter().map(enqueue).chain(removal(fillers)).chain(aborted).collect()
    }
}

pub(super) fn noting(Note { key, value }: Note) -> QueueRecord<'static> {
    QueueRecord::Note { key: key.into(), value: value.into() }
}

fn removal(ranges: Vec<(Seq, Seq)>) -> Option<QueueRecord<'static>> {
    (!ranges.is_empty()).then(|| QueueRecord::Removed(ranges.into()))
}

impl<L: Copy, W: Clone> Machine<L, W> {
    /// Returns the next committed messages from a number on, in the backlog of that number.
    pub fn next_piece(&mut self, from: Seq) -> Option<Piece<L>> {
        match self {
            Self::Stream(stream) => stream.peek(from, 0).into_iter().next().and_then(|view| {
                let numbers = view.ready.first().map(|run| run.first..run.last + 1)?;
                let (first_seq, page_state) = (view.first_seq, view.page_state);
                let aborted = stream.aborted_within(&numbers);
                Some(Piece { first_seq, page_state, numbers, removed: None, aborted, filled_gap_max: 0 })
            }),
            Self::Queue(queue) => queue.in_backlog(backlog_of(from), |backlog, _| {
                let index = backlog.chunks.index_at_or_after(from);
                if index == backlog.chunks.len() {
                    backlog.close_tail();
                }
                backlog.chunks.get(index).filter(|held| held.end_seq() > from).map(|held| Piece {
                    first_seq: held.first_seq,
                    page_state: held.page_state.clone(),
                    numbers: from.max(held.first_seq)..held.end_seq(),
                    removed: backlog.permanently_settled(held),
                    aborted: Vec::new(),
                    filled_gap_max: FILLED_GAP_MAX,
                })
            }),
        }
    }

    /// Returns the records that make `next` the next number of a copy that has all pieces below it, and free it of the
    /// oldest messages that were removed since.
    pub fn records_up_to(&self, next: Seq) -> impl Iterator<Item = QueueRecord<'static>> + use<L, W> {
        let first = first_of_backlog(backlog_of(next));
        let floor = match self {
            Self::Stream(stream) => stream.floor(),
            // A chunk stays until the removals of all its messages are committed.
            Self::Queue(queue) => queue.backlog_with(next).map_or(first, |backlog| {
                backlog.held().next().map_or(backlog.floor(), |held| held.first_seq)
            }),
        };
        let removed = Vec::from_iter((first < floor.min(next)).then(|| (first, floor.min(next) - 1)));
        let skip = QueueRecord::Enqueued { first: next, count: 0, messages: Payload::Copy(&[]) };
        (first < next).then_some(skip).into_iter().chain(removal(removed))
    }

    /// Returns about `bytes` of the deduplication window's committed values from `next` on, and advances that. A stamp
    /// holds for one leadership only. In another, the copy gets all values again.
    pub fn next_values(&self, next: &mut Stamp, bytes: usize, now_ms: u64) -> Vec<QueueRecord<'static>> {
        let Self::Queue(queue) = self else { return Vec::new() };
        let notes = queue.window.iter().flat_map(|window| window.notes_from(next, bytes, 0, now_ms));
        notes.map(noting).collect()
    }

    /// Returns the removals, attempts, delays and notes of a follower, for a copy that has all its pieces.
    pub fn last_records(&mut self) -> Vec<QueueRecord<'static>> {
        let mut records = Vec::new();
        let notes = match self {
            Self::Stream(stream) => {
                let mut notes = stream.copy(QueueId(0)).notes;
                // Each replica has its own progress.
                notes.retain(|note| note.key != compaction::NOTE_KEY);
                notes
            }
            Self::Queue(queue) => {
                for backlog in queue.backlogs() {
                    let (mut next, end) = (first_of_backlog(backlog.number()), backlog.next_seq());
                    let mut removed = Vec::new();
                    for (first, last) in backlog.present(next, end).into_iter().chain([(end, end)]) {
                        removed.extend((next < first).then(|| (next, first - 1)));
                        next = last + 1;
                    }
                    let (attempts, delays) = queue.retries_of(backlog);
                    records.extend(removal(removed));
                    records.extend((!attempts.is_empty()).then(|| QueueRecord::Attempts(attempts.into())));
                    records.extend((!delays.is_empty()).then(|| QueueRecord::Delays(delays.into())));
                }
                let producers = queue.producers.iter().flat_map(|producers| producers.notes(0));
                producers.chain(queue.common.amendments.iter().flat_map(|it| it.notes())).collect()
            }
        };

        records.extend(notes.into_iter().map(noting));
        records
    }
}
