//! Replicas that lead in turn.

use std::borrow::Cow;
use std::collections::BTreeMap;

use posthouse_model::ids::QueueId;
use posthouse_model::queue_kind::QueueKind;
use posthouse_model::queue_record::attempts::{AttemptRange, Attempts};
use posthouse_model::queue_record::delays::DelayRange;
use posthouse_model::queue_record::{Payload, QueueRecord};
use posthouse_model::queue_settings::Overflow;
use posthouse_model::queue_settings::delayed_retry::{DelayedRetry, RetryType};

use crate::chunks::times::NEVER_MS;
use crate::durable::{DurableQueue, Segments, restore_following};
use crate::machine::Machine;
use crate::notes::Note;
use crate::queue::tests::delivery::delays::model::timed_header;
use crate::queue::tests::replication::proposals::{Driven, Step, settings, state_of, step, without_attempts};
use crate::queue::tests::*;

/// All messages are in memory.
struct NoSegments;

impl Segments<u32> for NoSegments {
    fn bytes(&self, _: u32) -> u32 {
        unreachable!()
    }

    fn read(&mut self, _: Seq, _: u32) -> Option<Arc<Chunk>> {
        unreachable!()
    }
}

/// A leader, and a follower that has its committed records.
struct Replicas {
    leader: Driven,
    follower: TestQueue,
    followed: usize,
}

#[derive(Clone, Copy, Debug)]
enum Turn {
    Act(Step),
    /// The follower leads from now on.
    Change,
    /// The follower gets a copy of what the leader has.
    Copy,
}

fn turn() -> impl Strategy<Value = Turn> {
    prop_oneof![12 => step().prop_map(Turn::Act), 1 => Just(Turn::Change), 1 => Just(Turn::Copy)]
}

impl Replicas {
    fn new(settings: QueueSettings) -> Self {
        let mut follower = TestQueue::default();
        follower.set_settings(settings.clone());
        follower.follow(0);
        Self { leader: Driven::new(settings, true), follower, followed: 0 }
    }

    fn act(&mut self, step: Step) -> Vec<(Seq, bool)> {
        let taken = self.leader.act(step);
        self.catch_up();
        taken
    }

    fn commit_all(&mut self) {
        self.leader.commit_all();
        self.catch_up();
    }

    fn catch_up(&mut self) {
        for record in &self.leader.records[self.followed..self.leader.committed] {
            self.follower.apply(record.get(), 0, &mut Vec::new());
        }
        self.followed = self.leader.committed;
    }

    fn copy(&mut self) {
        let leader = &mut self.leader.queue;
        let (mut chunks, mut states) = (BTreeMap::new(), Vec::new());
        for copy in leader.copy(QueueId(1), 0).finish() {
            for block in &copy.blocks {
                let page_state = leader.page_state(block.first_seq).unwrap();
                chunks.insert(block.first_seq, page_state.chunk().unwrap().clone());
            }
            states.push(DurableQueue::from_checkpoint(copy.with_places(|_| Some(0))));
        }
        self.follower.replace(states);
        for (first_seq, _) in self.follower.plan_page_in(usize::MAX, |_| 1) {
            self.follower.loaded(first_seq, chunks[&first_seq].clone(), &mut Vec::new());
        }
    }

    fn change(&mut self) {
        let deposed = &mut self.leader;
        deposed.records.truncate(deposed.committed);
        deposed.taken.clear();
        deposed.queue.follow(0);
        self.follower.lead(&mut NoSegments, 0);
        self.follower.end_opening();
        std::mem::swap(&mut deposed.queue, &mut self.follower);
        deposed.note_removed();
    }
}

proptest! {
    #![proptest_config(crate::test_cases())]

    #[test]
    fn replicas_have_what_the_committed_records_leave(
        settings in settings(),
        turns in prop::collection::vec(turn(), 1..100),
    ) {
        let mut replicas = Replicas::new(settings);
        for turn in turns {
            match turn {
                Turn::Act(step) => drop(replicas.act(step)),
                Turn::Change => replicas.change(),
                Turn::Copy => replicas.copy(),
            }
            let (found, expected) = (state_of(&mut replicas.follower), replicas.leader.durable_state());
            prop_assert_eq!(without_attempts(found), without_attempts(expected), "after {:?}", turn);
        }
        replicas.commit_all();
        let (ours, theirs) = (state_of(&mut replicas.leader.queue), state_of(&mut replicas.follower));
        let (ours, theirs) = (without_attempts(ours), without_attempts(theirs));
        prop_assert_eq!(&ours, &theirs);
        let durable = std::mem::take(&mut replicas.leader.durable).into_values().collect();
        let (kind, settings) = (QueueKind::Quorum, QueueSettings::default());
        let Machine::Queue(mut restored) = restore_following(kind, settings, durable, &mut NoSegments) else {
            unreachable!("it is no stream")
        };
        prop_assert_eq!(without_attempts(state_of(&mut restored)), theirs);
    }

    #[test]
    fn follower_and_recovery_agree_on_attempts(
        settings in settings(),
        steps in prop::collection::vec(step(), 1..60),
    ) {
        let mut replicas = Replicas::new(settings);
        for step in steps {
            replicas.act(step);
            prop_assert_eq!(state_of(&mut replicas.follower), replicas.leader.durable_state(), "after {:?}", step);
        }
    }
}

#[test]
fn follower_has_attempts_and_delays_only_of_messages_that_are_present() {
    let mut replicas = Replicas::new(QueueSettings { delivery_limit: Some(9), ..QueueSettings::default() });
    replicas.act(Step::Publish { backlog: 0, count: 3 });
    replicas.commit_all();
    let attempts = |first, last| AttemptRange { first, last, attempts: Attempts { failed: 1, acquired: 1 } };
    let delays = |first, last| DelayRange { first, last, due_ms: 50 };
    let queue = &mut replicas.follower;
    for record in [
        // The removal of 0 has overtaken its requeueing.
        QueueRecord::Removed(vec![(0, 0), (2, 1)].into()),
        QueueRecord::Attempts(vec![attempts(0, 2)].into()),
        QueueRecord::Delays(vec![delays(0, 2)].into()),
        QueueRecord::Removed(vec![(2, 2)].into()),
    ] {
        queue.apply(record, 0, &mut Vec::new());
    }
    assert_eq!(queue.retries_of(&queue.first), (vec![attempts(1, 1)], vec![delays(1, 1)]));
    queue.lead(&mut NoSegments, 0);
    assert_eq!(queue.first.attempts().collect::<Vec<_>>(), [attempts(1, 1)]);
}

#[test]
fn new_leader_delivers_what_is_committed_as_redelivered() {
    let mut replicas = Replicas::new(QueueSettings::default());
    replicas.act(Step::Publish { backlog: 0, count: 4 });
    replicas.commit_all();
    replicas.act(Step::Take { count: 3, settle: false });
    replicas.act(Step::Settle(0));
    replicas.commit_all();
    // Neither reaches the other replica.
    replicas.act(Step::Settle(0));
    replicas.act(Step::Publish { backlog: 0, count: 2 });
    replicas.change();
    assert_eq!(replicas.act(Step::Take { count: 9, settle: false }), [(1, true), (2, true), (3, true)]);
    replicas.act(Step::Publish { backlog: 0, count: 1 });
    replicas.commit_all();
    assert_eq!(replicas.act(Step::Take { count: 9, settle: false }), [(4, false)]);
}

#[test]
fn limits_are_in_force_when_a_replica_leads() {
    let mut replicas = Replicas::new(QueueSettings::default());
    replicas.act(Step::Publish { backlog: 0, count: 5 });
    replicas.commit_all();
    let limited =
        QueueSettings { max_length: Some(2), overflow: Overflow::DropHead, ..QueueSettings::default() };
    replicas.follower.set_settings(limited);
    assert_eq!(replicas.follower.ready(), 5);
    replicas.change();
    assert_eq!(replicas.leader.queue.ready(), 2);
    replicas.commit_all();
    assert_eq!(replicas.follower.ready(), 2);
}

#[test]
fn messages_that_clients_have_are_neither_dropped_nor_expire_under_a_new_leader() {
    let drops =
        QueueSettings { max_length: Some(1), overflow: Overflow::DropHead, ..QueueSettings::default() };
    let expires = QueueSettings { message_ttl_ms: Some(10), ..QueueSettings::default() };
    for (settings, left) in [(drops, 1), (expires, 0)] {
        let mut queue = Replicas::new(QueueSettings::default()).follower;
        let mut received = ChunkBuilder::default();
        (0..4).for_each(|_| received.push(0, 1, b"\0\x01q", b"", b"body"));
        let messages = Payload::Copy(received.bytes());
        queue.apply(QueueRecord::Enqueued { first: 0, count: 4, messages }, 0, &mut Vec::new());
        queue.set_settings(settings);
        queue.lead(&mut NoSegments, 0);
        queue.expire(1 << 50);
        let mut claimed = Vec::new();
        queue.mark_delivered(0, 1, &mut claimed);
        assert_eq!(claimed, [(0, 1)]);
        assert!(queue.end_opening());
        while queue.expire(1 << 50) {}
        assert_eq!((queue.ready(), queue.unacked()), (left, 2));
    }
}

#[test]
fn messages_stay_delayed_under_a_new_leader() {
    let delayed_retry = DelayedRetry { kind: Some(RetryType::All), min_ms: Some(100), max_ms: None };
    let mut replicas = Replicas::new(QueueSettings { delayed_retry, ..QueueSettings::default() });
    replicas.act(Step::Publish { backlog: 0, count: 3 });
    replicas.commit_all();
    let delays = [DelayRange { first: 1, last: 1, due_ms: 50 }];
    replicas.follower.apply(QueueRecord::Delays(Cow::Borrowed(&delays)), 0, &mut Vec::new());
    assert_eq!(replicas.follower.next_due_ms(), NEVER_MS, "the leader says when it is ready");
    replicas.follower.lead(&mut NoSegments, 0);
    replicas.follower.end_opening();
    let queue = &replicas.follower;
    assert_eq!((queue.ready(), queue.delayed(), queue.next_due_ms()), (2, 1, 50));
}

#[test]
fn delivery_times_are_kept_where_a_new_leader_also_has_delayed_retries() {
    let delayed_retry = DelayedRetry { kind: Some(RetryType::All), min_ms: Some(100), max_ms: None };
    let mut follower = Replicas::new(QueueSettings { delayed_retry, ..QueueSettings::default() }).follower;
    let mut messages = ChunkBuilder::default();
    for due_ms in [None, Some(40), Some(60), None, Some(80), None] {
        let (flags, header) = due_ms.map_or((0, Vec::new()), timed_header);
        messages.push(flags, 0, b"\0\x01q", &header, b"x");
    }
    let messages = Payload::Copy(messages.bytes());
    follower.apply(QueueRecord::Enqueued { first: 0, count: 6, messages }, 0, &mut Vec::new());
    let delays = [DelayRange { first: 0, last: 0, due_ms: 45 }, DelayRange { first: 3, last: 3, due_ms: 70 }];
    follower.apply(QueueRecord::Delays(Cow::Borrowed(&delays)), 0, &mut Vec::new());
    follower.lead(&mut NoSegments, 50);
    assert_eq!((follower.ready(), follower.delayed()), (3, 3), "0, 1 and 5 are ready");

    // Clients still have 0 and 1 from the leader of before. They say so of all that they were given.
    let mut claimed = Vec::new();
    follower.mark_delivered(0, 4, &mut claimed);
    assert_eq!((claimed, follower.ready(), follower.unacked()), (vec![(0, 1)], 1, 2));
    follower.end_opening();
    assert!(!follower.expire(100));
    assert_eq!((follower.ready(), follower.delayed()), (4, 0));
}

#[test]
fn publishers_are_known_to_each_leader() {
    let settings = QueueSettings { publisher_deduplication: true, ..QueueSettings::default() };
    let mut replica = Replicas::new(settings).follower;
    let note = Note::entered(b"p", 7, &[]);
    let record = QueueRecord::Note { key: Cow::Borrowed(&note.key), value: Cow::Borrowed(&note.value) };
    replica.apply(record, 0, &mut Vec::new());
    for _ in 0..2 {
        assert_eq!(replica.notes(Lsn::MAX, 0), std::slice::from_ref(&note));
        replica.lead(&mut NoSegments, 0);
        assert_eq!(replica.notes(Lsn::MAX, 0), std::slice::from_ref(&note));
        replica.follow(0);
    }
}
