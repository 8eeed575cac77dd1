//! Snapshots round-trip, and malformed ones are rejected.

use std::path::Path;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use posthouse_cluster::copying::{Incoming, Need, Reuse};
use posthouse_model::ids::QueueId;
use posthouse_model::message::chunk::bitmap::SeqBitmap;
use posthouse_model::message::chunk::shares::Shares;
use posthouse_model::message::chunk::{ChunkBuilder, Received};
use posthouse_queue::durable::BlockRef;
use posthouse_queue::notes::Note;
use posthouse_storage::disk::Disk;
use posthouse_storage::disk::sim::SimDisk;
use posthouse_storage::segment::{Class, SEGMENT_BYTES, SegmentStore};
use proptest::prelude::*;

use super::incoming::IncomingSnapshot;
use super::numbers::{cut, present, range_of, runs};
use super::parts::{CopiedState, Part, Piece, read, read_lacking};

const GROUP: u16 = 3;

fn state(id: u64, spans: &[u32]) -> CopiedState {
    let mut end = 0;
    let mut block = |&span: &u32| {
        end += u64::from(span);
        let settled = (span > 4).then(|| {
            let mut settled = SeqBitmap::new(span);
            settled.set(1);
            settled
        });
        let (received, shares) = (Received { first_ms: 5, last_ms: 6 }, Shares::default());
        let first_seq = end - u64::from(span);
        BlockRef { location: 40 * span, first_seq, span, settled, received, expires: false, shares }
    };
    let blocks = spans.iter().map(&mut block).collect();
    CopiedState {
        id: QueueId(id),
        next_seq: end,
        floor: 0,
        covered: end,
        delivered_below: 0,
        blocks,
        notes: vec![Note { key: b"key".to_vec(), value: b"value".to_vec() }],
        attempts: Vec::new(),
        delays: Vec::new(),
        delivery_times: Vec::new(),
    }
}

fn messages(queue: u64, first_seq: u64, count: u32) -> Piece {
    let mut chunk = ChunkBuilder::default();
    (0..count).for_each(|_| chunk.push(0, 7, b"\0\x01q", b"h", b"body"));
    Piece::Messages { queue: QueueId(queue), first_seq, records: chunk.bytes().to_vec().into() }
}

fn part(pieces: Vec<Piece>) -> Bytes {
    let mut part = Part::new();
    pieces.into_iter().for_each(|piece| part.push(piece));
    part.finish().unwrap().concat().into()
}

fn segments() -> Arc<SegmentStore> {
    let (disk, dir) = (Arc::new(SimDisk::new(1)), Path::new("/data"));
    ["segments", "spill"].iter().for_each(|name| disk.create_dir_all(&dir.join(name)).unwrap());
    Arc::new(SegmentStore::open(disk, dir, 0, SEGMENT_BYTES).unwrap())
}

#[test]
fn snapshot_is_stored_as_it_arrives_and_discarded_if_unused() {
    let segments = segments();
    let mut arriving = IncomingSnapshot::new(Weak::new(), segments.clone(), GROUP, Arc::default());
    // The messages of the second block were removed while the snapshot was sent.
    arriving.take(part(vec![Piece::State(state(7, &[3, 2, 9])), messages(7, 0, 3)])).unwrap();
    arriving.take(part(vec![messages(7, 5, 9), Piece::State(state(8, &[]))])).unwrap();
    assert!(segments.usage(Class::Durable).live_bytes > 0);
    drop(arriving);
    assert_eq!(segments.usage(Class::Durable).live_bytes, 0);
}

#[test]
fn inconsistent_snapshot_is_refused() {
    let wrong = [
        vec![messages(7, 0, 3)],
        vec![Piece::State(state(7, &[3])), messages(8, 0, 3)],
        vec![Piece::State(state(7, &[3])), messages(7, 1, 3)],
        vec![Piece::State(state(7, &[3])), messages(7, 0, 4)],
        vec![Piece::State(state(7, &[3])), messages(7, 0, 3), messages(7, 0, 3)],
        vec![Piece::State(state(7 | 1 << 56, &[3]))],
        vec![Piece::State(state(7, &[])), Piece::State(state(7, &[]))],
    ];
    for pieces in wrong {
        let shown = format!("{pieces:?}");
        let mut arriving = IncomingSnapshot::new(Weak::new(), segments(), GROUP, Arc::default());
        assert!(arriving.take(part(pieces)).is_err(), "{shown}");
    }
}

/// Blocks of messages that are there or not.
fn layouts() -> impl Strategy<Value = Vec<Vec<bool>>> {
    prop::collection::vec(prop::collection::vec(prop::bool::weighted(0.85), 1..9), 0..8)
}

fn state_of(layout: &[Vec<bool>]) -> CopiedState {
    let mut state = state(7, &layout.iter().map(|block| block.len() as u32).collect::<Vec<_>>());
    for (block, there) in state.blocks.iter_mut().zip(layout) {
        let settled = block.settled.insert(SeqBitmap::new(block.span));
        (0..).zip(there).filter(|(_, is_there)| !**is_there).for_each(|(delta, _)| _ = settled.set(delta));
        block.settled.take_if(|settled| settled.count() == 0);
    }
    // Beside a large newest block, the older ones are joined to runs.
    state.blocks.last_mut().into_iter().for_each(|newest| newest.location = 1 << 20);
    state
}

/// Sends a snapshot whose messages have their numbers as bodies. Returns how many blocks the receiver has asked for.
fn send(to: &mut IncomingSnapshot, state: &CopiedState, interrupted: bool) -> usize {
    to.restart();
    to.take(part(vec![Piece::State(CopiedState { blocks: runs(&state.blocks), ..state.clone() })])).unwrap();
    let Need::Messages(lacking) = to.compare(Reuse { own: true, interrupted }).unwrap() else { panic!() };
    let lacking = read_lacking(&lacking).unwrap().remove(&state.id).unwrap_or_default();
    let pieces: Vec<_> = state.blocks.iter().flat_map(|block| cut(block, &lacking)).collect();
    for block in &pieces {
        let mut all = ChunkBuilder::default();
        range_of(block).for_each(|seq| all.push(0, 7, b"\0\x01q", b"h", &[seq as u8]));
        let chunk = all.finish().without(block.settled.as_ref().unwrap_or(&SeqBitmap::new(block.span)));
        let records = chunk.bytes().to_vec().into();
        to.take(part(vec![Piece::Messages { queue: state.id, first_seq: block.first_seq, records }]))
            .unwrap();
    }
    assert_eq!(to.lacking_bytes(), 0);
    pieces.len()
}

#[test]
fn outline_of_a_long_queue_is_short_and_tells_the_bytes_of_its_newest_messages() {
    let mut blocks = state(7, &vec![4; 100_000]).blocks;
    blocks[99_000..].iter_mut().for_each(|block| block.location *= 100);
    blocks.remove(500);
    let outline = runs(&blocks);
    assert!(outline.len() < 250, "{}", outline.len());
    assert_eq!(present(&outline, 1_999..2_005).collect::<Vec<_>>(), [1_999..2_000, 2_004..2_005]);
    for lacking in [0..400_000, 395_000..400_000, 396_000..400_000, 399_996..400_000] {
        let [real, told] = [&blocks, &outline].map(|blocks| {
            let pieces = blocks.iter().flat_map(|block| cut(block, std::slice::from_ref(&lacking)));
            pieces.map(|piece| piece.location).sum::<u32>()
        });
        assert!(told.abs_diff(real) <= real / 32, "{lacking:?}: {told} instead of {real}");
    }
}

#[test]
fn blocks_of_another_era_are_sent_again() {
    let mut arriving = IncomingSnapshot::new(Weak::new(), segments(), GROUP, Arc::default());
    let sent = [false, true, false].map(|may_reuse| send(&mut arriving, &state(7, &[3, 9]), may_reuse));
    assert_eq!(sent, [2, 0, 2]);
}

proptest! {
    #[test]
    fn receiver_gets_exactly_the_leaders_messages_however_their_blocks_are_cut(
        earlier in layouts(),
        later in layouts(),
        floor in 0u64..9,
    ) {
        let (segments, mut state) = (segments(), state_of(&later));
        state.floor = floor.min(state.next_seq);
        let mut arriving = IncomingSnapshot::new(Weak::new(), segments.clone(), GROUP, Arc::default());
        send(&mut arriving, &state_of(&earlier), true);
        send(&mut arriving, &state, true);
        prop_assert_eq!(send(&mut arriving, &state, true), 0);
        let mut got = Vec::new();
        for block in arriving.finish().remove(0).blocks {
            let chunk = segments.read(&block.location, state.id, block.first_seq).unwrap();
            for delta in (0..block.span).filter(|delta| block.settled.as_ref().is_none_or(|it| !it.get(*delta))) {
                let number = u64::from(chunk.records().find(|record| record.delta() == delta).unwrap().body()[0]);
                prop_assert_eq!(number, block.first_seq + u64::from(delta));
                got.push(number);
            }
            segments.release(&block.location);
        }
        let there = (0..).zip(later.concat()).filter(|(seq, is_there)| *is_there && *seq >= floor);
        prop_assert_eq!(got, there.map(|(seq, _)| seq).collect::<Vec<_>>());
        prop_assert_eq!(segments.usage(Class::Durable).live_bytes, 0);
    }

    #[test]
    fn pieces_are_read_back(
        spans in prop::collection::vec(1u32..9, 0..5),
        queue in 0u64..1 << 56,
        count in 0u32..5,
        cut in any::<prop::sample::Index>(),
    ) {
        let pieces = || vec![Piece::State(state(queue, &spans)), messages(queue, 5, count)];
        let bytes = part(pieces());
        prop_assert_eq!(read(bytes.clone()), Some(pieces()));
        let cut = cut.index(bytes.len());
        prop_assert!(read(bytes.slice(..cut)).is_none_or(|read| read.len() < 2));
    }

    #[test]
    fn any_bytes_are_read_or_refused(
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..9),
    ) {
        let mut bytes = part(vec![Piece::State(state(7, &[3, 9])), messages(7, 0, 3), messages(7, 3, 9)]).to_vec();
        changes.into_iter().for_each(|(at, byte)| { let at = at.index(bytes.len()); bytes[at] = byte });
        let mut arriving = IncomingSnapshot::new(Weak::new(), segments(), GROUP, Arc::default());
        let _ = arriving.take(bytes.into()).and_then(|()| arriving.compare(Reuse { own: true, interrupted: true }));
    }
}

#[test]
fn state_with_many_blocks_takes_few_bytes_for_each() {
    let (state, mut part) = (state(7, &[4; 10_000]), Part::new());
    part.push(Piece::State(state.clone()));
    let mut bytes = part.finish_compressed().unwrap().concat();
    assert!(bytes.len() < 20 * 10_000, "{}", bytes.len());
    assert_eq!(read(bytes.clone().into()), Some(vec![Piece::State(state)]));
    bytes[1..5].fill(0xff);
    assert_eq!(read(bytes.into()), None);
}
