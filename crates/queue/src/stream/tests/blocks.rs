//! Blocks: written, extended, written twice, lost.

use super::*;

#[test]
fn a_slow_stream_gets_few_blocks_however_often_it_is_written() {
    let mut rig = Rig::new(UNLIMITED);
    for _ in 0..1000 {
        rig.push(1, 200, false, None);
        rig.migrate(Lsn::MAX);
        assert_eq!(rig.stream.covered(), rig.stream.next_seq());
    }
    assert!(rig.stream.blocks().count() < 8, "{}", rig.stream.blocks().count());
    assert_eq!(rig.segments.len(), rig.stream.blocks().count());
}

#[test]
fn block_written_by_two_threads_is_stored_once() {
    let mut rig = Rig::new(UNLIMITED);
    rig.push(10, 100, false, None);
    let (mut first, mut second) = (Vec::new(), Vec::new());
    rig.stream.plan_migration(Lsn::MAX, &mut first);
    rig.push(10, 100, false, None);
    rig.stream.plan_migration(Lsn::MAX, &mut second);
    assert_eq!((first[0].first_seq, second[0].first_seq), (0, 0), "the block was extended");
    rig.store(second);
    assert_eq!(rig.stream.covered(), 20);
    rig.store(first);
    assert_eq!((rig.stream.covered(), rig.segments.len()), (20, 1));
    rig.stream.plan_page_out(0, 0, &mut Vec::new());
    rig.add(1, StreamOffset::First, None);
    assert_eq!(rig.drain(1), (0..20).collect::<Vec<_>>());
}

#[test]
fn an_extended_block_covers_what_was_stored_before() {
    let mut rig = Rig::new(UNLIMITED);
    rig.push(10, 100, false, None);
    rig.migrate(Lsn::MAX);
    rig.push(10, 100, false, None);
    let mut writes = Vec::new();
    rig.stream.plan_migration(Lsn::MAX, &mut writes);
    assert_eq!(rig.stream.covered(), 10, "the first ten lie where they lay");
    rig.stream.plan_page_out(0, 0, &mut Vec::new());
    assert_eq!(rig.stream.window.first_seq(), 0, "messages being written must not be evicted");
    rig.store(writes);
    assert_eq!(rig.stream.covered(), 20);
}

#[test]
fn blocks_are_read_ahead_in_batches_and_only_once() {
    const BLOCKS: usize = 60;
    for readers in 1..=8 {
        let mut rig = Rig::new(UNLIMITED);
        for _ in 0..readers * BLOCKS {
            rig.push(1, 260_000, true, None);
            rig.page_out(0);
        }
        let start_of = |reader| (reader * BLOCKS) as Seq;
        (0..readers).for_each(|it| rig.add(it as ConsumerId, StreamOffset::Number(start_of(it)), None));
        let (mut reads, mut batches, mut waits) = (Vec::new(), 0, 0);
        // They end before any reads ahead into the blocks of the next one.
        for turn in 0..readers * (BLOCKS - 10) {
            waits += usize::from(rig.take((turn % readers) as ConsumerId, 1, 1).0 == TakeEnd::NeedsPageIn);
            batches += usize::from(rig.stream.has_work());
            reads.extend(rig.read());
        }
        assert_eq!(waits, readers, "only the first block is waited for");
        assert_eq!(std::collections::BTreeSet::from_iter(&reads).len(), reads.len(), "{readers}: {reads:?}");
        assert!(readers > 1 || batches * 4 <= reads.len(), "{batches} batches for {reads:?}");
    }
}

#[test]
fn blocks_that_are_read_ahead_are_known_beforehand() {
    let mut rig = Rig::new(UNLIMITED);
    for _ in 0..20 {
        rig.push(1, 260_000, true, None);
        rig.page_out(0);
    }
    rig.add(1, StreamOffset::First, None);
    rig.take(1, 1, 1);
    rig.read();
    rig.take(1, 1, 1);
    let known: Vec<_> = rig.stream.reads_ahead().map(|at| rig.segments[&at].0).collect();
    assert_eq!((known.len(), rig.read()), (8, known));
}

#[test]
fn reader_that_outruns_the_disk_has_each_block_read_once() {
    for bytes in [260_000, 1_000_000] {
        let (mut rig, mut reads) = (Rig::new(UNLIMITED), Vec::new());
        for _ in 0..30 {
            rig.push(1, bytes, true, None);
            rig.page_out(0);
        }
        rig.add(1, StreamOffset::First, None);
        while rig.take(1, 100, usize::MAX).0 == TakeEnd::NeedsPageIn {
            let Some(Read::Block(seq, at)) = rig.stream.next_read(&mut rig.woken) else { panic!("no read") };
            rig.stream.block_read(seq, rig.segments[&at].1.clone(), &mut rig.woken);
            reads.push(seq);
        }
        reads.extend(rig.read());
        assert_eq!(reads, Vec::from_iter(0..30));
    }
}

#[test]
fn lost_blocks_are_passed_over() {
    let mut rig = Rig::new(UNLIMITED);
    for _ in 0..4 {
        rig.push(100, 2000, true, None);
    }
    rig.page_out(0);
    rig.add(1, StreamOffset::First, None);
    assert_eq!(rig.take(1, 10, 10).0, TakeEnd::NeedsPageIn);
    assert!(matches!(rig.stream.next_read(&mut rig.woken), Some(Read::Block(0, _))));
    assert_eq!(rig.stream.lost(0, &mut rig.woken), 100);
    assert_eq!((rig.woken.as_slice(), rig.stream.take_released().len()), (&[1][..], 1));
    assert_eq!(rig.drain(1), (100..400).collect::<Vec<_>>());
}

#[test]
fn holes_that_damage_left_are_no_messages() {
    let mut builder = ChunkBuilder::default();
    for seq in [3u64, 4, 7] {
        let mut one = ChunkBuilder::default();
        one.push(1, 0, b"\0\x01q", &header(None), &seq.to_le_bytes());
        builder.copy_record_as(one.bytes(), seq as u32);
    }
    let found = Recovered {
        floor: 3,
        next_seq: 10,
        blocks: Vec::new(),
        recent: vec![(0, Arc::new(builder.finish()))],
    };
    let mut rig = Rig::new(UNLIMITED);
    rig.stream = Stream::with_limits(UNLIMITED, 16, found);
    rig.pushed = vec![(0, None); 10];
    rig.push(2, 0, false, None);
    rig.add(1, StreamOffset::First, None);
    assert_eq!(rig.drain(1), [3, 4, 7, 10, 11]);
    rig.page_out(0);
    rig.add(2, StreamOffset::First, None);
    assert_eq!(rig.drain(2), [3, 4, 7, 10, 11]);
}

#[test]
fn blocks_track_bytes_per_publisher() {
    let mut rig = Rig::new(UNLIMITED);
    let mut expected = BTreeMap::new();
    for (user, body) in [(1, 100), (2, 50), (1, 30_000), (3, 200_000), (2, 10), (2, 90_000), (1, 7)] {
        let mut builder = ChunkBuilder::default();
        let stamp = posthouse_model::message::record::stamp(5, UserNumber(user));
        builder.push(1, stamp, b"\0\x01q", &header(None), &vec![0; body]);
        *expected.entry(user).or_default() += builder.bytes().len() as u64;
        if body > 1_000 {
            rig.stream.push_shared(Arc::new(builder.finish()), rig.lsn, &mut rig.woken);
        } else {
            rig.stream.push_copied(builder.bytes(), 1, rig.lsn, &mut rig.woken);
        }
        rig.lsn += 1;
        rig.check_shares(&expected);
        rig.migrate(Lsn::MAX);
        rig.check_shares(&expected);
    }
    assert!(rig.stream.blocks().count() > 1);
    rig.stream.plan_page_out(0, 0, &mut Vec::new());
    rig.check_shares(&expected);
}

impl Rig {
    fn check_shares(&self, expected: &BTreeMap<u16, u64>) {
        let mut shares = BTreeMap::new();
        let mut add = |user: UserNumber, bytes| *shares.entry(user.0).or_default() += bytes;
        self.stream.shared_blocks().shares(|_| 0, &mut add);
        self.stream.shares_beside_blocks(add);
        shares.retain(|_, bytes| *bytes > 0);
        assert_eq!(&shares, expected);
    }
}

#[test]
fn a_small_block_is_not_written_again_with_enough_for_another() {
    let mut rig = Rig::new(UNLIMITED);
    for body in [50_000, 70_000] {
        rig.push(1, body, true, None);
        rig.migrate(Lsn::MAX);
    }
    assert_eq!(rig.stream.blocks().count(), 2);
}

#[test]
fn a_checkpoint_leaves_later_blocks_to_the_thread_that_writes_them() {
    let (mut rig, mut writes) = (Rig::new(UNLIMITED), Vec::new());
    (0..3).for_each(|_| rig.push(1, 200_000, true, None));
    rig.stream.plan_page_out(0, usize::MAX, &mut Vec::new());
    rig.stream.plan_migration(2, &mut writes);
    assert!(writes.iter().map(|write| write.first_seq).eq([0]));
}

#[test]
fn each_block_is_read_once_with_any_share_of_memory() {
    for share in [0, 300_000, 600_000, 1 << 20, 2 << 20] {
        let mut rig = Rig::new(UNLIMITED);
        for _ in 0..20 {
            rig.push(1, 200_000, true, None);
            rig.page_out(0);
        }
        rig.stream.limit_cache(share);
        rig.add(1, StreamOffset::First, None);
        let mut blocks = Vec::new();
        while rig.take(1, 1, usize::MAX).0 != TakeEnd::Parked {
            blocks.extend(rig.read());
            assert!(rig.stream.cache_bytes() <= share.max(210_000), "{share}");
        }
        assert_eq!(blocks, Vec::from_iter(0..20), "{share}");
    }
}

#[test]
fn a_reader_goes_on_after_its_block_was_evicted() {
    let mut rig = Rig::new(UNLIMITED);
    rig.push(10, 100, true, None);
    rig.page_out(0);
    rig.add(1, StreamOffset::First, None);
    rig.take(1, 3, usize::MAX);
    rig.read();
    rig.stream.limit_cache(0);
    assert_eq!(rig.take(1, 3, usize::MAX).1, [0, 1, 2]);
    assert_eq!([rig.stream.age_cache(), rig.stream.age_cache()], [false, true]);
    rig.stream.clear_cache();
    assert_eq!(rig.stream.cache_bytes(), 0);
    assert_eq!(rig.drain(1), Vec::from_iter(3..10));
}

#[test]
fn small_packs_of_many_messages_make_blocks_of_a_bounded_span() {
    use posthouse_model::message::chunk::SPAN_MAX;
    use posthouse_model::message::pack::Pack;

    let (mut rig, mut pack) = (Rig::new(UNLIMITED), ChunkBuilder::default());
    pack.push_pack(1, 1, b"\0\x01q", &Pack::whole(Form::Entries, SPAN_MAX / 2, 0, &[], b"tiny"));
    for count in [1, 9999] {
        (0..count).for_each(|_| _ = rig.stream.push_copied(pack.bytes(), pack.count(), 1, &mut Vec::new()));
        rig.stream.plan_migration(Lsn::MAX, &mut Vec::new());
    }
    assert_eq!(rig.stream.blocks().map(|block| block.span).max(), Some(SPAN_MAX));
    assert_eq!(rig.stream.blocks().last().unwrap().end_seq(), 5000 * Seq::from(SPAN_MAX));
}

#[test]
fn browsing_shows_a_block_once_whose_end_is_still_in_memory() {
    let mut rig = Rig::new(UNLIMITED);
    (0..6).for_each(|_| rig.push(10, 1000, true, None));
    rig.migrate(Lsn::MAX);
    rig.push(10, 1000, true, None);
    rig.stream.window.evict(20, 0);
    let runs = rig.stream.peek(0, usize::MAX).into_iter().flat_map(|view| view.ready);
    assert_eq!(Vec::from_iter(runs.map(|run| (run.first, run.last))), [(0, 59), (60, 69)]);
}
