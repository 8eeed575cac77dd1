//! Replicated queues, whose changes are committed at any later time.

use std::borrow::Cow;
use std::collections::BTreeMap;

use posthouse_model::ids::{backlog_of, first_of_backlog};
use posthouse_model::name::Name;
use posthouse_model::queue_record::attempts::{AttemptRange, Attempts};
use posthouse_model::queue_record::{Payload, QueueRecord};
use posthouse_model::queue_settings::Overflow;

use crate::durable::DurableQueue;
use crate::machine::Machine;
use crate::queue::tests::*;
use crate::removal::moves::stalled::Line;
use crate::removal::removed::{Reason, RemovedCounts};

#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Publish {
        backlog: u8,
        count: u32,
    },
    Take {
        count: u32,
        settle: bool,
    },
    /// One that was taken.
    Settle(usize),
    Reject(usize),
    Requeue(usize),
    Purge,
    /// Dead letters arrive in another queue.
    Move,
    /// So many of the oldest records are committed.
    Commit(usize),
}

pub(super) fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (0u8..3, 1u32..6).prop_map(|(backlog, count)| Step::Publish { backlog, count }),
        5 => (1u32..6, prop::bool::weighted(0.2)).prop_map(|(count, settle)| Step::Take { count, settle }),
        4 => (0usize..9).prop_map(Step::Settle),
        2 => (0usize..9).prop_map(Step::Reject),
        3 => (0usize..9).prop_map(Step::Requeue),
        1 => Just(Step::Purge),
        2 => Just(Step::Move),
        6 => (1usize..6).prop_map(Step::Commit),
    ]
}

pub(super) fn settings() -> impl Strategy<Value = QueueSettings> {
    let dead_letter_exchange = Name::new("dlx").ok();
    let plain = QueueSettings { max_priority: 2, ..QueueSettings::default() };
    let limited = QueueSettings { max_length: Some(6), ..plain.clone() };
    prop::sample::select(vec![
        QueueSettings { delivery_limit: Some(1), ..plain },
        QueueSettings { dead_letter_exchange: dead_letter_exchange.clone(), ..limited.clone() },
        QueueSettings { overflow: Overflow::RejectPublishDlx, dead_letter_exchange, ..limited.clone() },
        limited,
    ])
}

#[derive(Clone, Debug)]
pub(super) enum Record {
    Enqueued(Seq, Arc<Chunk>),
    Removed(Vec<(Seq, Seq)>),
    Attempts(Vec<AttemptRange>),
}

impl Record {
    pub(super) fn get(&self) -> QueueRecord<'_> {
        match self {
            Self::Enqueued(first, chunk) => {
                let (first, count) = (*first, chunk.count());
                let messages = match count % 2 {
                    0 => Payload::Shared(chunk.clone()),
                    _ => Payload::Copy(chunk.bytes()),
                };
                QueueRecord::Enqueued { first, count, messages }
            }
            Self::Removed(ranges) => QueueRecord::Removed(Cow::Borrowed(ranges)),
            Self::Attempts(ranges) => QueueRecord::Attempts(Cow::Borrowed(ranges)),
        }
    }
}

/// A backlog's next number, and its messages with their attempts.
pub(super) type State = BTreeMap<u8, (Seq, Vec<(Seq, Attempts)>)>;

/// A queue and the records of its changes.
#[derive(Default)]
pub(super) struct Driven {
    pub(super) queue: TestQueue,
    pub(super) records: Vec<Record>,
    pub(super) committed: usize,
    /// The state that the committed records produce, by backlog.
    pub(super) durable: BTreeMap<u8, DurableQueue<u32>>,
    pub(super) taken: Vec<Seq>,
}

impl Driven {
    pub(super) fn new(settings: QueueSettings, is_replicated: bool) -> Self {
        let mut driven = Self::default();
        driven.queue.set_settings(settings);
        if is_replicated {
            driven.queue.replicate();
        }
        driven
    }

    /// Returns the messages that were taken.
    pub(super) fn act(&mut self, step: Step) -> Vec<(Seq, bool)> {
        let mut got = Vec::new();
        match step {
            Step::Publish { backlog, count } => self.publish(backlog, count),
            Step::Take { count, settle } => {
                let (mut runs, limits) = (Vec::new(), Limits { messages: count, bytes: usize::MAX });
                let (_, settled) = self.queue.take_any(limits, settle, &mut runs);
                got = taken(&runs);
                if !settle {
                    self.taken.extend(got.iter().map(|(seq, _)| seq));
                } else if settled.persistent {
                    let ranges = runs.iter().map(|run| (run.first_seq, run.last_seq()));
                    self.records.push(Record::Removed(ranges.collect()));
                }
            }
            Step::Settle(at) | Step::Reject(at) | Step::Requeue(at) if at < self.taken.len() => {
                let seq = self.taken.remove(at);
                self.end(seq, step);
            }
            Step::Settle(_) | Step::Reject(_) | Step::Requeue(_) => {}
            Step::Purge => {
                let mut ranges = Vec::new();
                if self.queue.purge(&mut ranges).persistent {
                    self.records.push(Record::Removed(ranges));
                }
            }
            Step::Move => {
                for parcel in self.queue.take_dead_letters(Line::New, usize::MAX, |_| 100) {
                    self.queue.moved(parcel.run.first, parcel.run.last, 0);
                    self.records.push(Record::Removed(vec![(parcel.run.first, parcel.run.last)]));
                }
                self.queue.finish_moves(0);
            }
            Step::Commit(count) => self.commit(count),
        }
        self.note_removed();
        got
    }

    fn publish(&mut self, backlog: u8, count: u32) {
        let (mut refused, mut wakes) = (Vec::new(), Vec::new());
        self.queue.refuse(chunk(0, count).bytes(), count, &mut refused);
        let first = match self.queue.is_replicated() {
            true => self.queue.promise(backlog, chunk(0, count).bytes(), count),
            false => {
                let first = self.queue.backlog(backlog).map_or(first_of_backlog(backlog), Backlog::next_seq);
                // As `apply` gets them.
                let record = Record::Enqueued(first, Arc::new(chunk(first, count)));
                let QueueRecord::Enqueued { messages, .. } = record.get() else { unreachable!() };
                let persistence = Persistence::Persistent;
                match messages {
                    Payload::Shared(chunk) => {
                        self.queue.push_shared(backlog, chunk, persistence, 0, &mut wakes)
                    }
                    Payload::Copy(records) => {
                        self.queue.push_copied(backlog, records, count, persistence, 0, &mut wakes)
                    }
                }
            }
        };
        if !refused.is_empty() {
            self.queue.remove_excess(first, count);
        }
        self.records.push(Record::Enqueued(first, Arc::new(chunk(first, count))));
    }

    fn end(&mut self, seq: Seq, how: Step) {
        match how {
            Step::Settle(_) => {
                assert_eq!(self.queue.settle(seq, seq).count, 1);
                self.records.push(Record::Removed(vec![(seq, seq)]));
            }
            Step::Reject(_) => self.queue.reject(seq, seq, Reason::Rejected),
            _ => {
                let mut attempts = Vec::new();
                self.queue.requeue_failed(seq, seq, &mut Vec::new());
                self.queue.note_attempts(seq, seq, &mut attempts);
                if !attempts.is_empty() {
                    self.records.push(Record::Attempts(attempts));
                }
            }
        }
    }

    pub(super) fn note_removed(&mut self) {
        if self.queue.has_removed() {
            self.records.push(Record::Removed(self.queue.take_removed().ranges));
        }
    }

    fn commit(&mut self, count: usize) {
        for _ in 0..count.min(self.records.len() - self.committed) {
            let record = self.records[self.committed].clone();
            self.committed += 1;
            if self.queue.is_replicated() {
                self.queue.apply(record.get(), 0, &mut Vec::new());
                self.note_removed();
            }
            let durable = &mut self.durable;
            let mut apply = |seq, record| durable.entry(backlog_of(seq)).or_default().apply(record);
            match &record {
                Record::Enqueued(first, _) => apply(*first, record.get()),
                Record::Removed(ranges) => ranges.iter().for_each(|range| {
                    apply(range.0, QueueRecord::Removed(Cow::Borrowed(std::slice::from_ref(range))));
                }),
                Record::Attempts(ranges) => apply(ranges[0].first, record.get()),
            }
        }
    }

    pub(super) fn commit_all(&mut self) {
        while self.committed < self.records.len() {
            self.commit(1);
        }
    }

    fn state(&mut self) -> State {
        state_of(&mut self.queue)
    }

    /// Returns the state that the committed records produce.
    pub(super) fn durable_state(&mut self) -> State {
        let states = self.durable.iter_mut().map(|(backlog, durable)| {
            durable.close();
            let mut messages = Vec::new();
            for chunk in durable.chunks() {
                let is_there =
                    |delta: &u32| chunk.settled.as_ref().is_none_or(|settled| !settled.get(*delta));
                let seqs = (0..chunk.span).filter(is_there).map(|delta| chunk.first_seq + Seq::from(delta));
                messages.extend(seqs.map(|seq| (seq, attempts_of(durable.attempts(), seq))));
            }
            (*backlog, (durable.next_seq(), messages))
        });
        states.collect()
    }

    fn counts(&self) -> (u64, u64, u64, RemovedCounts) {
        let queue = &self.queue;
        (queue.ready(), queue.unacked(), queue.moving(), queue.removed_counts())
    }
}

/// Returns the queue's checkpoint state, including the messages in memory.
pub(super) fn state_of(queue: &mut TestQueue) -> State {
    let mut state = State::new();
    queue.in_each_backlog(|backlog, _| backlog.close_tail());
    for backlog in queue.backlogs() {
        let (mut messages, (attempts, _)) = (Vec::new(), queue.retries_of(backlog));
        for held in backlog.held() {
            let settled = backlog.permanently_settled(held);
            let is_there = |delta: &u32| settled.as_ref().is_none_or(|settled| !settled.get(*delta));
            let seqs = (0..held.span).filter(is_there).map(|delta| held.first_seq + Seq::from(delta));
            messages.extend(seqs.map(|seq| (seq, attempts_of(attempts.iter().copied(), seq))));
        }
        let first = messages.first().map_or(backlog.next_seq(), |(seq, _)| *seq);
        assert_eq!(backlog.floor(), first);
        if backlog.next_seq() > first_of_backlog(backlog.number()) {
            state.insert(backlog.number(), (backlog.next_seq(), messages));
        }
    }
    state
}

fn attempts_of(mut all: impl Iterator<Item = AttemptRange>, seq: Seq) -> Attempts {
    all.find(|range| (range.first..=range.last).contains(&seq))
        .map(|range| range.attempts)
        .unwrap_or_default()
}

pub(super) fn without_attempts(state: State) -> BTreeMap<u8, (Seq, Vec<Seq>)> {
    let seqs = |messages: Vec<(Seq, Attempts)>| messages.into_iter().map(|(seq, _)| seq).collect();
    state.into_iter().map(|(backlog, (next_seq, messages))| (backlog, (next_seq, seqs(messages)))).collect()
}

proptest! {
    #![proptest_config(crate::test_cases())]

    #[test]
    fn queue_has_what_its_committed_records_leave(
        settings in settings(),
        steps in prop::collection::vec(step(), 1..80),
    ) {
        let mut driven = Driven::new(settings, true);
        for step in steps {
            driven.act(step);
            // Attempts may be ahead.
            let (found, expected) = (driven.state(), driven.durable_state());
            prop_assert_eq!(without_attempts(found), without_attempts(expected), "after {:?}", step);
        }
        driven.commit_all();
        prop_assert_eq!(driven.state(), driven.durable_state());
        prop_assert_eq!((driven.queue.entering(), driven.queue.reserved), (0, Amount::default()));
    }

    #[test]
    fn queue_does_the_same_as_one_that_is_not_replicated(
        settings in settings(),
        steps in prop::collection::vec(step(), 1..80),
    ) {
        let (mut replicated, mut plain) = (Driven::new(settings.clone(), true), Driven::new(settings, false));
        for step in steps {
            let (found, expected) = (replicated.act(step), plain.act(step));
            replicated.commit_all();
            plain.commit_all();
            prop_assert_eq!(found, expected, "taken by {:?}", step);
            prop_assert_eq!(replicated.counts(), plain.counts(), "after {:?}", step);
            let (ours, theirs) = (&replicated.records, &plain.records);
            let is_same = ours.iter().map(Record::get).eq(theirs.iter().map(Record::get));
            prop_assert!(is_same, "{:?} and {:?} after {:?}", ours, theirs, step);
        }
        prop_assert_eq!(replicated.state(), plain.state());
    }
}

fn replicated(settings: QueueSettings) -> Driven {
    Driven::new(settings, true)
}

#[test]
fn messages_are_delivered_when_they_are_committed() {
    let mut driven = replicated(QueueSettings::default());
    consumer(&mut driven.queue);
    driven.publish(0, 3);
    driven.publish(0, 2);
    assert_eq!((driven.queue.ready(), driven.queue.entering(), take(&mut driven.queue, 9)), (0, 5, vec![]));
    let mut wakes = Vec::new();
    driven.queue.apply(driven.records[0].get(), 0, &mut wakes);
    assert_eq!((wakes, driven.queue.entering()), (vec![7], 2));
    assert_eq!(take(&mut driven.queue, 9), [(0, false), (1, false), (2, false)]);
}

#[test]
fn failures_from_another_queue_count_when_the_messages_enter() {
    let mut driven = replicated(QueueSettings { delivery_limit: Some(9), ..QueueSettings::default() });
    driven.publish(0, 1);
    driven.publish(0, 2);
    driven.queue.inherit_failures(1, 2, 4);
    driven.commit(1);
    assert_eq!(driven.queue.first.attempts().count(), 0, "their numbers may still go to other messages");
    driven.commit(1);
    let inherited = AttemptRange { first: 1, last: 2, attempts: Attempts { failed: 4, acquired: 0 } };
    assert_eq!(driven.queue.first.attempts().collect::<Vec<_>>(), [inherited]);
}

#[test]
fn purge_covers_messages_that_are_not_committed() {
    let mut driven = replicated(QueueSettings::default());
    driven.publish(0, 3);
    driven.commit_all();
    driven.publish(0, 2);
    let mut ranges = Vec::new();
    assert_eq!(driven.queue.purge(&mut ranges).count, 5);
    driven.records.push(Record::Removed(ranges));
    driven.commit(1);
    assert_eq!((driven.queue.ready(), driven.queue.moving()), (0, 0));
    driven.commit_all();
    assert_eq!((driven.queue.first.floor(), driven.queue.memory_bytes()), (5, 0));
}

#[test]
fn capacity_is_kept_for_messages_that_are_not_committed() {
    let overflow = Overflow::RejectPublish;
    let mut driven = replicated(QueueSettings { max_length: Some(4), overflow, ..QueueSettings::default() });
    driven.publish(0, 3);
    let refused = |driven: &Driven| {
        let mut refused = Vec::new();
        driven.queue.refuse(chunk(0, 3).bytes(), 3, &mut refused);
        refused
    };
    assert_eq!(refused(&driven), [1, 2]);
    driven.commit_all();
    assert_eq!(refused(&driven), [1, 2]);
    driven.act(Step::Take { count: 2, settle: true });
    assert!(refused(&driven).is_empty(), "removed messages take none, committed or not");
}

#[test]
fn messages_that_the_length_limit_will_drop_do_not_count_as_ready() {
    let mut driven = replicated(QueueSettings { max_length: Some(4), ..QueueSettings::default() });
    driven.publish(0, 3);
    driven.commit_all();
    driven.publish(0, 3);
    assert_eq!(driven.queue.ready_or_entering(), 4);
    driven.commit_all();
    assert_eq!((driven.queue.ready(), driven.queue.ready_or_entering()), (4, 4));
}

#[test]
fn machine_counts_messages_as_ready_before_they_are_committed() {
    let (mut machine, mut wakes) = (Machine::<u32, u32>::default(), Vec::new());
    machine.queue().unwrap().replicate();
    let messages = Arc::new(chunk(0, 2));
    assert_eq!(machine.push_shared(0, messages.clone(), Persistence::Persistent, 0, &mut wakes), 0);
    assert_eq!(machine.push_copied(0, messages.bytes(), 2, Persistence::Persistent, 0, &mut wakes), 2);
    assert_eq!((machine.ready(), machine.queue().unwrap().ready()), (4, 0));
    machine.apply(Record::Enqueued(0, messages).get(), 0, &mut wakes);
    assert_eq!((machine.ready(), machine.queue().unwrap().ready()), (4, 2));
}
