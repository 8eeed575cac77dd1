//! The receiving end: checks a snapshot, writes its messages to segments, and installs it.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use posthouse_cluster::copying::Incoming;
use posthouse_cluster::log::entry::EntryId;
use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::Chunk;
use posthouse_model::message::chunk::bitmap::SeqBitmap;
use posthouse_queue::durable::BlockRef;
use posthouse_storage::checkpoint::QueueState;
use posthouse_storage::segment::{BlockIn, Class, Location, SegmentStore};

use super::parts::{self, CopiedState, Piece};
use crate::cluster::replicated::apply::Applier;
use crate::cluster::replicated::lanes;

/// A snapshot that is being received.
pub(in crate::cluster::replicated) struct IncomingSnapshot {
    applier: Weak<Applier>,
    segments: Arc<SegmentStore>,
    group: u16,
    states: Vec<QueueState>,
    current: Option<Current>,
}

/// A state whose messages are arriving.
struct Current {
    state: CopiedState,
    /// How many blocks have arrived, or had no messages.
    blocks: usize,
    /// The locations of the stored blocks, with the numbers of their first messages.
    places: VecDeque<(Seq, Location)>,
}

impl IncomingSnapshot {
    pub(in crate::cluster::replicated) fn new(
        applier: Weak<Applier>,
        segments: Arc<SegmentStore>,
        group: u16,
    ) -> Self {
        Self { applier, segments, group, states: Vec::new(), current: None }
    }

    /// Starts the next state, completing the previous one.
    fn begin(&mut self, state: CopiedState) -> Result<(), &'static str> {
        self.end_state();
        let is_in_place = match lanes::group_of(state.id) {
            Some(group) => group.get() == self.group && state.blocks.is_empty(),
            None => state.id == state.id.without_backlog().with_backlog_of(state.next_seq),
        };
        if !is_in_place {
            return Err("a snapshot state belongs to another queue");
        }
        self.current = Some(Current { state, blocks: 0, places: VecDeque::new() });
        Ok(())
    }

    fn end_state(&mut self) {
        let Some(Current { state, mut places, .. }) = self.current.take() else { return };
        let place = |block: &BlockRef<()>| {
            places.pop_front_if(|(first_seq, _)| *first_seq == block.first_seq).map(|(_, place)| place)
        };
        self.states.push(state.with_places(place));
    }

    fn store(&mut self, pieces: Vec<Piece>) -> io::Result<()> {
        let mut written = Vec::new();
        for piece in pieces {
            let (queue, first_seq, records) = match piece {
                Piece::State(state) => {
                    self.write(&mut written)?;
                    self.begin(state).map_err(io::Error::other)?;
                    continue;
                }
                Piece::Messages { queue, first_seq, records } => (queue, first_seq, records),
            };
            let current = self.current.as_mut().filter(|current| current.state.id == queue);
            let block = current.and_then(|current| current.next(first_seq));
            let block = block.ok_or_else(|| io::Error::other("snapshot messages belong to no block"))?;
            let chunk =
                fit(block, &records).ok_or_else(|| io::Error::other("malformed messages in a snapshot"))?;
            if let Some(chunk) = chunk {
                let (queue, chunk, summary) = (queue.without_backlog(), Arc::new(chunk), Vec::new());
                written.push(BlockIn { queue, first_seq, chunk, summary });
            }
        }
        self.write(&mut written)
    }

    /// Writes blocks of the current state.
    fn write(&mut self, blocks: &mut Vec<BlockIn>) -> io::Result<()> {
        let Some(current) = self.current.as_mut().filter(|_| !blocks.is_empty()) else { return Ok(()) };
        let places = self.segments.write(Class::Durable, blocks).map_err(io::Error::other)?;
        current.places.extend(blocks.drain(..).map(|block| block.first_seq).zip(places));
        Ok(())
    }
}

impl Current {
    /// The next block that begins at `first_seq`: those before it have no messages.
    fn next(&mut self, first_seq: Seq) -> Option<&mut BlockRef<()>> {
        let rest = self.state.blocks.get(self.blocks..)?;
        self.blocks += 1 + rest.iter().position(|block| block.first_seq == first_seq)?;
        self.state.blocks.get_mut(self.blocks - 1)
    }
}

/// The records of a block as a chunk, if there are any that are not removed. Messages without a record were removed
/// before the snapshot was sent, and are marked so in the block. `None` when the records do not belong to the block.
fn fit(block: &mut BlockRef<()>, records: &[u8]) -> Option<Option<Chunk>> {
    let chunk = Chunk::parse(records.to_vec())?;
    let (mut missing, mut next) = (SeqBitmap::new(block.span), 0);
    for record in chunk.records() {
        if record.delta() < next || record.delta() >= block.span {
            return None;
        }
        missing.set_range(next, record.delta());
        next = record.delta() + 1;
    }
    missing.set_range(next, block.span);
    if missing.count() > 0 {
        let settled = block.settled.get_or_insert_with(|| SeqBitmap::new(block.span));
        (0..block.span).filter(|delta| missing.get(*delta)).for_each(|delta| _ = settled.set(delta));
    }
    let is_live = block.settled.as_ref().is_none_or(|settled| !settled.all_set());
    Some(is_live.then_some(chunk))
}

impl Incoming for IncomingSnapshot {
    fn take(&mut self, part: Bytes) -> io::Result<()> {
        let pieces = parts::read(part).ok_or_else(|| io::Error::other("malformed snapshot part"))?;
        self.store(pieces)
    }

    fn check(&mut self) -> io::Result<()> {
        self.end_state();
        self.states.sort_unstable_by_key(|state| state.id);
        match self.states.is_sorted_by(|one, next| one.id < next.id) {
            true => Ok(()),
            false => Err(io::Error::other("duplicate queue in a snapshot")),
        }
    }

    fn install(mut self: Box<Self>, last: EntryId) -> io::Result<()> {
        let ended = || io::Error::other("the broker has ended");
        let applier = self.applier.upgrade().ok_or_else(ended)?;
        applier.install(self.group, last, std::mem::take(&mut self.states))
    }
}

impl Drop for IncomingSnapshot {
    fn drop(&mut self) {
        self.end_state();
        let blocks = self.states.iter().flat_map(|state| &state.blocks);
        blocks.for_each(|block| self.segments.release(&block.location));
    }
}
