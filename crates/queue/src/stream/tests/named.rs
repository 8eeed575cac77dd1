//! Readers with names, and publishers with numbers.

use super::*;
use crate::delivery::single_active::Activity;
use crate::stream::offsets::NAMES_MAX;
use crate::stream::publishers::KnownPublisher;

impl Rig {
    fn add_named(&mut self, id: ConsumerId, name: &str, start: StreamOffset, single_active: bool) {
        self.add_in_turn(id, name, start, single_active.then_some(0));
    }

    fn add_in_turn(&mut self, id: ConsumerId, name: &str, start: StreamOffset, turn: Option<u64>) {
        let name = Some(name.as_bytes().into());
        let options = ReaderOptions { start, name, turn, ..ReaderOptions::default() };
        self.stream.add_reader(id, id, options, &mut self.woken).unwrap();
    }

    fn next_of(&self, name: &str) -> Option<Seq> {
        let stored = self.stream.stored_offsets();
        stored.iter().find(|stored| *stored.name == *name.as_bytes()).map(|stored| stored.next)
    }

    fn leave(&mut self, id: ConsumerId) -> Vec<ConsumerId> {
        let mut wakes = Vec::new();
        assert!(self.stream.remove_reader(id, &mut wakes));
        wakes
    }

    /// Returns the stream after a restart, assuming that everything staged is durable.
    fn restarted(&mut self, checkpoint: Vec<Note>, covered: Seq, log: &[Note]) -> Stream<u64, ConsumerId> {
        let stored = self.stream.blocks().cloned().collect();
        let (floor, next_seq) = (self.stream.floor(), self.stream.next_seq());
        let recent = self.stream.window.from(covered).map(|recent| (recent.first_seq, recent.chunk.clone()));
        let recent: Vec<_> = recent.collect();
        let found = Recovered { floor, next_seq, blocks: stored, recent: recent.clone() };
        let mut stream = Stream::with_limits(UNLIMITED, 16, found);
        for note in checkpoint.iter().chain(log) {
            assert!(note.value.is_empty() || stream.remember(&note.key, &note.value));
        }
        for (first_seq, chunk) in recent {
            stream.recall_publishers(first_seq, &chunk, covered);
        }
        stream
    }
}

fn limited(rig: &mut Rig, id: ConsumerId, messages: u32) -> Vec<Seq> {
    rig.take(id, messages, usize::MAX).1
}

#[test]
fn an_offset_follows_what_is_settled() {
    let mut rig = Rig::new(UNLIMITED);
    rig.push(20, 0, true, None);
    rig.add_named(1, "app", StreamOffset::Number(5), false);
    assert_eq!(rig.next_of("app"), Some(5), "the place is promised from the beginning");
    assert_eq!(limited(&mut rig, 1, 6), [5, 6, 7, 8, 9, 10]);
    rig.stream.settle(1, &[(6, 7)], &mut Vec::new());
    assert_eq!(rig.next_of("app"), Some(5), "5 is outstanding");
    rig.stream.settle(1, &[(5, 5)], &mut Vec::new());
    assert_eq!(rig.next_of("app"), Some(8));
    rig.stream.settle(1, &[(8, 10)], &mut Vec::new());
    assert_eq!(rig.next_of("app"), Some(11));
    let notes = rig.stream.take_notes();
    let expected: Vec<_> = [5, 8, 11].map(|next| Note::offset(b"app", Some(next))).into();
    assert_eq!(notes, expected, "only what has changed");
    assert_eq!(rig.stream.notes(), [Note::offset(b"app", Some(11))]);
    assert!(rig.leave(1).is_empty());
    rig.add_named(2, "app", StreamOffset::First, false);
    assert_eq!(limited(&mut rig, 2, 2), [11, 12], "the stored offset wins");
    rig.leave(2);
    rig.add_named(3, "app", StreamOffset::Since(0), false);
    assert_eq!(limited(&mut rig, 3, 2), [11, 12], "over a time, too; and nothing of it was settled");
}

#[test]
fn requeued_messages_are_delivered_to_the_next_reader() {
    let mut rig = Rig::new(UNLIMITED);
    rig.push(20, 0, true, None);
    rig.add_named(1, "app", StreamOffset::First, false);
    assert_eq!(limited(&mut rig, 1, 10).len(), 10);
    rig.stream.requeue(1, &[(4, 4)], &mut Vec::new());
    rig.stream.settle(1, &[(0, 3), (5, 9)], &mut Vec::new());
    assert_eq!(rig.next_of("app"), Some(4));
}

#[test]
fn of_readers_with_one_name_the_last_moves_the_offset() {
    let mut rig = Rig::new(UNLIMITED);
    rig.push(20, 0, true, None);
    for id in [1, 2] {
        rig.add_named(id, "app", StreamOffset::First, false);
        assert_eq!(limited(&mut rig, id, 10).len(), 10);
    }
    rig.stream.settle(1, &[(0, 9)], &mut Vec::new());
    assert_eq!(rig.next_of("app"), Some(0));
    rig.stream.settle(2, &[(0, 4)], &mut Vec::new());
    assert_eq!(rig.next_of("app"), Some(5));
}

#[test]
fn one_of_a_group_reads_until_it_leaves() {
    let mut rig = Rig::new(UNLIMITED);
    rig.push(20, 0, true, None);
    for id in [1, 2, 3] {
        rig.add_named(id, "group", StreamOffset::First, true);
    }
    assert_eq!(rig.take(2, 10, 1000), (TakeEnd::Parked, vec![]));
    assert_eq!(limited(&mut rig, 1, 8).len(), 8);
    rig.stream.settle(1, &[(0, 4)], &mut Vec::new());
    assert_eq!(rig.leave(3), [] as [u64; 0], "it was not its turn");
    rig.woken.clear();
    rig.push(1, 0, true, None);
    assert_eq!(rig.woken, [] as [u64; 0], "no consumer waits for messages");
    assert_eq!(rig.leave(1), [2]);
    assert!(rig.stream.activity(2) == Activity::SingleActive);
    assert_eq!(rig.drain(2), (5..21).collect::<Vec<_>>());
    rig.add_named(4, "other", StreamOffset::Next, true);
    assert!(rig.stream.activity(4) == Activity::SingleActive, "groups are apart");
    rig.leave(2);
    rig.leave(4);
    assert_eq!((rig.next_of("group"), rig.next_of("other")), (Some(5), Some(21)));
}

#[test]
fn active_reader_is_chosen_modulo_group_size_once_nothing_is_outstanding() {
    let mut rig = Rig::new(UNLIMITED);
    rig.push(20, 0, true, None);
    let add = |rig: &mut Rig, id| rig.add_in_turn(id, "group", StreamOffset::First, Some(1));
    let active = |rig: &Rig| (1..=3).find(|id| rig.stream.activity(*id) == Activity::SingleActive);
    add(&mut rig, 1);
    assert_eq!(active(&rig), Some(1), "the only one");
    assert_eq!(limited(&mut rig, 1, 5).len(), 5);
    add(&mut rig, 2);
    assert_eq!(active(&rig), Some(1), "it has five");
    assert_eq!(rig.take(1, 5, 1000), (TakeEnd::Parked, vec![]), "and gets no more");
    let mut wakes = Vec::new();
    rig.stream.settle(1, &[(0, 3)], &mut wakes);
    assert!(wakes.is_empty());
    rig.stream.requeue(1, &[(4, 4)], &mut wakes);
    assert_eq!((active(&rig), wakes), (Some(2), vec![2]));
    assert_eq!(limited(&mut rig, 2, 3), [4, 5, 6]);
    add(&mut rig, 3);
    assert_eq!(active(&rig), Some(2), "one of three is the second");
    assert_eq!(rig.leave(2), [3], "one of two, too");
    assert_eq!(limited(&mut rig, 3, 1), [4], "nothing was settled");
    rig.stream.settle(3, &[(4, 4)], &mut Vec::new());
    assert_eq!(rig.leave(3), [1]);
    assert_eq!(rig.drain(1), (5..20).collect::<Vec<_>>());
}

#[test]
fn names_are_bounded_and_can_be_forgotten() {
    let mut rig = Rig::new(UNLIMITED);
    (10..NAMES_MAX).for_each(|id| rig.stream.store_offset(id.to_string().as_bytes(), 0).unwrap());
    for id in 0..10 {
        rig.add_named(id, &id.to_string(), StreamOffset::First, false);
    }
    let another = |name: &[u8]| ReaderOptions {
        start: StreamOffset::First,
        name: Some(name.into()),
        ..ReaderOptions::default()
    };
    assert_eq!(rig.stream.add_reader(5000, 5000, another(b"one more"), &mut Vec::new()), Err(TooManyNames));
    assert_eq!(rig.stream.consumers.len(), 10);
    rig.leave(7);
    assert!(rig.stream.forget_offset(b"7") && !rig.stream.forget_offset(b"7"));
    assert_eq!(rig.stream.take_notes().last(), Some(&Note::offset(b"7", None)));
    assert_eq!(rig.stream.add_reader(5000, 5000, another(b"one more"), &mut Vec::new()), Ok(()));
    assert!(rig.stream.forget_offset(b"8"), "it is in use");
    rig.stream.settle(8, &[], &mut Vec::new());
    assert_eq!(rig.next_of("8"), Some(0), "and stored again");
}

#[test]
fn restart_restores_offsets_up_to_the_end_of_the_stream() {
    let mut rig = Rig::new(UNLIMITED);
    rig.push(20, 0, true, None);
    let notes = [Note::offset(b"a", Some(7)), Note::offset(b"b", Some(25))];
    rig.stream = rig.restarted(notes.to_vec(), 0, &[Note::offset(b"a", Some(9))]);
    assert_eq!((rig.next_of("a"), rig.next_of("b")), (Some(9), Some(20)));
    assert!(!rig.stream.remember(b"\x7fx", b"?"));
}

/// Publishes the ids as one batch, as publisher `name`; those that were kept before.
fn publish(rig: &mut Rig, name: &str, ids: &[i64]) -> Vec<u32> {
    let mut builder = ChunkBuilder::default();
    let all: Vec<_> = ids.iter().map(|id| numbered(name, *id)).collect();
    let records: Vec<u8> = all.iter().flat_map(|one| one.bytes().to_vec()).collect();
    let kept_before = left_out(&mut rig.stream, &records);
    for (position, one) in (0..).zip(&all) {
        if !kept_before.contains(&position) {
            builder.append_records(one.bytes());
        }
    }
    if !builder.is_empty() {
        rig.stream.push_shared(Arc::new(builder.finish()), rig.lsn, &mut rig.woken);
        rig.lsn += 1;
    }
    kept_before
}

fn known(rig: &Rig, name: &str) -> Option<u64> {
    let known = rig.stream.known_publishers();
    known.iter().find(|known| *known.name == *name.as_bytes()).map(|known| known.last_id)
}

#[test]
fn republished_messages_are_not_stored_again() {
    let mut rig = Rig::new(UNLIMITED);
    assert_eq!(publish(&mut rig, "p", &[1, 2, 2, 5]), [2]);
    assert_eq!(publish(&mut rig, "p", &[3, 5, 6]), [0, 1]);
    assert_eq!(publish(&mut rig, "q", &[1]), [] as [u32; 0], "publishers are apart");
    assert_eq!(publish(&mut rig, "p", &[-1, 7]), [] as [u32; 0], "an invalid value is ignored");
    assert_eq!(rig.stream.messages(), 7);
    let p = KnownPublisher { name: b"p"[..].into(), last_id: 7 };
    assert_eq!(rig.stream.known_publishers()[0], p);
}

#[test]
fn restart_restores_the_publishers_of_surviving_messages() {
    let mut rig = Rig::new(UNLIMITED);
    publish(&mut rig, "p", &[1, 2]);
    publish(&mut rig, "p", &[3]);
    rig.migrate(rig.lsn);
    let covered = rig.stream.covered();
    publish(&mut rig, "p", &[4]);
    publish(&mut rig, "q", &[9]);
    let checkpoint = rig.stream.notes();
    assert_eq!(checkpoint, [Note::publisher(b"p", 3, 2)], "state that a crash may lose is not persisted");
    // The log is whole.
    let whole = rig.restarted(checkpoint.clone(), covered, &[]);
    // The log has lost what came after the checkpoint.
    let found = Recovered { floor: 0, next_seq: covered, ..NOTHING };
    let mut cut = Stream::with_limits(UNLIMITED, 16, found);
    checkpoint.iter().for_each(|note| assert!(cut.remember(&note.key, &note.value)));
    rig.stream = whole;
    assert_eq!((known(&rig, "p"), known(&rig, "q")), (Some(4), Some(9)));
    rig.stream = cut;
    assert_eq!((known(&rig, "p"), known(&rig, "q")), (Some(3), None));
    assert_eq!(publish(&mut rig, "p", &[3, 4]), [0]);
}

#[test]
fn idle_publishers_age_out_across_restarts_and_may_begin_again() {
    const MONTH_MS: u64 = 30 * 86_400_000;
    let (mut rig, names) = (Rig::new(UNLIMITED), ["active", "idle", "recent"]);
    names.iter().for_each(|name| _ = publish(&mut rig, name, &[7]));
    rig.stream.age_publishers(2, MONTH_MS);
    let value = [0, 3, MONTH_MS].map(u64::to_le_bytes).concat();
    assert_eq!(rig.stream.take_notes(), [Note { key: vec![20], value }]);
    publish(&mut rig, "active", &[8]);
    for (now_ms, idle) in [(2 * MONTH_MS - 1, Some(7)), (2 * MONTH_MS, None)] {
        let notes = rig.stream.notes();
        rig.stream = rig.restarted(notes, 0, &[]);
        rig.stream.age_publishers(2, now_ms);
        assert_eq!(names.map(|name| known(&rig, name)), [Some(8), idle, Some(7)]);
    }
    publish(&mut rig, "idle", &[1]);
    let notes = rig.stream.notes();
    rig.stream = rig.restarted(notes, 0, &[]);
    assert_eq!(known(&rig, "idle"), Some(1));
}

#[test]
fn displaced_publisher_returns_if_the_message_of_the_new_one_is_lost() {
    let mut stream = Rig::new(UNLIMITED).stream;
    let limit = crate::publisher_names::PUBLISHERS_MAX as u64;
    for seq in 0..limit {
        stream.admit_publisher(seq.to_string().as_bytes(), 1, seq);
    }
    stream.admit_publisher(b"0", 2, limit);
    stream.admit_publisher(b"new", 1, limit + 1);
    let names = ["0", "1", "new"].map(str::as_bytes);
    assert_eq!(names.map(|name| stream.publishing_id(name)), [Some(2), None, Some(1)]);
    let is_in_checkpoint = |covered| stream.publishers.notes(covered).any(|note| note.key[1..] == *b"1");
    assert_eq!([limit + 1, limit + 2].map(is_in_checkpoint), [true, false]);
    stream.publishers.forget_from(limit + 1);
    assert_eq!(names.map(|name| stream.publishing_id(name)), [Some(2), Some(1), None]);
}

fn numbered(name: &str, id: i64) -> ChunkBuilder {
    let entries = vec![
        ("x-stream-publisher-reference".to_owned(), FieldValue::string(name)),
        ("x-stream-publishing-id".to_owned(), FieldValue::I64(id)),
    ];
    let mut table = Vec::new();
    FieldTable(entries).encode(&mut table);
    let header = HeaderView::parse(&header(None)).unwrap().with_headers(Some(&table));
    let mut one = ChunkBuilder::default();
    one.push(1, 0, b"\0\x01q", &header, b"x");
    one
}

#[test]
fn batch_that_reaches_a_deposed_leader_uses_up_neither_its_id_nor_an_offset() {
    let (mut stream, batch) = (Rig::new(UNLIMITED).stream, numbered("p", 1));
    stream.follow();
    left_out(&mut stream, batch.bytes());
    stream.promise(1);
    stream.lead();
    assert_eq!((left_out(&mut stream, batch.bytes()), stream.promise(1)), (vec![], 0));
}
