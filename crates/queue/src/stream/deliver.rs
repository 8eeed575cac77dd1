//! Delivers messages to one reader.

use std::sync::Arc;

use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::Chunk;

use crate::delivery::consumers::{ConsumerId, Standing};
use crate::delivery::run::{Limits, Run, TakeEnd};
use crate::stream::Stream;
use crate::stream::reader::{Left, Reader, Stopped, Walked};
use crate::stream::slices::Slice;
use crate::stream::tier::Located;

/// Bytes of messages that a reader may pass over in one taking.
const PASSED_OVER_BYTES_MAX: usize = 1 << 20;

/// Blocks that are read ahead for all readers together, if half of the cache holds them. Each gets at least one.
pub(super) const AHEAD_BLOCKS: usize = 8;

/// Where a reader's next message is.
enum Found {
    /// In memory: what the chunk covers, and the chunk.
    Chunk((Seq, Seq), Arc<Chunk>),
    /// In a block that was read back: the same, and the block's index.
    Cached((Seq, Seq), Arc<Chunk>, usize),
    /// In a pack that was unpacked.
    Unpacked(Slice),
    /// In a block that must be read.
    Stored(Seq),
    /// There is none.
    End,
}

impl<L: Copy, W: Clone> Stream<L, W> {
    /// Takes messages for a reader, appending to `runs`, and moves its cursor behind them. One that waits for its turn
    /// gets none; it is woken when that comes. One that gets none at a limit may need [`Self::unpacking_for`].
    pub fn take(&mut self, id: ConsumerId, limits: Limits, runs: &mut Vec<Run>) -> TakeEnd {
        if !self.may_take(id) {
            self.consumers.set(id, Standing::Blocked);
            return TakeEnd::Parked;
        }
        let from = runs.len();
        let end = self.take_some(id, limits, runs);
        if let Some(tracking) = self.readers.get_mut(&id).and_then(|reader| reader.tracking.as_mut()) {
            runs[from..].iter().for_each(|run| tracking.note_delivered(run.first_seq, run.last_seq()));
        }
        let standing = match end {
            TakeEnd::Limit | TakeEnd::Searching => Standing::Running,
            TakeEnd::Parked => Standing::Parked,
            TakeEnd::NeedsPageIn => Standing::Blocked,
        };
        self.consumers.set(id, standing);
        end
    }

    fn take_some(&mut self, id: ConsumerId, limits: Limits, runs: &mut Vec<Run>) -> TakeEnd {
        let mut left = Left { limits, passed_over: PASSED_OVER_BYTES_MAX, took: false, below: 0 };
        if self.is_seeking(id) && self.seek(id).is_some() {
            return self.wait(id, None);
        }
        loop {
            let Some(reader) = self.readers.get(&id) else { return TakeEnd::Parked };
            if let Some(Stopped::Failed(_)) = reader.stopped {
                self.release(id);
                return TakeEnd::NeedsPageIn;
            }
            let ((cursor, below), slices_below) = (self.next_stretch(reader), reader.slices_below());
            left.below = below;
            let found = if cursor >= below {
                Found::End
            } else if cursor >= self.local_floor() {
                self.find_unpacked(cursor, slices_below).unwrap_or_else(|| self.find(cursor))
            } else {
                self.release(id);
                match self.enter_tiered(id, cursor) {
                    Located::In { numbers, chunk, below } => {
                        left.below = left.below.min(below);
                        let whole = Found::Chunk((numbers.start, numbers.end), chunk);
                        self.find_unpacked(cursor, slices_below).unwrap_or(whole)
                    }
                    Located::After(_) => continue,
                    Located::Failed(_) if left.took => return TakeEnd::Limit,
                    Located::Absent | Located::Failed(_) => return TakeEnd::NeedsPageIn,
                }
            };
            let is_at_end = cursor >= self.next_seq();
            let Some(reader) = self.readers.get_mut(&id) else { return TakeEnd::Parked };
            (reader.cursor, reader.stopped) = (cursor, None);
            let (walked, covers, chunk) = match found {
                Found::End => {
                    // What lies between is removed.
                    reader.cursor = cursor.max(below);
                    // All later messages are newer.
                    reader.not_before_ms.take_if(|_| is_at_end);
                    self.release(id);
                    return TakeEnd::Parked;
                }
                Found::Stored(first_seq) => return self.wait(id, Some(first_seq)),
                Found::Unpacked(Slice { numbers, chunk }) => {
                    // A place in a slice must not be mistaken for one in the chunk with the same first number.
                    (left.below, reader.place) = (left.below.min(slices_below), None);
                    let walked = reader.walk((numbers.start, numbers.end), &chunk, &mut left, runs);
                    reader.place = None;
                    (walked, (numbers.start, numbers.end), chunk)
                }
                Found::Chunk(covers, chunk) => (reader.walk(covers, &chunk, &mut left, runs), covers, chunk),
                Found::Cached(covers, chunk, index) => {
                    reader.claim = Some(covers.0);
                    let walked = reader.walk(covers, &chunk, &mut left, runs);
                    if reader.filter.is_none() {
                        self.read_ahead(index);
                    }
                    (walked, covers, chunk)
                }
            };
            match walked {
                Walked::Through => self.release(id),
                Walked::Limit => return TakeEnd::Limit,
                Walked::ToPack(_) if self.is_unpacked_for(id) => {}
                Walked::ToPack(_) if left.took => return TakeEnd::Limit,
                Walked::ToPack(offset) => {
                    self.stop_at_pack(id, covers, &chunk, offset);
                    return TakeEnd::Limit;
                }
            }
            if left.limits.messages == 0 || (left.took && left.limits.bytes == 0) {
                return TakeEnd::Limit;
            }
        }
    }

    fn is_unpacked_for(&mut self, id: ConsumerId) -> bool {
        self.readers.get(&id).is_some_and(|reader| self.cache.unpacked.get(reader.cursor).is_some())
    }

    /// Returns where a reader goes on, and the number before which it must stop or pass over aborted messages.
    fn next_stretch(&self, reader: &Reader) -> (Seq, Seq) {
        let mut cursor = reader.cursor.max(self.floor);
        if reader.is_uncommitted || self.table.is_empty() {
            return (cursor, self.safe_end());
        }
        let end = self.stable_end();
        loop {
            match self.aborted_from(cursor).filter(|_| cursor < end) {
                Some((first, last)) if first <= cursor => cursor = (last + 1).min(end),
                next => return (cursor, next.map_or(end, |(first, _)| first.min(end))),
            }
        }
    }

    fn find_unpacked(&mut self, cursor: Seq, slices_below: Seq) -> Option<Found> {
        (cursor < slices_below).then(|| self.cache.unpacked.get(cursor).cloned().map(Found::Unpacked))?
    }

    fn find(&mut self, cursor: Seq) -> Found {
        let in_memory = self.window.first_seq();
        if cursor < in_memory {
            let index = self.blocks.index_at_or_after(cursor);
            if let Some(block) = self.blocks.get(index).filter(|block| block.first_seq < in_memory) {
                let (first_seq, end_seq) = (block.first_seq, block.end_seq());
                let Some(chunk) = self.cache.get(first_seq) else { return Found::Stored(first_seq) };
                return Found::Cached((first_seq, end_seq), chunk.clone(), index);
            }
        }
        match self.window.at_or_after(cursor) {
            Some(recent) => Found::Chunk((recent.first_seq, recent.end_seq()), recent.chunk.clone()),
            None => Found::End,
        }
    }

    /// Requests the blocks that follow an index, once less than half of them are there. Waking the thread that reads
    /// takes about as long as reading a block.
    fn read_ahead(&mut self, index: usize) {
        let Some(next) = self.blocks.get(index + 1) else { return };
        let fitting = self.cache.capacity() / 2 / (next.bytes as usize).max(1);
        let blocks = (fitting.min(AHEAD_BLOCKS) / self.readers.len()).max(fitting.min(1));
        if (1..=blocks.div_ceil(2)).all(|step| self.to_request(index + step).is_none()) {
            return;
        }
        for step in 1..=blocks {
            self.ahead.extend(self.to_request(index + step));
        }
        self.has_work = true;
    }

    /// Returns the first number of the block at an index, unless it is in memory or requested.
    fn to_request(&self, index: usize) -> Option<Seq> {
        let first_seq = self.blocks.get(index)?.first_seq;
        (first_seq < self.window.first_seq()
            && !self.cache.has(first_seq)
            && !self.ahead.contains(&first_seq))
        .then_some(first_seq)
    }

    /// Makes the reader wait until a block, or the data for its search, is read.
    fn wait(&mut self, id: ConsumerId, claim: Option<Seq>) -> TakeEnd {
        if let Some(reader) = self.readers.get_mut(&id) {
            reader.claim = claim;
        }
        if !self.waiting.contains(&id) {
            self.waiting.push_back(id);
        }
        self.has_work = true;
        TakeEnd::NeedsPageIn
    }

    /// Releases the reader's claim on its current block.
    fn release(&mut self, id: ConsumerId) {
        let Some(reader) = self.readers.get_mut(&id) else { return };
        if reader.claim.take().is_some() && !self.waiting.is_empty() {
            self.has_work = true;
        }
    }
}
