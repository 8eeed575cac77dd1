//! Joins what compaction leaves of consecutive blocks to new ones.

use std::sync::{Arc, Weak};

use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::bitmap::SeqBitmap;
use posthouse_model::message::chunk::{Chunk, ChunkBuilder};

use crate::stream::directory::{BLOCK_BYTES, Block};

/// A block of this size that loses no message stays as it is.
const LARGE_BYTES: usize = BLOCK_BYTES / 4;

/// A longer gap ends a block, because each missing number inside one takes a bit of memory.
const GAP_MAX: u64 = 1024;

/// Limit of the numbers that a block covers.
const SPAN_MAX: u64 = 1 << 20;

/// Bytes that are read for one rewrite. It bounds both memory and the work that a failure wastes.
const READ_BYTES: usize = 8 << 20;

/// The messages that replace those of consecutive blocks.
#[derive(Debug)]
pub struct Rewrite {
    /// The new blocks, each with the number of its first record; there may be none.
    pub chunks: Vec<(Seq, Arc<Chunk>)>,
    /// The bytes of the records that it removes.
    pub freed_bytes: u64,
    /// The first number of the former blocks, and the one after their last.
    pub(super) numbers: (Seq, Seq),
    pub(super) token: Weak<()>,
}

impl Rewrite {
    pub(super) fn into_blocks<L>(self, locations: Vec<L>) -> Vec<Block<L>> {
        let block = |((first_seq, chunk), location): ((Seq, Arc<Chunk>), L)| {
            let span = chunk.records().last().map_or(0, |record| record.delta() + 1);
            let holes = || {
                let (mut holes, mut next) = (SeqBitmap::new(span), 0);
                for record in chunk.records() {
                    holes.set_range(next, record.delta());
                    next = record.delta() + 1;
                }
                Box::new(holes)
            };
            Block {
                first_seq,
                span,
                bytes: chunk.bytes().len() as u32,
                first_ms: chunk.received().first_ms.max(1),
                last_ms: chunk.received().last_ms,
                settled: (chunk.count() < span).then(holes),
                shares: chunk.shares().clone(),
                stored: Some((location, span)),
            }
        };
        self.chunks.into_iter().zip(locations).map(block).collect()
    }
}

/// A rewrite that is being gathered.
pub(super) struct Rewriting {
    token: Weak<()>,
    /// Whether fewer blocks are worth a rewrite that removes nothing.
    joins: bool,
    numbers: Option<(Seq, Seq)>,
    blocks_read: usize,
    bytes_read: usize,
    kept: Vec<(Seq, ChunkBuilder)>,
}

impl Rewriting {
    pub(super) fn new(token: Weak<()>, joins: bool) -> Self {
        Self { token, joins, numbers: None, blocks_read: 0, bytes_read: 0, kept: Vec::new() }
    }

    /// Adds the next block without the `removed` deltas. Returns a rewrite that is complete.
    pub(super) fn add(
        &mut self,
        (first, end): (Seq, Seq),
        chunk: &Chunk,
        removed: &SeqBitmap,
    ) -> Option<Rewrite> {
        let is_unchanged = || chunk.records().all(|record| !removed.get(record.delta()));
        if chunk.bytes().len() >= LARGE_BYTES && is_unchanged() {
            return self.take();
        }
        self.numbers.get_or_insert((first, end)).1 = end;
        self.blocks_read += 1;
        self.bytes_read += chunk.bytes().len();
        let mut rest = chunk.bytes();
        for record in chunk.records() {
            let (bytes, after) = rest.split_at(record.len());
            rest = after;
            if !removed.get(record.delta()) {
                self.keep(first + Seq::from(record.delta()), bytes);
            }
        }
        if self.bytes_read >= READ_BYTES { self.take() } else { None }
    }

    fn keep(&mut self, seq: Seq, record: &[u8]) {
        let has_place = |(first, builder): &(Seq, ChunkBuilder)| {
            let gap = seq - first - Seq::from(builder.end_delta());
            builder.bytes().len() + record.len() <= BLOCK_BYTES && gap <= GAP_MAX && seq - first < SPAN_MAX
        };
        if !self.kept.last().is_some_and(has_place) {
            self.kept.push((seq, ChunkBuilder::default()));
        }
        if let Some((first, builder)) = self.kept.last_mut() {
            builder.copy_record_as(record, (seq - *first) as u32);
        }
    }

    /// Ends the rewrite. Returns it unless it would gain nothing.
    pub(super) fn take(&mut self) -> Option<Rewrite> {
        let Self { token, joins, numbers, blocks_read, bytes_read, kept } =
            std::mem::replace(self, Self::new(self.token.clone(), self.joins));
        let freed_bytes = (bytes_read - kept.iter().map(|(_, it)| it.bytes().len()).sum::<usize>()) as u64;
        let numbers = numbers.filter(|_| freed_bytes > 0 || joins && kept.len() < blocks_read)?;
        let chunks = kept.into_iter().map(|(first, builder)| (first, Arc::new(builder.finish()))).collect();
        Some(Rewrite { chunks, freed_bytes, numbers, token })
    }
}
