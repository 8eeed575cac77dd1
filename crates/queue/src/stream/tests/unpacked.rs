//! Readers of packs. Here the body of every form is plain records, unless the stream has compressed it.

use std::cell::Cell;

use posthouse_model::message::pack::{Pack, UnpackError};

use super::*;
use crate::stream::slices::{HELD_BYTES, SLICE_BYTES, SPARE_BYTES};

thread_local! {
    static UNPACKED: Cell<usize> = const { Cell::new(0) };
}

pub(super) fn unpack(record: &Record<'_>) -> Result<Chunk, UnpackError> {
    UNPACKED.set(UNPACKED.get() + 1);
    if Pack::of(record).is_some_and(|pack| pack.form == Form::Records && !pack.details.is_empty()) {
        return compressing::unpack(record);
    }
    let all = Chunk::parse(record.body().to_vec()).ok_or_else(|| UnpackError("no records".to_owned()))?;
    let (places, mut kept) =
        (Pack::of(record).unwrap().places(), ChunkBuilder::with_capacity(all.bytes().len()));
    let (start, end) = (places.start.into(), places.end.into());
    all.records().for_each(|it| kept.copy_within(&it, it.delta().into(), start..end, start));
    Ok(kept.finish())
}

pub(super) fn packed(form: Form, plain: &ChunkBuilder) -> ChunkBuilder {
    let pack = Pack::whole(form, plain.end_delta(), plain.bytes().len() as u32, &[], plain.bytes());
    let mut builder = ChunkBuilder::default();
    builder.push_pack(1, Record::parse(plain.bytes()).unwrap().stamp(), b"\0\x01q", &pack);
    builder
}

fn rig_with(packs: usize, count: u32, body: usize) -> Rig {
    UNPACKED.set(0);
    let mut rig = Rig { form: Some(Form::Kafka), ..Rig::new(UNLIMITED) };
    (0..packs).for_each(|_| rig.push(count, body, true, None));
    rig
}

/// Takes as a consumer with a prefetch of one does.
fn take_one(rig: &mut Rig, id: ConsumerId, expected: Seq) {
    assert_eq!(rig.take(id, 1, usize::MAX).1, [expected]);
    rig.stream.block(id);
}

/// Returns what a reader stops at.
fn stop(rig: &mut Rig, id: ConsumerId) -> Arc<unpacking::Unpacking> {
    rig.add(id, StreamOffset::First, None);
    rig.stream.take(id, crate::delivery::run::Limits { messages: 1, bytes: 1 }, &mut Vec::new());
    rig.stream.unpacking_for(id).unwrap()
}

#[test]
fn slow_readers_unpack_large_packs_once() {
    let mut rig = rig_with(2, 10_000, 1000);
    (0..4).for_each(|id| rig.add(id, StreamOffset::Number(id / 2 * 10_000), None));
    for seq in 0..10_000 {
        (0..4).for_each(|id| take_one(&mut rig, id, id / 2 * 10_000 + seq));
        if seq % 1000 == 0 {
            rig.stream.retain(0, &mut Vec::new());
        }
    }
    assert_eq!(UNPACKED.get(), 2);
    (0..4).for_each(|id| rig.stream.move_reader(id, StreamOffset::Next));
    rig.stream.retain(0, &mut Vec::new());
    assert_eq!(rig.stream.memory_bytes(), rig.stream.window_bytes());
}

#[test]
fn readers_that_hold_too_much_keep_what_they_need_next() {
    let mut rig = rig_with(6, 1000, 10_000);
    (0..6).for_each(|id| rig.add(id, StreamOffset::Number(id * 1000), None));
    for seq in 0..1000 {
        (0..6).for_each(|id| take_one(&mut rig, id, id * 1000 + seq));
        assert!((SLICE_BYTES..=HELD_BYTES + SPARE_BYTES).contains(&rig.stream.cache.memory_bytes()));
    }
    assert!((7..=18).contains(&UNPACKED.get()), "{}", UNPACKED.get());
}

#[test]
fn shortage_of_memory_leaves_a_reader_its_slice() {
    let mut rig = rig_with(1, 1000, 2000);
    rig.add(1, StreamOffset::Number(400), None);
    take_one(&mut rig, 1, 400);
    rig.stream.trim_unpacked(0);
    assert!(rig.stream.cache.memory_bytes() < 2 * SLICE_BYTES);
    take_one(&mut rig, 1, 401);
    assert_eq!(UNPACKED.get(), 1);
    assert_eq!((rig.drain(1), UNPACKED.get()), ((402..1000).collect(), 2));
}

#[test]
fn small_packs_are_unpacked_together() {
    let mut rig = rig_with(100, 2, 10);
    for round in 0..100 {
        rig.form = (round % 2 == 0).then_some(Form::Kafka);
        rig.push(2, 10, false, None);
    }
    rig.stream.window.close_tail();
    rig.add(1, StreamOffset::First, None);
    assert_eq!(rig.take(1, 1000, usize::MAX), (TakeEnd::Parked, (0..400).collect()));
}

#[test]
fn readers_share_an_unpacking_that_is_under_way() {
    let mut rig = rig_with(1, 5, 10);
    let both = [stop(&mut rig, 1), stop(&mut rig, 2)];
    both.iter().for_each(|unpacking| unpacking.run(unpack));
    for id in [2, 1] {
        assert_eq!((rig.stream.unpacked(id), rig.drain(id).len(), UNPACKED.get()), (None, 5, 1));
    }
}

#[test]
fn pack_that_is_removed_while_it_is_unpacked_is_not_cached() {
    let mut rig = rig_with(1, 5, 10);
    stop(&mut rig, 1).run(unpack);
    rig.stream.remove_first(5, &mut Vec::new());
    assert_eq!((rig.stream.unpacked(1), rig.stream.cache.memory_bytes()), (None, 0));
}

#[test]
fn only_what_a_reader_cannot_use_is_unpacked_for_it() {
    let mut rig = rig_with(3, 10, 10);
    rig.form = Some(Form::Entries);
    rig.push(10, 10, false, None);
    rig.form = Some(Form::Kafka);
    rig.push(10, 10, false, None);
    rig.stream.remove_first(3, &mut Vec::new());
    let cases = [
        (StreamOffset::First, 3, &[10, 20, 40][..]),
        (StreamOffset::Number(11), 11, &[20, 40]),
        (StreamOffset::Since(101), 20, &[20, 40]),
        (StreamOffset::Last, 49, &[]),
    ];
    for (start, first, whole) in cases {
        // The second reader leaves everything unpacked in the cache, which must make no difference to the next.
        for packs in [Some(PackTerms::Kafka(|_| true)), None] {
            rig.packs = packs;
            rig.add(1, start, None);
            assert_eq!(rig.drain(1), (first..50).collect::<Vec<_>>());
            assert_eq!(std::mem::take(&mut rig.whole), if packs.is_some() { whole } else { &[] });
            rig.stream.remove_reader(1, &mut Vec::new());
        }
    }
    assert_eq!(UNPACKED.get(), 5);
}

#[test]
fn unreadable_pack_stops_readers_after_what_precedes_it() {
    let (mut rig, mut damaged) = (rig_with(1, 3, 10), ChunkBuilder::default());
    damaged.push_pack(1, 30, b"\0\x01q", &Pack::whole(Form::Kafka, 2, 100, &[], b"damaged"));
    rig.stream.push_copied(damaged.bytes(), 2, rig.lsn, &mut rig.woken);
    rig.pushed.extend([(30, None); 2]);
    rig.push(2, 10, true, None);
    rig.add(1, StreamOffset::First, None);
    assert_eq!(rig.take(1, 10, usize::MAX), (TakeEnd::Limit, vec![0, 1, 2]));
    for _ in 0..3 {
        assert_eq!(rig.take(1, 10, usize::MAX), (TakeEnd::NeedsPageIn, vec![]));
        assert_eq!((rig.stream.failure_of(1).unwrap().numbers.clone(), UNPACKED.get()), (3..5, 3));
    }
    assert!(!rig.stream.has_work());
    rig.stream.move_reader(1, StreamOffset::Number(5));
    assert_eq!(rig.drain(1), [5, 6]);
}
