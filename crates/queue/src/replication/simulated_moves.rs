//! Moves a queue that is in use, as the leaders of two groups do, and compares its successor with it at the switch.

use std::collections::VecDeque;
use std::sync::Arc;

use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_model::ids::{QueueId, Seq, backlog_of, first_of_backlog};
use posthouse_model::message::chunk::{Chunk, ChunkBuilder};
use posthouse_model::message::props::Properties;
use posthouse_model::message::record::FLAG_PERSISTENT;
use posthouse_model::queue_kind::QueueKind;
use posthouse_model::queue_record::attempts::Return;
use posthouse_model::queue_record::{Payload, QueueRecord};
use posthouse_model::queue_settings::QueueSettings;
use posthouse_model::queue_settings::delayed_retry::{DelayedRetry, RetryType};
use proptest::prelude::*;

use crate::admission::{Admission, Batch};
use crate::chunks::Persistence;
use crate::delivery::retries::Requeue;
use crate::delivery::run::Limits;
use crate::durable::{DurableQueue, Segments, restore_following};
use crate::machine::Machine;
use crate::notes::Note;

type Replica = Machine<u32, u32>;
type Entry = Vec<QueueRecord<'static>>;

/// The chunks of a checkpoint, and how many were read.
#[derive(Default)]
struct Disk {
    chunks: Vec<Arc<Chunk>>,
    reads: usize,
}

impl Segments<u32> for Disk {
    fn bytes(&self, at: u32) -> u32 {
        self.chunks[at as usize].bytes().len() as u32
    }

    fn read(&mut self, _: Seq, at: u32) -> Option<Arc<Chunk>> {
        self.reads += 1;
        Some(self.chunks[at as usize].clone())
    }
}

#[derive(Clone, Debug)]
enum Step {
    /// Messages with these values, to a backlog.
    Publish(u8, Vec<u8>),
    Take(u32),
    /// So many of those that were taken, from a position on.
    Acknowledge(usize, usize),
    Requeue(usize),
    Purge,
    Wait(u64),
    Commit(usize),
    /// The source loses what it has not committed.
    Elect,
    /// So many pieces are copied.
    Copy(usize),
    /// The successor starts from a checkpoint.
    Restart,
    /// The move is cancelled, and another begins.
    Cancel,
}

fn step() -> impl Strategy<Value = Step> {
    let values = |most: u8| prop::collection::vec(0..most, 1..usize::from(most));
    prop_oneof![
        12 => (0..3_u8, prop_oneof![5 => values(9), 1 => values(200)]).prop_map(|(to, all)| Step::Publish(to, all)),
        8 => prop_oneof![1..9_u32, Just(150)].prop_map(Step::Take),
        8 => (0..5_usize, prop_oneof![1..4_usize, 60..70_usize]).prop_map(|(at, count)| Step::Acknowledge(at, count)),
        6 => (0..5_usize).prop_map(Step::Requeue),
        1 => Just(Step::Purge),
        4 => (1..900_u64).prop_map(Step::Wait),
        12 => (1..6_usize).prop_map(Step::Commit),
        1 => Just(Step::Elect),
        10 => (1..6_usize).prop_map(Step::Copy),
        2 => Just(Step::Restart),
        1 => Just(Step::Cancel),
    ]
}

fn settings() -> impl Strategy<Value = QueueSettings> {
    any::<[bool; 5]>().prop_map(|[unique, has_window, expires, is_limited, delays]| QueueSettings {
        unique,
        cache_ttl_ms: has_window.then_some(2000),
        message_ttl_ms: expires.then_some(1500),
        max_length: is_limited.then_some(100),
        delayed_retry: DelayedRetry {
            kind: delays.then_some(RetryType::All),
            min_ms: delays.then_some(700),
            max_ms: None,
        },
        max_priority: 2,
        delivery_limit: Some(3),
        publisher_deduplication: true,
        ..QueueSettings::default()
    })
}

#[derive(Default)]
struct Simulation {
    settings: QueueSettings,
    now_ms: u64,
    published: i64,
    source: Replica,
    proposed: VecDeque<Entry>,
    taken: Vec<Seq>,
    successor: Replica,
    next_stamp: u64,
    disk: Disk,
}

fn apply(replica: &mut Replica, records: impl IntoIterator<Item = QueueRecord<'static>>) {
    records.into_iter().for_each(|record| replica.apply(record, 0, &mut Vec::new()));
}

impl Simulation {
    fn new(settings: QueueSettings) -> Self {
        let mut new = Self { settings, now_ms: 1, ..Self::default() };
        new.source.set_settings(new.settings.clone());
        new.source.replicate();
        new.start_successor(Vec::new());
        new
    }

    fn act(&mut self, step: Step) {
        let (queue, now_ms) = (self.source.queue().unwrap(), self.now_ms);
        let mut removed = Vec::new();
        match step {
            Step::Publish(backlog, values) => self.publish(backlog, &values),
            Step::Take(messages) => {
                let mut runs = Vec::new();
                queue.take_any(Limits { messages, bytes: usize::MAX }, false, &mut runs);
                self.taken.extend(runs.iter().flat_map(|run| run.first_seq..=run.last_seq()));
            }
            Step::Acknowledge(at, _) | Step::Requeue(at) if at >= self.taken.len() => {}
            Step::Acknowledge(at, count) => {
                for seq in self.taken.drain(at..self.taken.len().min(at + count)) {
                    queue.settle(seq, seq);
                    removed.push((seq, seq));
                }
            }
            Step::Requeue(at) => {
                let (seq, mut attempts, mut delays) = (self.taken.remove(at), Vec::new(), Vec::new());
                queue.requeue(seq, seq, Requeue { why: Return::Failed, now_ms }, &mut Vec::new());
                queue.note_attempts(seq, seq, &mut attempts);
                queue.note_delays(seq, seq, &mut delays);
                self.proposed.push_back(vec![
                    QueueRecord::Attempts(attempts.into()),
                    QueueRecord::Delays(delays.into()),
                ]);
            }
            Step::Purge => _ = queue.purge(&mut removed),
            Step::Wait(ms) => {
                self.now_ms += ms;
                while queue.expire(self.now_ms) {}
            }
            Step::Commit(count) => {
                apply(&mut self.source, self.proposed.drain(..count.min(self.proposed.len())).flatten())
            }
            Step::Elect => {
                queue.follow(now_ms);
                queue.lead(&mut self.disk, now_ms);
                queue.end_opening();
                (self.proposed, self.taken, self.next_stamp) = Default::default();
            }
            Step::Copy(pieces) => self.copy(pieces),
            Step::Restart => self.restart(),
            Step::Cancel => self.start_successor(Vec::new()),
        }
        removed.extend(self.source.take_removed().ranges);
        self.proposed.extend((!removed.is_empty()).then(|| vec![QueueRecord::Removed(removed.into())]));
    }

    fn publish(&mut self, backlog: u8, values: &[u8]) {
        let (mut admitted, mut entry, now_ms) = (ChunkBuilder::default(), Entry::new(), self.now_ms);
        let queue = self.source.queue().unwrap();
        for &value in values {
            self.published += 1;
            let headers = [
                ("x-deduplication-header", FieldValue::I64(value.into())),
                ("x-stream-publisher-reference", FieldValue::LongStr(vec![b'a' + backlog])),
                ("x-stream-publishing-id", FieldValue::I64(self.published)),
            ];
            let headers = Some(FieldTable(headers.map(|(name, value)| (name.to_owned(), value)).into()));
            let (mut header, mut one, mut admission) =
                (Vec::new(), ChunkBuilder::default(), Admission::default());
            Properties { headers, ..Properties::default() }.encode(8, &mut header);
            one.push(FLAG_PERSISTENT, now_ms, b"\0\x01q", &header, &self.published.to_le_bytes());
            let records = one.bytes();
            let batch = Batch { records, logged: true, may_refuse: false, is_numbered: true, now_ms };
            queue.admit(batch, &mut admission);
            if admission.entered_before.is_empty() {
                admitted.append_records(records);
                entry.extend(admission.notes.into_iter().map(super::moving::noting));
            }
        }
        let (count, chunk) = (admitted.count(), Arc::new(admitted.finish()));
        if count > 0 {
            let first =
                self.source.push_shared(backlog, chunk.clone(), Persistence::Persistent, 0, &mut Vec::new());
            entry.push(QueueRecord::Enqueued { first, count, messages: Payload::Shared(chunk) });
            self.proposed.push_back(entry);
        }
    }

    fn copy(&mut self, mut pieces: usize) {
        for end in self.source.next_seqs() {
            let known = self.successor.next_seqs().into_iter().find(|it| backlog_of(*it) == backlog_of(end));
            let mut next = known.unwrap_or(first_of_backlog(backlog_of(end)));
            while next < end && pieces > 0 {
                pieces -= 1;
                next = self.source.next_piece(next).map_or(end, |piece| {
                    apply(&mut self.successor, piece.records(piece.page_state.chunk().unwrap()));
                    piece.numbers.end
                });
            }
            apply(&mut self.successor, self.source.records_up_to(next));
        }
        let values = self.source.next_values(&mut self.next_stamp, pieces.saturating_mul(100), self.now_ms);
        apply(&mut self.successor, values);
        for (first_seq, _) in self.successor.queue().unwrap().learn_ahead() {
            let chunk = self.disk.chunk_of(&mut self.successor, first_seq);
            self.successor.queue().unwrap().learn_values(first_seq, &chunk);
        }
    }

    fn restart(&mut self) {
        let states = self.successor.copy(QueueId(1), self.now_ms).finish().into_iter().map(|state| {
            let mut at = self.disk.chunks.len() as u32..;
            for block in &state.blocks {
                self.disk.chunks.push(self.disk.chunk_of(&mut self.successor, block.first_seq));
            }
            DurableQueue::from_checkpoint(state.with_places(|_| at.next()))
        });
        let states = states.collect();
        self.start_successor(states);
    }

    fn start_successor(&mut self, states: Vec<DurableQueue<u32>>) {
        self.successor = restore_following(QueueKind::Quorum, self.settings.clone(), states, &mut self.disk);
        self.next_stamp = 0;
    }

    /// Checks that both have the same numbers, messages, attempts, delays and notes.
    #[track_caller]
    fn compare(&mut self) {
        let [source, successor] = [&mut self.source, &mut self.successor].map(|replica| {
            let (mut backlogs, mut notes, mut values) = (Vec::new(), Vec::new(), Vec::new());
            for state in replica.copy(QueueId(1), self.now_ms).finish() {
                let mut messages = Vec::new();
                for block in &state.blocks {
                    let chunk = self.disk.chunk_of(replica, block.first_seq);
                    for record in chunk
                        .records()
                        .filter(|it| block.settled.as_ref().is_none_or(|all| !all.get(it.delta())))
                    {
                        let seq = block.first_seq + Seq::from(record.delta());
                        let attempts = state.attempts.iter().find(|it| (it.first..=it.last).contains(&seq));
                        let delay = state.delays.iter().find(|it| (it.first..=it.last).contains(&seq));
                        let retries = (attempts.map(|it| it.attempts), delay.map(|it| it.due_ms));
                        messages.push((
                            seq,
                            record.stamp(),
                            [record.header(), record.body()].concat(),
                            retries,
                        ));
                    }
                }
                let is_used = state.next_seq > first_of_backlog(backlog_of(state.next_seq));
                backlogs.extend(is_used.then_some((state.next_seq, messages)));
                for Note { key, value } in &state.notes {
                    match Note::read_values(key, value) {
                        Some((_, kept)) => values.extend(kept),
                        None => notes.push((key.clone(), value.clone())),
                    }
                }
            }
            notes.sort_unstable();
            (backlogs, notes, values, replica.ready(), replica.delayed())
        });
        assert_eq!(successor, source);
    }
}

impl Disk {
    fn chunk_of(&self, replica: &mut Replica, first_seq: Seq) -> Arc<Chunk> {
        let state = replica.queue().unwrap().page_state(first_seq).unwrap();
        state.chunk().unwrap_or_else(|| &self.chunks[state.location().unwrap() as usize]).clone()
    }
}

proptest! {
    #![proptest_config(crate::test_cases())]

    #[test]
    fn successor_equals_its_source_at_the_switch(
        settings in settings(),
        steps in prop::collection::vec(step(), 1..150),
    ) {
        let mut it = Simulation::new(settings);
        steps.into_iter().for_each(|step| it.act(step));
        it.source.follow(it.now_ms);
        apply(&mut it.source, it.proposed.drain(..).flatten());
        it.copy(usize::MAX);
        apply(&mut it.successor, it.source.last_records());
        it.compare();

        let [source, successor] = [&mut it.source, &mut it.successor].map(|replica| {
            replica.lead(&mut it.disk, it.now_ms);
            let mut duplicates = Vec::from_iter(replica.take_removed().ranges.into_iter().flat_map(|it| it.0..=it.1));
            duplicates.sort_unstable();
            let values = replica.queue().unwrap().common.values.as_ref();
            (duplicates, values.map(|values| values.holders()))
        });
        prop_assert_eq!(successor, source);
        prop_assert_eq!(it.disk.reads, 0, "the pause has no time for reading");
        it.compare();
    }
}
