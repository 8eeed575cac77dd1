//! Settling, and what chunks cost.

use std::sync::Arc;

use posthouse_model::message::chunk::ChunkBuilder;

use crate::blocks::pages::{GROW_MIN, KEPT_MAX};
use crate::chunks::*;

fn held(first_seq: Seq, span: u32) -> Held<u32> {
    let mut builder = ChunkBuilder::default();
    for _ in 0..span {
        builder.push(0, 0, b"\0\0", b"", b"x");
    }
    Held::new(first_seq, Arc::new(builder.finish()), Persistence::Transient, 0)
}

fn chunks() -> Chunks<u32> {
    let mut chunks = Chunks::default();
    chunks.push(held(10, 5));
    chunks.push(held(15, 5));
    chunks.push(held(30, 5));
    chunks
}

#[test]
fn settling_in_order_needs_no_bitmap() {
    let mut chunks = chunks();
    assert_eq!(chunks.settle(10, 12, &mut Vec::new()).count, 3);
    assert!(!chunks.get(0).unwrap().has_holes());
    assert_eq!(chunks.settle(10, 16, &mut Vec::new()).count, 4, "three were settled before");
    assert_eq!((chunks.len(), chunks.get(0).unwrap().prefix), (2, 2));
}

#[test]
fn holes_are_absorbed_when_the_prefix_reaches_them() {
    let mut chunks = chunks();
    assert_eq!(chunks.settle(12, 12, &mut Vec::new()).count, 1);
    assert_eq!(chunks.settle(12, 13, &mut Vec::new()).count, 1);
    assert!(chunks.get(0).unwrap().is_settled(3));
    assert_eq!(chunks.settle(10, 11, &mut Vec::new()).count, 2);
    let first = chunks.get(0).unwrap();
    assert_eq!((first.prefix, first.live, first.has_holes()), (4, 1, false));
}

#[test]
fn dead_chunks_are_removed_and_free_their_memory() {
    let mut chunks = chunks();
    let one = chunks.memory_bytes() / 3;
    assert_eq!(chunks.settle(0, 31, &mut Vec::new()).count, 12);
    assert_eq!((chunks.len(), chunks.memory_bytes()), (1, one));
    assert_eq!(chunks.settle(0, 100, &mut Vec::new()).count, 3);
    assert_eq!(chunks.memory_bytes(), 0);
}

/// A place in a segment as large as the storage's.
type Place = (u64, u32, u32, u32, bool);

#[test]
fn a_backlog_on_disk_costs_a_small_descriptor_per_chunk() {
    const CHUNKS: usize = 50_000;
    const DESCRIPTOR_BYTES: usize = 128;
    assert!(size_of::<Held<Place>>() <= DESCRIPTOR_BYTES, "{} bytes", size_of::<Held<Place>>());
    let mut chunks: Chunks<Place> = Chunks::default();
    for n in 0..CHUNKS as u64 {
        let page_state = PageState::Stored((n / 64, 0, 256 << 10, 4_000, true));
        chunks.push(Held::recovered(n * 4_000, 4_000, None, page_state));
        let bound = (chunks.len() + chunks.len() / 8 + GROW_MIN) * DESCRIPTOR_BYTES;
        assert!(chunks.descriptor_bytes() <= bound, "{} of {bound}", chunks.descriptor_bytes());
    }
    assert_eq!(chunks.memory_bytes(), 0);
    chunks.settle(0, (CHUNKS as u64 - 1) * 4_000 - 1, &mut Vec::new());
    assert_eq!(chunks.len(), 1);
    assert!(
        chunks.descriptor_bytes() <= KEPT_MAX * DESCRIPTOR_BYTES,
        "{} are kept",
        chunks.descriptor_bytes()
    );
}

#[test]
fn dead_stored_chunks_release_their_place() {
    let mut chunks = chunks();
    chunks.set_page_state(1, PageState::Stored(77));
    let mut released = Vec::new();
    chunks.settle(15, 19, &mut released);
    assert_eq!(released, [77]);
}
