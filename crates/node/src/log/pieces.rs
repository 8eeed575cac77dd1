//! The records of a batch, in chunks of the usual size. Larger ones would miss the pool of buffers, and two of them
//! would fill a stream's cache.

use posthouse_model::message::chunk::buffers::BUFFER_BYTES;
use posthouse_model::message::chunk::{ChunkBuilder, Records};

#[derive(Debug, Default)]
pub(super) struct Pieces {
    all: Vec<ChunkBuilder>,
    count: u32,
    bytes: usize,
    /// About what all records will take.
    expected_bytes: usize,
}

impl Pieces {
    pub(super) fn expecting(expected_bytes: usize) -> Self {
        Self { expected_bytes, ..Self::default() }
    }

    pub(super) fn count(&self) -> u32 {
        self.count
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds one record of so many bytes, which `write` appends.
    #[inline(always)]
    pub(super) fn push(&mut self, bytes: usize, write: impl FnOnce(&mut ChunkBuilder)) {
        if self.all.last().is_none_or(|last| last.bytes().len() + bytes > BUFFER_BYTES) {
            self.begin_piece(bytes);
        }
        if let Some(last) = self.all.last_mut() {
            write(last);
        }
        self.count += 1;
        self.bytes += bytes;
    }

    #[cold]
    fn begin_piece(&mut self, least_bytes: usize) {
        let rest = self.expected_bytes.saturating_sub(self.bytes);
        self.all.push(ChunkBuilder::with_capacity(rest.min(BUFFER_BYTES).max(least_bytes)));
    }

    /// Keeps the records for whose places `keep` is true, which is asked in order.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(u32) -> bool) {
        let mut places = 0..;
        for piece in std::mem::take(self).all {
            let mut rest = piece.bytes();
            for (record, place) in Records::new(piece.bytes()).zip(&mut places) {
                let (bytes, after) = rest.split_at(record.len());
                rest = after;
                if keep(place) {
                    self.push(bytes.len(), |kept| kept.append_records(bytes));
                }
            }
        }
    }

    /// The chunks in order; none is empty.
    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut ChunkBuilder> {
        self.all.iter_mut()
    }
}
