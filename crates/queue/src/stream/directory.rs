//! The older messages of a stream: which block of which segment has them. A descriptor per block, and nothing else in
//! memory.

use std::sync::Arc;

use posthouse_model::ids::{Lsn, Seq};
use posthouse_model::message::chunk::bitmap::SeqBitmap;
use posthouse_model::message::chunk::shares::{self, Shares};
use posthouse_model::message::chunk::{Chunk, ChunkBuilder, Received, SPAN_MAX};

use super::window::{Recent, Window};
use crate::blocks::pages::Pages;
use crate::durable::BlockRef;

/// Small chunks are joined to blocks of about this size.
pub(super) const BLOCK_BYTES: usize = 256 << 10;

/// A chunk of this size is a block by itself, so that it need not be copied.
pub const ALONE_BYTES: usize = 128 << 10;

/// The newest block is written again with what came since, as long as it is smaller. A slow stream would otherwise
/// get a block with every checkpoint.
const EXTEND_BYTES: usize = 64 << 10;

/// Consecutive messages that are in a segment, or will be soon and are still in the window.
#[derive(Clone, Debug)]
pub struct Block<L> {
    /// The first number it covers.
    pub first_seq: Seq,
    /// How many numbers it covers.
    pub span: u32,
    /// Bytes of its records.
    pub bytes: u32,
    /// When its first message was received, in milliseconds since the Unix epoch; 0 until it was read.
    pub first_ms: u64,
    /// When its last message was received; 0 if that is not known.
    pub last_ms: u64,
    /// The numbers, less the first, that are not there, after compaction or as a restart found them.
    pub settled: Option<Box<SeqBitmap>>,
    /// The bytes that each user published.
    pub shares: Shares,
    /// Where it is, and how many of its numbers are there: less than all while a longer one is being written.
    pub stored: Option<(L, u32)>,
}

impl<L: Copy> Block<L> {
    /// Returns the number after the last it covers.
    pub fn end_seq(&self) -> Seq {
        self.first_seq + Seq::from(self.span)
    }

    /// Returns the number after the last that is in a segment.
    pub fn stored_end(&self) -> Seq {
        self.first_seq + self.stored.map_or(0, |(_, span)| Seq::from(span))
    }

    /// Returns its times as a checkpoint stores them.
    pub fn received(&self) -> Received {
        let last_ms = if self.last_ms == 0 { Received::UNKNOWN.last_ms } else { self.last_ms };
        Received { first_ms: self.first_ms, last_ms }
    }

    /// Describes its first `span` numbers as a checkpoint does.
    pub(crate) fn block_ref<M>(&self, location: M, span: u32) -> BlockRef<M> {
        let (settled, shares) = (self.settled.as_deref().cloned(), self.shares.clone());
        let (first_seq, received) = (self.first_seq, self.received());
        BlockRef { location, first_seq, span, settled, received, expires: false, shares }
    }

    /// Returns whether it can cover the numbers up to the end of a later chunk.
    fn can_reach(&self, recent: &Recent) -> bool {
        recent.end_seq() - self.first_seq <= Seq::from(SPAN_MAX)
    }

    /// Extends the block by the next chunk.
    fn add(&mut self, recent: &Recent) {
        let chunk = &recent.chunk;
        let bytes = chunk.bytes().len() as u32;
        self.shares = shares::joined(&self.shares, chunk.shares(), (self.bytes, bytes));
        self.span = (recent.end_seq() - self.first_seq) as u32;
        self.bytes += bytes;
        self.last_ms = chunk.received().last_ms;
    }
}

/// A block to be written to a segment.
#[derive(Clone, Debug)]
pub struct ToStore {
    /// Identifies it within its stream.
    pub first_seq: Seq,
    /// Its records, in order; [`join`] makes one chunk of them.
    pub pieces: Vec<Arc<Chunk>>,
    /// Bytes of the summary of its filter values.
    pub filter_bytes: u8,
}

/// Joins chunks without holes to one; a single one is not copied.
pub fn join(pieces: &[Arc<Chunk>]) -> Arc<Chunk> {
    if let [single] = pieces {
        return single.clone();
    }
    let mut builder = ChunkBuilder::with_capacity(pieces.iter().map(|piece| piece.bytes().len()).sum());
    for piece in pieces {
        builder.append_records(piece.bytes());
    }
    Arc::new(builder.finish())
}

#[derive(Clone, Debug)]
pub(super) struct Directory<L> {
    filter_bytes: u8,
    blocks: Pages<Block<L>>,
    /// Every block that ends at or below is stored whole.
    stored_below: Seq,
    released: Vec<L>,
}

impl<L: Copy> Directory<L> {
    /// Creates the directory of an empty stream, whose block summaries have this many bytes.
    pub(super) fn new(filter_bytes: u8) -> Self {
        Self { filter_bytes, blocks: Pages::default(), stored_below: 0, released: Vec::new() }
    }

    /// Changes the size of the summaries of blocks that are written later.
    pub(super) fn set_filter_bytes(&mut self, filter_bytes: u8) {
        self.filter_bytes = filter_bytes;
    }

    /// Replaces all blocks by those that a restart found, and releases none.
    pub(super) fn restore(&mut self, blocks: Vec<Block<L>>) {
        debug_assert!(blocks.is_sorted_by(|one, next| one.end_seq() <= next.first_seq));
        self.stored_below = blocks.last().map_or(0, Block::end_seq);
        self.blocks = blocks.into_iter().collect();
    }

    /// Returns all blocks, oldest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Block<L>> {
        self.blocks.iter()
    }

    /// Returns the blocks as they are now.
    pub(super) fn shared(&self) -> Pages<Block<L>> {
        self.blocks.clone()
    }

    /// Returns the number after the last block; 0 without blocks.
    pub(super) fn end_seq(&self) -> Seq {
        self.blocks.back().map_or(0, Block::end_seq)
    }

    /// Blocks from the first that ends after `seq`.
    pub(super) fn from(&self, seq: Seq) -> impl Iterator<Item = &Block<L>> {
        self.blocks.iter_from(self.index_at_or_after(seq))
    }

    /// Returns the bytes of memory taken by the descriptors. Bitmaps of blocks with holes are left out.
    pub(super) fn descriptor_bytes(&self) -> usize {
        self.blocks.capacity() * size_of::<Block<L>>()
    }

    /// Returns the number of blocks.
    pub(super) fn len(&self) -> usize {
        self.blocks.len()
    }

    /// Returns the block at an index.
    pub(super) fn get(&self, index: usize) -> Option<&Block<L>> {
        self.blocks.get(index)
    }

    /// Returns the index of the first block that ends after `seq`.
    pub(super) fn index_at_or_after(&self, seq: Seq) -> usize {
        self.blocks.partition_point(|block| block.end_seq() <= seq)
    }

    /// Returns the first block that ends after `seq`.
    pub(super) fn at_or_after(&self, seq: Seq) -> Option<&Block<L>> {
        self.blocks.get(self.index_at_or_after(seq))
    }

    /// Returns the block that begins at exactly `first_seq`.
    pub(super) fn find(&self, first_seq: Seq) -> Option<&Block<L>> {
        self.index_of(first_seq).and_then(|index| self.blocks.get(index))
    }

    /// Returns the number below which every message is in a segment; `window` has the others.
    pub(super) fn covered(&self, window: &Window) -> Seq {
        let unstored = self.at_or_after(self.stored_below).map(Block::stored_end);
        unstored.unwrap_or_else(|| window.next_at_or_after(self.stored_below))
    }

    /// Returns the number below which the window may evict messages, because their blocks are fully stored.
    pub(super) fn evictable_below(&self) -> Seq {
        self.at_or_after(self.stored_below).map_or(self.stored_below, |open| open.first_seq)
    }

    /// Appends to `writes` the blocks, up to about `most` bytes, that cover every chunk in the window that begins below
    /// `lsn`. This includes blocks that another thread is already writing.
    pub(super) fn plan(&mut self, window: &Window, lsn: Lsn, most: usize, writes: &mut Vec<ToStore>) {
        let mut planned = self.extend_last(window, lsn);
        let mut index = self.index_at_or_after(self.stored_below);
        loop {
            if index == self.blocks.len() && (planned >= most || !self.begin(window, lsn)) {
                return;
            }
            let Some(block) = self.blocks.get(index) else { return };
            let is_due = || window.from(block.first_seq).next().is_none_or(|first| first.lsn < lsn);
            if block.stored.is_none_or(|(_, span)| span < block.span) && is_due() {
                let within = window.within(block.first_seq, block.end_seq());
                let pieces = match block.settled {
                    Some(_) => vec![Arc::new(join_with_holes(block.first_seq, within))],
                    None => within.map(|recent| recent.chunk.clone()).collect(),
                };
                planned += block.bytes as usize;
                let (first_seq, filter_bytes) = (block.first_seq, self.filter_bytes);
                writes.push(ToStore { first_seq, pieces, filter_bytes });
            }
            index += 1;
        }
    }

    /// Extends the newest block with later messages, while it is small and in memory. Returns the bytes added.
    fn extend_last(&mut self, window: &Window, lsn: Lsn) -> usize {
        let Some(last) = self.blocks.get_mut(self.blocks.len().saturating_sub(1)) else { return 0 };
        // Its own bytes may be compressed.
        let pieces = window.within(last.first_seq, last.end_seq()).map(|recent| recent.chunk.bytes().len());
        if window.first_seq() > last.first_seq || pieces.sum::<usize>() >= EXTEND_BYTES {
            return 0;
        }
        let due = window.from(last.end_seq()).take_while(|recent| recent.lsn < lsn);
        if due.map(|recent| recent.chunk.bytes().len()).sum::<usize>() >= EXTEND_BYTES {
            // They are worth a block of their own.
            return 0;
        }
        let before = last.bytes;
        for recent in window.from(last.end_seq()) {
            let bytes = recent.chunk.bytes().len();
            if recent.lsn >= lsn || last.bytes as usize + bytes > BLOCK_BYTES {
                break;
            }
            if last.settled.is_some()
                || recent.first_seq != last.end_seq()
                || has_holes(&recent.chunk)
                || !last.can_reach(recent)
            {
                break;
            }
            last.add(recent);
        }
        let grown = last.bytes - before;
        if grown > 0 {
            self.stored_below = self.stored_below.min(last.stored_end());
        }
        grown as usize
    }

    /// Begins a block with the chunks of the window that follow the last one; false when there are none.
    fn begin(&mut self, window: &Window, lsn: Lsn) -> bool {
        let from = self.end_seq();
        let mut found: Option<Block<L>> = None;
        for recent in window.from(from).take_while(|recent| recent.lsn < lsn) {
            let bytes = recent.chunk.bytes().len();
            match &mut found {
                None => found = Some(starting_with(recent)),
                Some(block) => {
                    let too_large = bytes >= ALONE_BYTES || block.bytes as usize + bytes > BLOCK_BYTES;
                    if too_large || !block.can_reach(recent) {
                        break;
                    }
                    block.add(recent);
                }
            }
            if bytes >= ALONE_BYTES {
                break;
            }
        }
        let Some(mut block) = found else { return false };
        // The copy of a compacted stream has many short runs, which must not become a block each.
        let within = window.within(block.first_seq, block.end_seq());
        if within.map(|recent| recent.chunk.messages()).sum::<u32>() < block.span {
            let joined = join_with_holes(block.first_seq, window.within(block.first_seq, block.end_seq()));
            block.settled = joined.holes(block.span).map(Box::new);
        }
        self.blocks.push_back(block);
        true
    }

    /// Records that a block, or its first `records`, was written to `location`. Releases a location that is no longer
    /// needed.
    pub(super) fn written(&mut self, first_seq: Seq, records: u32, location: L) {
        let block = self.index_of(first_seq).and_then(|index| self.blocks.get_mut(index));
        let Some(block) = block else { return self.released.push(location) };
        // A block with holes was stored whole from the beginning.
        let span = if block.settled.is_some() { block.span } else { records };
        match block.stored {
            Some((_, longer)) if longer > span => return self.released.push(location),
            Some((former, _)) => self.released.push(former),
            None => {}
        }
        block.stored = Some((location, span));
        let mut index = self.index_at_or_after(self.stored_below);
        while let Some(block) = self.blocks.get(index).filter(|b| b.stored_end() == b.end_seq()) {
            self.stored_below = block.end_seq();
            index += 1;
        }
    }

    /// Sets the bytes of a block that is stored whole at `location`. Returns its end, and the bytes that it had.
    pub(super) fn resize(&mut self, first_seq: Seq, location: L, bytes: u32) -> Option<(Seq, u32)>
    where
        L: PartialEq,
    {
        let block = self.find_mut(first_seq)?;
        (block.stored == Some((location, block.span)))
            .then(|| (block.end_seq(), std::mem::replace(&mut block.bytes, bytes)))
    }

    /// Notes when the first message of a block was received.
    pub(super) fn set_time(&mut self, first_seq: Seq, ms: u64) {
        if let Some(block) = self.find_mut(first_seq) {
            block.first_ms = ms.max(1);
        }
    }

    /// Removes a block. Returns how many numbers it covered.
    pub(super) fn remove(&mut self, first_seq: Seq) -> u32 {
        let removed = self.index_of(first_seq).and_then(|index| self.blocks.remove(index));
        let Some(block) = removed else { return 0 };
        self.released.extend(block.stored.map(|(location, _)| location));
        block.span
    }

    /// Puts stored blocks in the place of those within `from..to`, which are stored whole.
    pub(super) fn replace(&mut self, (from, to): (Seq, Seq), blocks: Vec<Block<L>>) {
        let first = self.index_at_or_after(from);
        for _ in first..self.index_at_or_after(to) {
            let former = self.blocks.remove(first).and_then(|block| block.stored);
            self.released.extend(former.map(|(location, _)| location));
        }
        (first..).zip(blocks).for_each(|(index, block)| self.blocks.insert(index, block));
    }

    /// Removes every block that ends at or below `floor`.
    pub(super) fn truncate_below(&mut self, floor: Seq) {
        while let Some(block) = self.blocks.front().filter(|block| block.end_seq() <= floor) {
            self.released.extend(block.stored.map(|(location, _)| location));
            self.blocks.remove(0);
        }
        self.stored_below = self.stored_below.max(floor);
    }

    /// Notes that places in segments are no longer used.
    pub(super) fn release(&mut self, places: Vec<L>) {
        self.released.extend(places);
    }

    /// Takes the places in segments that are no longer used.
    pub(super) fn take_released(&mut self) -> Vec<L> {
        std::mem::take(&mut self.released)
    }

    fn find_mut(&mut self, first_seq: Seq) -> Option<&mut Block<L>> {
        self.blocks.get_mut(self.index_of(first_seq)?)
    }

    fn index_of(&self, first_seq: Seq) -> Option<usize> {
        let index = self.blocks.partition_point(|block| block.first_seq < first_seq);
        (self.blocks.get(index)?.first_seq == first_seq).then_some(index)
    }
}

fn has_holes(chunk: &Chunk) -> bool {
    chunk.messages() < chunk.count()
}

fn join_with_holes<'a>(first_seq: Seq, runs: impl Iterator<Item = &'a Recent>) -> Chunk {
    let mut builder = ChunkBuilder::default();
    for run in runs {
        builder.skip_to((run.first_seq - first_seq) as u32);
        builder.append_records(run.chunk.bytes());
    }
    builder.finish()
}

fn starting_with<L>(recent: &Recent) -> Block<L> {
    Block {
        first_seq: recent.first_seq,
        span: recent.chunk.count(),
        bytes: recent.chunk.bytes().len() as u32,
        first_ms: recent.first_ms().max(1),
        last_ms: recent.chunk.received().last_ms,
        settled: None,
        shares: recent.chunk.shares().clone(),
        stored: None,
    }
}
