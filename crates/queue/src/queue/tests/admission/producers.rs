//! Queues whose publishers number their messages, against what each publisher has published.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_model::ids::{Lsn, QueueId};
use posthouse_model::message::props::Properties;
use posthouse_model::queue_record::QueueRecord;

use posthouse_model::queue_settings::Overflow;

use crate::admission::publisher_numbers::{GAPS_MAX, RestoredNote};
use crate::admission::{Admission, Batch};
use crate::notes::Note;
use crate::publisher_names::{PUBLISHERS_MAX, expiring_name};
use crate::queue::tests::*;

fn numbered() -> TestQueue {
    let mut queue = TestQueue::default();
    queue.set_settings(settings());
    queue
}

fn settings() -> QueueSettings {
    QueueSettings { publisher_deduplication: true, ..QueueSettings::default() }
}

fn records(messages: &[(&str, i64)]) -> Chunk {
    let mut builder = ChunkBuilder::default();
    for (name, id) in messages {
        let entry = |name: &str, value| (name.to_owned(), value);
        let reference = entry("x-stream-publisher-reference", FieldValue::string(name));
        let headers = FieldTable(vec![reference, entry("x-stream-publishing-id", FieldValue::I64(*id))]);
        let mut header = Vec::new();
        Properties { headers: Some(headers), ..Properties::default() }.encode(1, &mut header);
        builder.push(0, 0, b"\0\x01q", &header, b"x");
    }
    builder.finish()
}

fn one_batch(chunk: &Chunk, may_refuse: bool) -> Batch<'_> {
    Batch { records: chunk.bytes(), logged: true, may_refuse, is_numbered: true, now_ms: 0 }
}

/// Publishes messages as the broker does. Returns the accepted and the refused messages, and the notes to log.
fn offer(queue: &mut TestQueue, messages: &[(&str, i64)]) -> (Vec<i64>, Vec<i64>, Vec<Note>) {
    let chunk = records(messages);
    let mut admission = Admission::default();
    queue.admit(one_batch(&chunk, true), &mut admission);
    let Admission { entered_before, refused, notes, .. } = admission;
    let is_new = |(position, _): &(u32, _)| !entered_before.contains(position) && !refused.contains(position);
    let new: Vec<(&str, i64)> = (0..).zip(messages.iter().copied()).filter(is_new).map(|(_, m)| m).collect();
    let part = records(&new);
    if part.count() > 0 {
        queue.push_copied(0, part.bytes(), part.count(), Persistence::Persistent, 0, &mut Vec::new());
    }
    queue.admitted(queue.first.next_seq(), 0);
    let refused = refused.iter().map(|&position| messages[position as usize].1).collect();
    (new.iter().map(|(_, id)| *id).collect(), refused, notes)
}

/// The same for a queue that refuses nothing.
fn publish(queue: &mut TestQueue, messages: &[(&str, i64)]) -> (Vec<i64>, Vec<Note>) {
    let (new, refused, notes) = offer(queue, messages);
    assert_eq!(refused, [] as [i64; 0]);
    (new, notes)
}

fn refusing(max_length: u64) -> TestQueue {
    let mut queue = TestQueue::default();
    queue.set_settings(QueueSettings {
        max_length: Some(max_length),
        overflow: Overflow::RejectPublish,
        ..settings()
    });
    queue
}

#[test]
fn refused_message_is_accepted_when_resent() {
    let mut queue = refusing(3);
    let (new, refused, _) = offer(&mut queue, &[("a", 1), ("a", 2), ("a", 3), ("a", 4), ("a", 6), ("a", 6)]);
    assert_eq!((new, refused), (vec![1, 2, 3], vec![4, 6, 6]));
    queue.purge(&mut Vec::new());
    // It goes on with the next ones, and sends what was refused after that.
    let (new, refused, notes) = offer(&mut queue, &[("a", 8), ("a", 9)]);
    assert_eq!((new, refused, notes), (vec![8, 9], vec![], vec![Note::entered(b"a", 9, &[(4, 7)])]));
    assert_eq!(offer(&mut queue, &[("a", 8), ("a", 6), ("a", 3)]).0, [6]);
    assert_eq!(offer(&mut queue, &[("a", 4)]).1, [4], "the capacity is used up again");
    queue.purge(&mut Vec::new());
    let (new, _, notes) = offer(&mut queue, &[("a", 4), ("a", 6), ("a", 4), ("a", 10)]);
    assert_eq!(new, [4, 10]);
    assert_eq!(notes, [Note::entered(b"a", 10, &[(5, 5), (7, 7)])]);
}

#[test]
fn other_replicas_know_only_what_is_committed() {
    let mut leader = numbered();
    leader.replicate();
    let mut notes = Vec::new();
    for message in [("a", 5), ("b", 6), ("a", 7)] {
        let (chunk, mut admission) = (records(&[message]), Admission::default());
        leader.admit(one_batch(&chunk, true), &mut admission);
        // All at one position of the log.
        leader.admitted(9, 0);
        notes.append(&mut admission.notes);
    }
    let mut known = BTreeMap::new();
    for note in &notes {
        let state = leader.copy(QueueId(1), 0).finish().remove(0);
        let copied: BTreeMap<_, _> = state.notes.into_iter().map(|note| (note.key, note.value)).collect();
        assert_eq!(copied, known);
        let record = QueueRecord::Note { key: Cow::Borrowed(&note.key), value: Cow::Borrowed(&note.value) };
        leader.apply(record, 0, &mut Vec::new());
        known.insert(note.key.clone(), note.value.clone());
    }
    assert_eq!((notes.len(), leader.copy(QueueId(1), 0).finish()[0].notes.len()), (3, 2));
    leader.follow(0);
    assert_eq!(leader.notes(0, 0).len(), 2);
}

#[test]
fn deposed_leader_forgets_a_number_that_only_its_own_log_has_passed() {
    let mut leader = numbered();
    leader.replicate();
    leader.admit(one_batch(&records(&[("a", 5)]), true), &mut Admission::default());
    leader.admitted(9, 9);
    assert_eq!(leader.copy(QueueId(1), 0).finish()[0].notes, []);
    leader.follow(0);
    assert_eq!(leader.notes(0, 0), []);
}

#[test]
fn message_refused_before_a_restart_is_accepted_when_resent() {
    let mut disk = Disk::default();
    let mut queue = refusing(1);
    let (new, refused, notes) = offer(&mut queue, &[("a", 5), ("a", 6)]);
    assert_eq!((new, refused), (vec![5], vec![6]));
    disk.keep(notes);
    let mut queue = disk.start();
    let refusing = QueueSettings { max_length: Some(100), overflow: Overflow::RejectPublish, ..settings() };
    queue.set_settings(refusing);
    assert_eq!(publish(&mut queue, &[("a", 7), ("a", 5), ("a", 6), ("a", 6), ("a", 7)]).0, [7, 6]);
    // A publisher whose messages were all refused is unknown.
    assert_eq!(publish(&mut queue, &[("b", 3), ("b", 1), ("b", 3), ("b", 9), ("b", 7)]).0, [3, 1, 9, 7]);
}

#[test]
fn lowest_gap_is_evicted_first() {
    let mut queue = refusing(1);
    for id in 0..2 * GAPS_MAX as i64 + 2 {
        // Every other number is refused.
        assert_eq!(offer(&mut queue, &[("a", 2 * id), ("a", 2 * id + 1)]).0, [2 * id]);
        queue.purge(&mut Vec::new());
    }
    let (new, refused, notes) = offer(&mut queue, &[("a", 1)]);
    assert_eq!((new, refused, notes), (vec![], vec![], vec![]), "mistaken for a duplicate");
    let last = 2 * (2 * GAPS_MAX as i64 + 1);
    assert_eq!(offer(&mut queue, &[("a", last - 1)]).0, [last - 1]);
    let note = &queue.notes(Lsn::MAX, 0)[0];
    assert_eq!(note.value.len(), 8 + 16 * (GAPS_MAX - 1));
}

#[test]
fn limits_that_were_set_after_a_batch_was_gathered_refuse_nothing() {
    let mut queue = refusing(1);
    let mut admission = Admission::default();
    queue.admit(one_batch(&records(&[("a", 1), ("a", 2)]), false), &mut admission);
    assert_eq!((admission.entered_before, admission.refused), (vec![], vec![]));
}

#[test]
fn checkpoint_has_only_durable_numbers() {
    let mut queue = numbered();
    publish(&mut queue, &[("a", 1)]);
    publish(&mut queue, &[("a", 2), ("b", 5)]);
    publish(&mut queue, &[("a", 3)]);
    let told = |queue: &TestQueue, durable| {
        let mut notes = queue.notes(durable, 0);
        notes.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        notes
    };
    let note = |name: &[u8], id| Note::entered(name, id, &[]);
    assert_eq!(told(&queue, 0), []);
    assert_eq!(told(&queue, 1), [note(b"a", 1)]);
    assert_eq!(told(&queue, 2), [note(b"a", 1)], "half a batch");
    assert_eq!(told(&queue, 3), [note(b"a", 2), note(b"b", 5)]);
    assert_eq!(told(&queue, 4), [note(b"a", 3), note(b"b", 5)]);
    queue.admitted(4, 3);
    assert_eq!(queue.notes(0, 0).len(), 2, "durable state is not undone");
    queue.admit(one_batch(&records(&[("c", 1)]), true), &mut Admission::default());
    assert_eq!(queue.notes(Lsn::MAX - 1, 0).len(), 2, "where it ends is not known yet");
}

#[test]
fn a_number_enters_once() {
    let mut queue = numbered();
    assert_eq!(publish(&mut queue, &[("a", 0), ("a", 1), ("a", 1), ("b", 1)]).0, [0, 1, 1]);
    assert_eq!(publish(&mut queue, &[("a", 0), ("a", 5), ("a", 3), ("b", 1)]).0, [5], "gaps are allowed");
    queue.purge(&mut Vec::new());
    assert_eq!(publish(&mut queue, &[("a", 5), ("a", 6)]).0, [6], "whatever becomes of the messages");
    let chunk = chunk(0, 3);
    let mut admission = Admission::default();
    queue.admit(one_batch(&chunk, true), &mut admission);
    assert_eq!(admission, Admission::default(), "messages without a number are new");
}

#[test]
fn plain_queue_ignores_publisher_numbers() {
    let mut queue = TestQueue::default();
    assert_eq!(publish(&mut queue, &[("a", 0), ("a", 0)]), (vec![0, 0], vec![]));
    assert_eq!(queue.descriptor_bytes() - queue.first.chunks.descriptor_bytes(), 0);
}

#[test]
fn publisher_is_logged_once_per_batch() {
    let mut queue = numbered();
    let (_, notes) = publish(&mut queue, &[("a", 4), ("b", 1), ("a", 7)]);
    assert_eq!(notes, [Note::entered(b"a", 7, &[]), Note::entered(b"b", 1, &[])]);
    let (_, notes) = publish(&mut queue, &[("a", 7), ("a", 8), ("a", 9)]);
    assert_eq!(notes, [Note::entered(b"a", 9, &[])]);
    assert_eq!(publish(&mut queue, &[("a", 9), ("b", 0)]), (vec![], vec![]));
}

#[test]
fn longest_idle_publisher_is_forgotten_with_the_batch_that_displaces_it() {
    let mut queue = numbered();
    for stamp in 1..=PUBLISHERS_MAX as u64 {
        let name = stamp.to_string().into_bytes();
        for note in [Note::entered(&name, 9, &[]), Note::activity(&name, stamp)] {
            queue.remember_producer(&note.key, &note.value);
        }
    }
    let mut admission = Admission::default();
    queue.admit(one_batch(&records(&[("1", 10), ("another", 1)]), true), &mut admission);
    queue.admitted(5, 0);
    assert!(admission.refused.is_empty() && admission.notes.ends_with(&Note::forgetting(b"2")));
    let is_in_checkpoint = |durable| queue.notes(durable, 0).contains(&Note::entered(b"2", 9, &[]));
    assert_eq!([4, 5].map(is_in_checkpoint), [true, false]);
    assert_eq!(queue.removed_counts().publishers, 1);
    assert!(queue.descriptor_bytes() < 250 * PUBLISHERS_MAX, "{} bytes", queue.descriptor_bytes());
}

#[test]
fn expiring_name_is_forgotten_with_the_first_batch_after_its_time() {
    let (mut queue, names) = (numbered(), [expiring_name(10, 1), expiring_name(20, 1)]);
    let all = [(&*names[0], 1), (&*names[1], 2), ("lasting", 3)];
    assert_eq!(publish(&mut queue, &all).0, [1, 2, 3]);
    for (now_ms, forgotten) in [(9_999, None), (10_000, Some(&names[0])), (19_999, None)] {
        let (chunk, mut admission) = (records(&[("lasting", 3)]), Admission::default());
        queue.admit(Batch { now_ms, ..one_batch(&chunk, true) }, &mut admission);
        let expected = forgotten.into_iter().flat_map(|name| Note::forgetting(name.as_bytes()));
        assert_eq!(admission.notes, Vec::from_iter(expected), "at {now_ms}");
    }
    assert_eq!(publish(&mut queue, &all).0, [1]);
}

#[test]
fn other_notes_are_not_known() {
    let mut queue = numbered();
    for (key, value) in [(&b"\x02a"[..], &[0; 16][..]), (b"\x03a", &[0; 9]), (b"\x04a", &[0; 9]), (b"", &[])]
    {
        assert_eq!(queue.remember_producer(key, value), RestoredNote::Unknown);
    }
}

/// Older brokers logged a number in a separate record, before the batch.
#[test]
fn older_notes_count_if_their_batch_is_there() {
    let start = |notes: &[Note], next_seq| {
        let mut disk = Disk { next_seq, ..Disk::default() };
        disk.keep(notes.to_vec());
        (disk.start(), disk.notes)
    };
    let notes = [Note::producer(b"a", 9, 3, Some(7)), Note::producer(b"b", 1, 3, None)];
    let (mut queue, told) = start(&notes, 4);
    assert_eq!(told.len(), 2);
    assert_eq!(publish(&mut queue, &[("a", 8), ("a", 9), ("b", 1)]).0, [] as [i64; 0]);
    let (mut queue, told) = start(&notes, 3);
    assert_eq!(told.len(), 1, "a publisher without earlier messages is unknown");
    assert_eq!(publish(&mut queue, &[("a", 7), ("a", 9), ("b", 1)]).0, [9, 1]);
    // A newer one goes before.
    let (mut queue, _) = start(&[notes[0].clone(), Note::entered(b"a", 20, &[])], 4);
    assert_eq!(publish(&mut queue, &[("a", 20), ("a", 21)]).0, [21]);
}

/// The durable state: the last note of each publisher, and the end of the messages.
#[derive(Default)]
struct Disk {
    notes: BTreeMap<Vec<u8>, Vec<u8>>,
    next_seq: Seq,
}

impl Disk {
    fn keep(&mut self, notes: Vec<Note>) {
        for Note { key, value } in notes {
            match value.is_empty() {
                true => drop(self.notes.remove(&key)),
                false => drop(self.notes.insert(key, value)),
            }
        }
    }

    fn start(&mut self) -> TestQueue {
        let found = Recovered { chunks: Vec::new(), next_seq: self.next_seq, redelivered_below: 0 };
        let mut queue = TestQueue::recover(found);
        for (key, value) in self.notes.clone() {
            match queue.remember_producer(&key, &value) {
                RestoredNote::NotThere(truth) => self.keep(vec![truth]),
                recalled => assert_eq!(recalled, RestoredNote::AsItSays),
            }
        }
        queue.was_restarted();
        queue.set_settings(settings());
        queue
    }
}

proptest! {
    #![proptest_config(crate::test_cases())]

    /// With any republishing and crashes at any log position, each durable number is in the queue once, and no lost
    /// number is treated as a duplicate.
    #[test]
    fn crashes_lose_and_repeat_nothing(
        batches in prop::collection::vec(
            (prop::collection::vec((0usize..3, 0i64..40), 1..6), 0u8..8),
            1..60,
        )
    ) {
        const NAMES: [&str; 3] = ["a", "b", "c"];
        let (mut queue, mut disk) = (numbered(), Disk::default());
        let mut highest: BTreeMap<&str, i64> = BTreeMap::new();
        for (batch, event) in batches {
            let messages: Vec<(&str, i64)> = batch.iter().map(|&(name, id)| (NAMES[name], id)).collect();
            let before = highest.clone();
            let mut expected = Vec::new();
            for &(name, id) in &messages {
                if highest.get(name).is_none_or(|highest| id > *highest) {
                    highest.insert(name, id);
                    expected.push(id);
                }
            }
            let (new, notes) = publish(&mut queue, &messages);
            prop_assert_eq!(new, expected);
            match event {
                // A crash before anything of the batch is on disk.
                0 | 1 => {
                    highest = before;
                    queue = disk.start();
                }
                2 => {
                    disk.keep(notes);
                    disk.next_seq = queue.first.next_seq();
                    queue = disk.start();
                }
                // A checkpoint after the batch is on disk.
                3 => {
                    disk.notes.clear();
                    disk.keep(queue.notes(queue.first.next_seq(), 0));
                    disk.next_seq = queue.first.next_seq();
                }
                // A checkpoint, and a crash before it is.
                4 => {
                    disk.notes.clear();
                    disk.keep(queue.notes(disk.next_seq, 0));
                    highest = before;
                    queue = disk.start();
                }
                _ => {
                    disk.keep(notes);
                    disk.next_seq = queue.first.next_seq();
                }
            }
        }
    }

    /// In a refusing queue no message enters twice, and a refused message is never treated as a duplicate, despite
    /// later publishes and crashes.
    #[test]
    fn refused_messages_can_always_be_resent(
        batches in prop::collection::vec(
            (prop::collection::vec((0usize..3, 0i64..30), 1..6), 0u8..8, any::<bool>()),
            1..60,
        )
    ) {
        const NAMES: [&str; 3] = ["a", "b", "c"];
        let refuse = |mut queue: TestQueue| {
            queue.set_settings(QueueSettings {
                max_length: Some(4),
                overflow: Overflow::RejectPublish,
                ..settings()
            });
            queue
        };
        let (mut queue, mut disk) = (refuse(numbered()), Disk::default());
        let mut entered: BTreeSet<(&str, i64)> = BTreeSet::new();
        let mut refused: BTreeSet<(&str, i64)> = BTreeSet::new();
        for (batch, event, empties) in batches {
            let messages: Vec<(&str, i64)> = batch.iter().map(|&(name, id)| (NAMES[name], id)).collect();
            let before = entered.clone();
            let mut admission = Admission::default();
            queue.admit(one_batch(&records(&messages), true), &mut admission);
            let mut part = Vec::new();
            for (position, &message) in (0..).zip(&messages) {
                if admission.entered_before.contains(&position) {
                    prop_assert!(entered.contains(&message) || !refused.contains(&message), "{message:?} is lost");
                } else if admission.refused.contains(&position) {
                    prop_assert!(!entered.contains(&message));
                    refused.insert(message);
                } else {
                    prop_assert!(entered.insert(message), "{message:?} is there twice");
                    part.push(message);
                }
            }
            let part = records(&part);
            if part.count() > 0 {
                queue.push_copied(0, part.bytes(), part.count(), Persistence::Persistent, 0, &mut Vec::new());
            }
            queue.admitted(queue.first.next_seq(), 0);
            if empties {
                queue.purge(&mut Vec::new());
            }
            match event {
                0 => {
                    entered = before;
                    queue = refuse(disk.start());
                }
                1 => {
                    disk.notes.clear();
                    disk.keep(queue.notes(disk.next_seq, 0));
                    entered = before;
                    queue = refuse(disk.start());
                }
                2 => {
                    disk.keep(admission.notes);
                    disk.next_seq = queue.first.next_seq();
                    queue = refuse(disk.start());
                }
                3 => {
                    disk.notes.clear();
                    disk.keep(queue.notes(queue.first.next_seq(), 0));
                    disk.next_seq = queue.first.next_seq();
                }
                _ => {
                    disk.keep(admission.notes);
                    disk.next_seq = queue.first.next_seq();
                }
            }
        }
    }
}
