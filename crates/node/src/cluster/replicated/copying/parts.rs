//! The parts of a snapshot. Little-endian:
//!
//! ```text
//! part:     version u8 (1) | piece x n |
//! piece:    kind u8 | length u32 | content |
//! state:    kind 1: what one priority of a queue has, or the notes of the group, as `encode_state` of
//!           `posthouse-storage` has it. Its blocks are at file 0, offset 0, with length 0
//! messages: kind 2: queue u64 | number of the first u64 | records |
//! ```
//!
//! A state is followed by the messages of its blocks, in order. Blocks without any had only messages that are removed.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use posthouse_model::ids::{QueueId, Seq};
use posthouse_queue::durable;
use posthouse_storage::checkpoint::{self, QueueState};
use posthouse_storage::segment::{Class, Location, SegmentId};

const VERSION: u8 = 1;
const STATE: u8 = 1;
const MESSAGES: u8 = 2;

/// Bytes of a piece before its content.
const HEAD_BYTES: usize = 5;

/// The state of one priority of a queue, without block locations.
pub(super) type CopiedState = durable::QueueState<()>;

/// A piece of a part.
#[derive(PartialEq, Debug)]
pub(super) enum Piece {
    State(CopiedState),
    Messages { queue: QueueId, first_seq: Seq, records: Bytes },
}

/// A part that is being made.
pub(super) struct Part {
    pieces: Vec<Bytes>,
    pub(super) bytes: usize,
}

impl Part {
    pub(super) fn new() -> Self {
        Self { pieces: vec![Bytes::from_static(&[VERSION])], bytes: 0 }
    }

    /// Adds a piece. Records are not copied.
    pub(super) fn push(&mut self, piece: Piece) {
        let mut head = BytesMut::new();
        let records = match piece {
            Piece::State(state) => {
                let mut content = Vec::new();
                let place = |block: &durable::BlockRef<()>| Some(nowhere(block.span));
                checkpoint::encode_state(&state.with_places(place), &mut content);
                head.put_u8(STATE);
                head.put_u32_le(content.len() as u32);
                head.put_slice(&content);
                Bytes::new()
            }
            Piece::Messages { queue, first_seq, records } => {
                head.put_u8(MESSAGES);
                // A block has at most 1 GiB.
                head.put_u32_le((16 + records.len()) as u32);
                head.put_u64_le(queue.0);
                head.put_u64_le(first_seq);
                records
            }
        };
        self.bytes += head.len() + records.len();
        self.pieces.push(head.freeze());
        self.pieces.push(records);
    }

    /// The part; none when it has no piece.
    pub(super) fn finish(self) -> Option<Vec<Bytes>> {
        (self.bytes > 0).then_some(self.pieces)
    }
}

/// Returns the placeholder location of a block sent to another node.
fn nowhere(records: u32) -> Location {
    Location { file: SegmentId(0), class: Class::Durable, shared: false, offset: 0, len: 0, records }
}

/// Reads the pieces of a part; `None` if it is malformed.
pub(super) fn read(mut part: Bytes) -> Option<Vec<Piece>> {
    if part.try_get_u8().ok()? != VERSION {
        return None;
    }
    let mut pieces = Vec::new();
    while !part.is_empty() {
        if part.len() < HEAD_BYTES {
            return None;
        }
        let (kind, length) = (part.get_u8(), part.get_u32_le() as usize);
        if length > part.len() {
            return None;
        }
        let mut content = part.split_to(length);
        pieces.push(match kind {
            STATE => Piece::State(read_state(&content)?),
            MESSAGES => {
                let (queue, first_seq) = (content.try_get_u64_le().ok()?, content.try_get_u64_le().ok()?);
                Piece::Messages { queue: QueueId(queue), first_seq, records: content }
            }
            _ => return None,
        });
    }
    Some(pieces)
}

fn read_state(bytes: &[u8]) -> Option<CopiedState> {
    let state: QueueState = checkpoint::decode_state(bytes)?;
    let end = state.blocks.last().map_or(0, |block| block.first_seq + Seq::from(block.span));
    let is_whole = end <= state.next_seq && state.covered == state.next_seq;
    is_whole.then(|| state.with_places(|_| Some(())))
}

/// Reads a part of a copy.
#[cfg(feature = "fuzzing")]
pub fn fuzz(input: &[u8]) {
    posthouse_model::fuzzing::rewritten(input, |bytes| {
        let mut part = Part::new();
        read(Bytes::copy_from_slice(bytes))?.into_iter().for_each(|piece| part.push(piece));
        Some(part.pieces.concat())
    });
}
