//! The output of a connection: encoded frames, with large bodies interleaved by reference.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::sync::Arc;

use posthouse_model::message::chunk::Chunk;
use posthouse_model::support::rare::Rare;

use super::spare;
use super::transport::Transport;

/// Deliveries stop being added at this size. Its memory then has 256 KiB, unless the last one is large.
const FULL_BYTES: usize = (256 << 10) - BY_REFERENCE_BYTES;

/// The lower bound of that size, reached when slow clients have used up most of [`HELD_MAX`].
const FULL_BYTES_MIN: usize = 8 << 10;

/// Memory that all outboxes together may hold, beside [`FULL_BYTES_MIN`] each, unless their pool is smaller.
const HELD_MAX: usize = 64 << 20;

/// An outbox gets at most this fraction (1/n) of the remaining budget.
const PART_OF_REST: usize = 64;

/// The connection stops reading at this size: a client that does not read its replies is not served more.
pub const STOP_READING_BYTES: usize = 1 << 20;

/// Bodies of at least this size are sent by reference; smaller ones are copied.
pub const BY_REFERENCE_BYTES: usize = 16 << 10;

/// Memory kept while nothing is to be written.
const KEEP_BYTES: usize = spare::BYTES;

/// Parts handed to one vectored write.
const PARTS_MAX: usize = 64;

/// A piece of a chunk to be written before the encoded byte at `at`.
#[derive(Debug)]
struct Piece {
    at: usize,
    chunk: Arc<Chunk>,
    from: usize,
    to: usize,
}

/// Bytes to be written, in order.
#[derive(Debug, Default)]
pub struct Outbox {
    /// Encoded frames; append here.
    pub bytes: Vec<u8>,
    start: usize,
    /// Few connections get bodies that are large enough.
    pieces: Rare<VecDeque<Piece>>,
    piece_bytes: usize,
    /// By how much less than [`FULL_BYTES`] it is full, because of all outboxes together.
    cut_bytes: usize,
}

/// Returns the size at which deliveries stop being added, when all outboxes together hold `held` bytes.
#[inline]
fn full_bytes(held: usize, pool: usize) -> usize {
    (HELD_MAX.min(pool).saturating_sub(held) / PART_OF_REST).clamp(FULL_BYTES_MIN, FULL_BYTES)
}

impl Outbox {
    /// Returns the remaining capacity for deliveries, in bytes.
    #[inline]
    pub fn capacity(&self) -> usize {
        (FULL_BYTES - self.cut_bytes).saturating_sub(self.pending())
    }

    /// Bytes not yet written.
    #[inline]
    pub fn pending(&self) -> usize {
        self.bytes.len() - self.start + self.piece_bytes
    }

    /// Whether everything is written.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.pending() == 0
    }

    /// Adds a part of a chunk by reference, to follow what was encoded so far.
    #[inline]
    pub fn push_piece(&mut self, chunk: &Arc<Chunk>, from: usize, to: usize) {
        self.insert_piece(self.bytes.len(), chunk, from, to);
    }

    /// The same before the encoded byte at `at`, which follows all other pieces.
    #[inline]
    pub fn insert_piece(&mut self, at: usize, chunk: &Arc<Chunk>, from: usize, to: usize) {
        self.piece_bytes += to - from;
        self.pieces.push_back(Piece { at, chunk: chunk.clone(), from, to });
    }

    /// Writes as much as the connection accepts. Returns whether everything is written.
    pub(crate) fn write_to(&mut self, transport: &mut Transport) -> io::Result<bool> {
        while !self.is_empty() {
            let written = if self.pieces.is_empty() {
                transport.write(&[IoSlice::new(&self.bytes[self.start..])])
            } else {
                let mut parts = [IoSlice::new(&[]); PARTS_MAX];
                let used = self.fill(&mut parts);
                transport.write(&parts[..used])
            };
            match written {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => self.advance(written),
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => {
                    self.forget_written();
                    return Ok(false);
                }
                Err(e) => return Err(e),
            }
        }
        transport.flush()
    }

    /// Prepares for output after [`Self::rest`]. All outboxes together have `held` bytes of their `pool`.
    #[inline]
    pub(crate) fn wake(&mut self, held: usize, pool: usize) {
        self.cut_bytes = FULL_BYTES - full_bytes(held, pool);
        spare::lend(&mut self.bytes);
    }

    /// Frees memory before waiting: the small buffer of an idle connection, and larger ones if the total is high.
    #[inline]
    pub(crate) fn rest(&mut self, held: usize, pool: usize) {
        if self.bytes.capacity() <= KEEP_BYTES || held > HELD_MAX.min(pool) / 2 {
            self.shrink_to(0);
        }
    }

    /// Shrinks the buffer after a burst. Called when the connection is quiet.
    pub(crate) fn shrink(&mut self) {
        self.shrink_to(KEEP_BYTES);
    }

    /// Returns the chunks that it refers to.
    pub(crate) fn bodies(&self) -> Vec<Arc<Chunk>> {
        let mut chunks = Vec::new();
        for piece in self.pieces.iter() {
            if chunks.last().is_none_or(|last| !Arc::ptr_eq(last, &piece.chunk)) {
                chunks.push(piece.chunk.clone());
            }
        }
        chunks
    }

    /// Drops what was written from the front once it is the larger part: a client that is always a little behind never
    /// empties its outbox.
    fn forget_written(&mut self) {
        if self.start > self.bytes.len() / 2 {
            self.bytes.drain(..self.start);
            if !self.pieces.is_empty() {
                self.pieces.iter_mut().for_each(|piece| piece.at -= self.start);
            }
            self.start = 0;
        }
    }

    #[inline]
    fn shrink_to(&mut self, keep_bytes: usize) {
        if self.is_empty() && self.bytes.capacity() > keep_bytes {
            self.bytes.clear();
            spare::take_back(&mut self.bytes);
        }
    }

    fn fill<'a>(&'a self, parts: &mut [IoSlice<'a>; PARTS_MAX]) -> usize {
        let (mut used, mut at) = (0, self.start);
        for piece in self.pieces.iter() {
            if used + 2 > PARTS_MAX {
                return used;
            }
            if piece.at > at {
                parts[used] = IoSlice::new(&self.bytes[at..piece.at]);
                used += 1;
                at = piece.at;
            }
            parts[used] = IoSlice::new(&piece.chunk.bytes()[piece.from..piece.to]);
            used += 1;
        }
        if used < PARTS_MAX && at < self.bytes.len() {
            parts[used] = IoSlice::new(&self.bytes[at..]);
            used += 1;
        }
        used
    }

    fn advance(&mut self, mut written: usize) {
        while written > 0 {
            let until = self.pieces.front().map_or(self.bytes.len(), |piece| piece.at);
            let plain = written.min(until - self.start);
            self.start += plain;
            written -= plain;
            if written > 0
                && let Some(piece) = self.pieces.front_mut()
            {
                let of_piece = written.min(piece.to - piece.from);
                piece.from += of_piece;
                self.piece_bytes -= of_piece;
                written -= of_piece;
                if piece.from == piece.to {
                    self.pieces.pop_front();
                }
            }
        }
        if self.is_empty() {
            self.bytes.clear();
            self.start = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use posthouse_model::message::chunk::ChunkBuilder;

    use super::*;

    #[test]
    fn pieces_come_where_they_were_put_at_any_split_of_writes() {
        for step in 1..12 {
            let mut builder = ChunkBuilder::default();
            builder.push(0, 0, b"", b"", b"ABCDEF");
            let chunk = Arc::new(builder.finish());
            let body = chunk.bytes().len() - 6;
            let mut outbox = Outbox::default();
            outbox.bytes.extend_from_slice(b"head");
            outbox.push_piece(&chunk, body, body + 3);
            outbox.bytes.extend_from_slice(b"mid");
            outbox.push_piece(&chunk, body + 3, body + 6);
            outbox.bytes.extend_from_slice(b"end");
            let mut seen = Vec::new();
            while !outbox.is_empty() {
                let mut parts = [IoSlice::new(&[]); PARTS_MAX];
                let used = outbox.fill(&mut parts);
                let all: Vec<u8> = parts[..used].iter().flat_map(|part| part.to_vec()).collect();
                assert_eq!(all.len(), outbox.pending());
                let now = step.min(all.len());
                seen.extend_from_slice(&all[..now]);
                outbox.advance(now);
                outbox.forget_written();
            }
            assert_eq!(seen, b"headABCmidDEFend");
        }
    }

    #[test]
    fn client_that_never_catches_up_takes_no_more_memory() {
        let mut outbox = Outbox::default();
        for _ in 0..10_000 {
            outbox.bytes.resize(outbox.bytes.len() + outbox.capacity(), 0);
            outbox.advance(20_000);
            outbox.forget_written();
        }
        assert!(outbox.bytes.capacity() <= 4 * FULL_BYTES, "{} bytes", outbox.bytes.capacity());
    }

    #[test]
    fn outbox_limit_shrinks_as_total_memory_grows() {
        assert_eq!(full_bytes(0, usize::MAX), FULL_BYTES);
        let mut held = 0;
        for _ in 0..1_000 {
            held += full_bytes(held, usize::MAX);
        }
        assert!(held <= HELD_MAX + 1_000 * FULL_BYTES_MIN);
        assert_eq!(full_bytes(4 << 20, 4 << 20), FULL_BYTES_MIN);
    }
}
