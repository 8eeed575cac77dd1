//! The state of a queue in a checkpoint: all that is durable, less the messages that only the log has.

use posthouse_model::ids::{Lsn, QueueId, Seq};
use posthouse_model::message::chunk::Received;
use posthouse_model::message::chunk::bitmap::SeqBitmap;
use posthouse_model::message::chunk::shares::Shares;
use posthouse_model::queue_record::attempts::AttemptRange;
use posthouse_model::queue_record::delays::DelayRange;

use super::apply::Retries;
use super::{DurableChunk, DurableQueue, Source};
use crate::backlog::Backlog;
use crate::blocks::{Blocks, OfBacklog};
use crate::chunks::Persistence;
use crate::machine::Machine;
use crate::notes::Note;
use crate::stream::Stream;

/// One block of a queue in a durable segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BlockRef<L> {
    /// Its place, always of the durable class.
    pub location: L,
    /// The sequence number that delta 0 stands for.
    pub first_seq: Seq,
    /// How many sequence numbers it covers. Each is a record of the block or is set in `settled`.
    pub span: u32,
    /// The numbers, less `first_seq`, that are settled or were never used; `None` when there are none.
    pub settled: Option<SeqBitmap>,
    /// When its messages were received.
    pub received: Received,
    /// Whether a message in it may have a time to live of its own.
    pub expires: bool,
    /// How many bytes of it each user published.
    pub shares: Shares,
}

/// The state of one queue in a checkpoint; of one with priorities, of each backlog.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct QueueState<L> {
    /// The queue.
    pub id: QueueId,
    /// The number of the next message.
    pub next_seq: Seq,
    /// Everything below is settled.
    pub floor: Seq,
    /// The live durable messages below are exactly those in `blocks` that are not settled. Messages from here on are
    /// in the log, at or above the checkpoint's position.
    pub covered: Seq,
    /// The highest number ever delivered, plus one.
    pub delivered_below: Seq,
    /// In ascending order of `first_seq`, not overlapping.
    pub blocks: Vec<BlockRef<L>>,
    /// The queue's notes: of each key the last one staged below the checkpoint's position, or a later one.
    pub notes: Vec<Note>,
    /// Delivery attempts of requeued messages, in ascending order, not overlapping.
    pub attempts: Vec<AttemptRange>,
    /// Delayed retries, in ascending order, not overlapping.
    pub delays: Vec<DelayRange>,
    /// Messages with a delivery time, in ascending order, not overlapping.
    pub delivery_times: Vec<DelayRange>,
}

impl<L> QueueState<L> {
    /// The state of something that has notes and no messages.
    pub fn of_notes(id: QueueId, notes: Vec<Note>) -> Self {
        let (blocks, attempts, delays, delivery_times) = Default::default();
        Self {
            id,
            next_seq: 0,
            floor: 0,
            covered: 0,
            delivered_below: 0,
            blocks,
            notes,
            attempts,
            delays,
            delivery_times,
        }
    }

    /// The same state with other places of its blocks. Blocks without one are left out: their messages must be removed.
    pub fn with_places<M>(self, mut place: impl FnMut(&BlockRef<L>) -> Option<M>) -> QueueState<M> {
        let mut blocks = Vec::with_capacity(self.blocks.len());
        blocks.extend(self.blocks.into_iter().filter_map(|block| {
            let location = place(&block)?;
            let BlockRef { location: _, first_seq, span, settled, received, expires, shares } = block;
            Some(BlockRef { location, first_seq, span, settled, received, expires, shares })
        }));
        QueueState {
            id: self.id,
            next_seq: self.next_seq,
            floor: self.floor,
            covered: self.covered,
            delivered_below: self.delivered_below,
            blocks,
            notes: self.notes,
            attempts: self.attempts,
            delays: self.delays,
            delivery_times: self.delivery_times,
        }
    }
}

impl<L: Copy> DurableQueue<L> {
    /// Returns the state to which the records are applied that the log has from the checkpoint's position on.
    pub fn from_checkpoint(state: QueueState<L>) -> Self {
        let chunks = state.blocks.into_iter().map(|block| {
            let BlockRef { location, first_seq, span, settled, received, expires, shares } = block;
            let source = Source::Block(location);
            let mut chunk = DurableChunk { first_seq, span, source, settled, received, expires, shares };
            if let Some(last) = state.floor.checked_sub(1) {
                chunk.remove(0, last);
            }
            chunk
        });
        Self {
            next_seq: state.next_seq,
            delivered_below: state.delivered_below,
            covered: state.covered,
            entered_below: state.covered,
            removed_below: state.floor,
            notes: state.notes.into_iter().map(|note| (note.key, note.value)).collect(),
            chunks: chunks.filter(|chunk| chunk.live() > 0).collect(),
            retries: Retries::new(state.attempts, state.delays),
            delivery_times: state.delivery_times.into_iter().collect(),
            ..Self::default()
        }
    }
}

/// The states of a queue at one instant, whose blocks are yet to be listed.
#[derive(Debug)]
pub struct TakenStates<L> {
    /// Without blocks. Those of backlogs count every chunk as covered.
    states: Vec<QueueState<L>>,
    blocks: Blocks<L>,
}

impl<L: Copy, W: Clone> Machine<L, W> {
    /// Takes the state of the queue `id` for a checkpoint, when the log is on disk up to `durable`.
    pub fn states(&self, id: QueueId, durable: Lsn, now_ms: u64) -> TakenStates<L> {
        let states = match self {
            Self::Queue(queue) => {
                let state = |backlog: &Backlog<L>| {
                    let notes = if backlog.number() == 0 { queue.notes(durable, now_ms) } else { Vec::new() };
                    state_of(id, backlog, notes, queue.retries_of(backlog))
                };
                queue.backlogs().map(state).collect()
            }
            Self::Stream(stream) => vec![state_of_stream(id, stream)],
        };
        TakenStates { states, blocks: self.blocks() }
    }
}

impl<L: Copy> TakenStates<L> {
    /// Returns the states with their blocks. This walks all descriptors, so release the queue's lock first.
    pub fn finish(self) -> Vec<QueueState<L>> {
        let Self { mut states, blocks } = self;
        match &mut states[..] {
            [state] if blocks.backlogs.is_empty() => {
                let covered = blocks.of_stream().filter(|block| block.first_seq < state.covered);
                state.blocks.reserve_exact(blocks.stream.len());
                state.blocks.extend(covered.filter_map(|block| {
                    block.stored.map(|(location, span)| block.block_ref(location, span))
                }));
            }
            states => states.iter_mut().zip(&blocks.backlogs).for_each(|(state, of)| add_chunks(state, of)),
        }
        states
    }
}

fn state_of<L: Copy>(
    id: QueueId,
    backlog: &Backlog<L>,
    notes: Vec<Note>,
    (attempts, delays): (Vec<AttemptRange>, Vec<DelayRange>),
) -> QueueState<L> {
    QueueState {
        id: id.with_backlog_of(backlog.next_seq()),
        next_seq: backlog.next_seq(),
        floor: backlog.floor(),
        covered: backlog.tail_first().unwrap_or(backlog.next_seq()),
        delivered_below: backlog.delivered_below(),
        blocks: Vec::new(),
        notes,
        attempts,
        delays,
        delivery_times: backlog.timed().collect(),
    }
}

/// Adds the persistent chunks up to the first that is in no segment. The state covers no more than these.
fn add_chunks<L: Copy>(state: &mut QueueState<L>, backlog: &OfBacklog<L>) {
    // Growing on demand could take up to three times the memory, which dominates a checkpoint of a long backlog.
    state.blocks.reserve_exact(backlog.held.len());
    for held in backlog.held.iter().filter(|held| held.persistence == Persistence::Persistent) {
        let Some(location) = held.page_state.location() else {
            state.covered = held.first_seq;
            break;
        };
        state.blocks.push(backlog.block_ref(held, location));
    }
    state.floor = state.floor.min(state.covered);
}

fn state_of_stream<L: Copy, W: Clone>(id: QueueId, stream: &Stream<L, W>) -> QueueState<L> {
    let covered = stream.covered();
    let floor = stream.floor().min(covered);
    QueueState {
        id,
        next_seq: stream.next_seq(),
        floor,
        covered,
        delivered_below: floor,
        blocks: Vec::new(),
        notes: stream.notes(),
        attempts: Vec::new(),
        delays: Vec::new(),
        delivery_times: Vec::new(),
    }
}
