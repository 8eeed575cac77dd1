//! The delivery limit: when messages are removed, what is counted, and a comparison with a simple model.

use std::collections::BTreeMap;

use posthouse_model::ids::first_of_backlog;
use posthouse_model::name::Name;
use posthouse_model::queue_record::attempts::{AttemptRange, Attempts};

use crate::chunks::PageState;
use crate::queue::tests::*;
use crate::removal::moves::stalled::Line;
use crate::removal::removed::{Reason, Removed};

fn limited(limit: u64) -> TestQueue {
    let mut queue = TestQueue::default();
    queue.set_settings(QueueSettings { delivery_limit: Some(limit), ..QueueSettings::default() });
    queue
}

/// `(seq, failed, acquired)` of what is taken.
fn take_counted(queue: &mut TestQueue, messages: u32) -> Vec<(Seq, u32, u32)> {
    let mut runs = Vec::new();
    queue.take_any(Limits { messages, bytes: usize::MAX }, false, &mut runs);
    counted(&runs)
}

fn counted(runs: &[Run]) -> Vec<(Seq, u32, u32)> {
    let of = |run: &Run| {
        let Attempts { failed, acquired } = run.attempts;
        (run.first_seq..=run.last_seq()).map(move |seq| (seq, failed, acquired))
    };
    runs.iter().flat_map(of).collect()
}

fn requeue(queue: &mut TestQueue, first: Seq, last: Seq) {
    queue.requeue_failed(first, last, &mut Vec::new());
}

#[test]
fn a_limit_of_n_means_n_plus_1_deliveries() {
    for limit in 0..4 {
        let mut queue = limited(limit);
        push(&mut queue, 1);
        let mut deliveries = 0;
        while !take_counted(&mut queue, 1).is_empty() {
            deliveries += 1;
            requeue(&mut queue, 0, 0);
        }
        assert_eq!(deliveries, limit + 1);
        assert_eq!(queue.take_removed(), Removed { ranges: vec![(0, 0)], persistent: true });
        assert_eq!(queue.removed_counts().delivery_limit, 1);
        assert_eq!((queue.ready(), queue.unacked(), queue.first.attempts().count()), (0, 0, 0));
    }
}

#[test]
fn failures_in_other_queues_are_reported_but_do_not_count() {
    let mut queue = limited(1);
    push(&mut queue, 2);
    queue.inherit_failures(0, 1, 21);
    assert_eq!(take_counted(&mut queue, 9), [(0, 21, 0), (1, 21, 0)]);
    for _ in 0..3 {
        queue.release(0, 0, &mut Vec::new());
        assert_eq!(take_counted(&mut queue, 9), [(0, 21, 0)], "that was no failure here");
    }
    requeue(&mut queue, 0, 0);
    assert_eq!(take_counted(&mut queue, 9), [(0, 22, 1)]);
    requeue(&mut queue, 0, 0);
    assert_eq!((queue.removed_counts().delivery_limit, queue.unacked()), (1, 1));
    queue.settle(1, 1);
    assert_eq!(queue.first.attempts().count(), 0);
}

#[test]
fn a_dead_letter_takes_its_failures_along() {
    let mut queue = limited(5);
    let dead_letter_exchange = Name::new("dlx").ok();
    queue.set_settings(QueueSettings { dead_letter_exchange, ..queue.settings().clone() });
    push(&mut queue, 3);
    take_counted(&mut queue, 3);
    requeue(&mut queue, 1, 1);
    take_counted(&mut queue, 3);
    queue.reject(0, 2, Reason::Rejected);
    let parcels = queue.take_dead_letters(Line::New, usize::MAX, |_| 0);
    let failures: Vec<_> = parcels.iter().map(|parcel| (parcel.run.first, parcel.failures)).collect();
    assert_eq!(failures, [(0, 0), (1, 1), (2, 0)]);
    queue.moved(0, 2, 0);
    queue.finish_moves(0);
    assert_eq!((queue.moving(), queue.first.attempts().count()), (0, 0));
}

#[test]
fn released_message_counts_as_acquired_but_not_failed() {
    let mut queue = limited(1);
    push(&mut queue, 2);
    assert_eq!(take_counted(&mut queue, 9), [(0, 0, 0), (1, 0, 0)]);
    for times in 1..5 {
        queue.release(0, 1, &mut Vec::new());
        assert_eq!(take_counted(&mut queue, 9), [(0, 0, times), (1, 0, times)]);
    }
    requeue(&mut queue, 1, 1);
    queue.release(0, 0, &mut Vec::new());
    assert_eq!(take_counted(&mut queue, 9), [(0, 0, 5), (1, 1, 5)]);
    requeue(&mut queue, 0, 1);
    assert_eq!(take_counted(&mut queue, 9), [(0, 1, 6)], "the other one has failed twice");
}

#[test]
fn only_messages_over_the_limit_are_removed_from_a_range() {
    let mut queue = limited(1);
    push(&mut queue, 5);
    take_counted(&mut queue, 9);
    requeue(&mut queue, 1, 2);
    requeue(&mut queue, 4, 4);
    take_counted(&mut queue, 9);
    requeue(&mut queue, 0, 4);
    assert_eq!(queue.take_removed().ranges, [(1, 2), (4, 4)]);
    assert_eq!((queue.ready(), queue.unacked()), (2, 0));
    assert_eq!(take_counted(&mut queue, 9), [(0, 1, 1), (3, 1, 1)]);
}

#[test]
fn without_a_limit_only_failures_are_counted_and_get_no_headers() {
    let (mut queue, mut runs) = (TestQueue::default(), Vec::new());
    push(&mut queue, 2);
    take_counted(&mut queue, 2);
    queue.release(0, 0, &mut Vec::new());
    requeue(&mut queue, 1, 1);
    queue.take_any(ALL, false, &mut runs);
    queue.prepare(&mut runs, 0);
    let told =
        runs.iter().map(|run| (run.attempts.failed, run.attempts.are_reported(), run.attempts.headers().1));
    assert_eq!(Vec::from_iter(told), [(0, false, 0), (1, false, 0)]);
    let mut queue = limited(u64::MAX);
    push(&mut queue, 1);
    for times in 0..100 {
        assert_eq!(take_counted(&mut queue, 1), [(0, times, times)]);
        requeue(&mut queue, 0, 0);
    }
    queue.set_settings(QueueSettings::default());
    assert_eq!(take_counted(&mut queue, 1), [(0, 100, 100)]);
}

#[test]
fn attempts_are_restored_for_surviving_messages() {
    let mut queue = limited(5);
    push(&mut queue, 6);
    take_counted(&mut queue, 5);
    requeue(&mut queue, 1, 4);
    queue.take_any(ALL, true, &mut Vec::new());
    let attempts = vec![AttemptRange { first: 1, last: 4, attempts: Attempts { failed: 1, acquired: 1 } }];
    push(&mut queue, 3);
    let mut kept = Queue::recover(Recovered {
        chunks: vec![Held::recovered(0, 6, None, PageState::Memory(Arc::new(chunk(0, 6))))],
        next_seq: 9,
        redelivered_below: 5,
    });
    kept.set_settings(queue.settings().clone());
    kept.first.chunks.settle(2, 2, &mut Vec::new());
    kept.first.counts.ready.messages -= 1;
    kept.restore_attempts(attempts);
    assert_eq!(
        take_counted(&mut kept, 9),
        [(0, 0, 0), (1, 1, 1), (3, 1, 1), (4, 1, 1), (5, 0, 0)],
        "settled messages are not restored"
    );
}

#[test]
fn each_priority_counts_for_itself() {
    let mut queue = TestQueue::default();
    let settings = QueueSettings { max_priority: 9, delivery_limit: Some(1), ..QueueSettings::default() };
    queue.set_settings(settings);
    for backlog in [0, 3] {
        let chunk = Arc::new(chunk(0, 2));
        queue.push_shared(backlog, chunk, Persistence::Persistent, 0, &mut Vec::new());
    }
    let third = first_of_backlog(3);
    assert_eq!(take_counted(&mut queue, 3), [(third, 0, 0), (third + 1, 0, 0), (0, 0, 0)]);
    requeue(&mut queue, third, third);
    requeue(&mut queue, 0, 0);
    let mut known = Vec::new();
    queue.note_attempts(third, third, &mut known);
    let once = Attempts { failed: 1, acquired: 1 };
    assert_eq!(known, [AttemptRange { first: third, last: third, attempts: once }]);
    assert_eq!(take_counted(&mut queue, 9), [(third, 1, 1), (0, 1, 1), (1, 0, 0)]);
    requeue(&mut queue, third, third + 1);
    assert_eq!(queue.take_removed().ranges, [(third, third)]);
    assert_eq!((queue.ready(), queue.unacked()), (1, 2));
    requeue(&mut queue, 0, 0);
    assert_eq!(queue.take_removed().ranges, [(0, 0)]);
    assert_eq!(queue.removed_counts().delivery_limit, 2);
    let kept: Vec<_> = queue.backlogs().flat_map(|backlog| backlog.attempts()).collect();
    assert_eq!(kept, [AttemptRange { first: third + 1, last: third + 1, attempts: once }]);
    queue.restore_attempts(kept);
    assert_eq!(take_counted(&mut queue, 9), [(third + 1, 1, 1)]);
}

#[derive(Clone, Debug)]
enum Op {
    Push(u32),
    Take(u32, bool),
    Settle(usize, usize),
    Return(usize, usize, bool),
    Purge,
    PageOut(usize),
    Load,
    Limit(Option<u64>),
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        (1u32..100).prop_map(Op::Push),
        ((1u32..80), any::<bool>()).prop_map(|(n, settle)| Op::Take(n, settle)),
        ((1u32..80), Just(false)).prop_map(|(n, settle)| Op::Take(n, settle)),
        ((0usize..100), (0usize..40)).prop_map(|(at, n)| Op::Settle(at, n)),
        ((0usize..100), (0usize..40), any::<bool>()).prop_map(|(at, n, failed)| Op::Return(at, n, failed)),
        ((0usize..100), (0usize..40), Just(true)).prop_map(|(at, n, failed)| Op::Return(at, n, failed)),
        Just(Op::Purge),
        (0usize..5_000).prop_map(Op::PageOut),
        Just(Op::Load),
        prop::option::of(0u64..4).prop_map(Op::Limit),
    ]
}

/// The attempts and the state of each message.
#[derive(Default)]
struct Counts {
    limit: Option<u64>,
    plain: Model,
    attempts: BTreeMap<Seq, (u32, u32)>,
    removed: Vec<Seq>,
}

impl Counts {
    fn of(&self, seq: Seq) -> (Seq, u32, u32) {
        let (failed, acquired) = self.attempts.get(&seq).copied().unwrap_or_default();
        (seq, failed, acquired)
    }

    fn come_back(&mut self, first: Seq, last: Seq, failed: bool) {
        for seq in first..=last {
            if failed || self.limit.is_some() {
                let counts = self.attempts.entry(seq).or_default();
                counts.0 += u32::from(failed);
                counts.1 += 1;
                if failed && self.limit.is_some_and(|limit| u64::from(counts.0) > limit) {
                    self.removed.push(seq);
                    self.attempts.remove(&seq);
                    continue;
                }
            }
            self.plain.ready.push((seq, true));
        }
        self.plain.ready.sort_unstable();
    }
}

fn take_some(queue: &mut TestQueue, disk: &Disk, messages: u32, settle: bool) -> Vec<(Seq, u32, u32)> {
    let mut runs = Vec::new();
    loop {
        let left = messages - runs.iter().map(|run: &Run| run.count).sum::<u32>();
        match queue.take_any(Limits { messages: left, bytes: 3_000 }, settle, &mut runs).0 {
            TakeEnd::Parked => break,
            TakeEnd::NeedsPageIn => load(queue, disk),
            TakeEnd::Limit if left == 0 => break,
            TakeEnd::Limit | TakeEnd::Searching => {}
        }
    }
    taken(&runs);
    counted(&runs)
}

fn step(step: &Op, queue: &mut TestQueue, counts: &mut Counts, disk: &mut Disk) {
    match *step {
        Op::Push(count) => {
            push(queue, count);
            counts.plain.push(count);
        }
        Op::Take(count, settle) => {
            let count = counts.plain.ready.len().min(count as usize);
            let seqs: Vec<Seq> = counts.plain.ready.drain(..count).map(|(seq, _)| seq).collect();
            let expected: Vec<_> = seqs.iter().map(|&seq| counts.of(seq)).collect();
            assert_eq!(take_some(queue, disk, count as u32, settle), expected);
            if settle {
                counts.attempts.retain(|seq, _| !seqs.contains(seq));
            } else {
                counts.plain.unacked.extend(seqs);
                counts.plain.unacked.sort_unstable();
            }
        }
        Op::Settle(at, count) => {
            if let Some((first, last)) = counts.plain.pick(at, count) {
                queue.settle(first, last);
                counts.attempts.retain(|&seq, _| seq < first || seq > last);
            }
        }
        Op::Return(at, count, failed) => {
            if let Some((first, last)) = counts.plain.pick(at, count) {
                match failed {
                    true => queue.requeue_failed(first, last, &mut Vec::new()),
                    false => queue.release(first, last, &mut Vec::new()),
                }
                counts.come_back(first, last, failed);
            }
        }
        Op::Purge => {
            queue.purge(&mut Vec::new());
            for (seq, _) in counts.plain.ready.drain(..) {
                counts.attempts.remove(&seq);
            }
        }
        Op::Limit(limit) => {
            queue.set_settings(QueueSettings { delivery_limit: limit, ..QueueSettings::default() });
            counts.limit = limit;
        }
        Op::PageOut(keep) => crate::queue::tests::apply(
            &crate::queue::tests::Op::PageOut(keep),
            queue,
            &mut counts.plain,
            disk,
        ),
        Op::Load => load(queue, disk),
    }
}

proptest! {
    #![proptest_config(crate::test_cases())]

    #[test]
    fn agrees_with_a_count_per_message(ops in prop::collection::vec(op(), 1..80)) {
        let (mut queue, mut counts, mut disk) = (TestQueue::default(), Counts::default(), Disk::default());
        for op in &ops {
            step(op, &mut queue, &mut counts, &mut disk);
            prop_assert_eq!(queue.ready() as usize, counts.plain.ready.len());
            prop_assert_eq!(queue.unacked() as usize, counts.plain.unacked.len());
            let kept: BTreeMap<Seq, (u32, u32)> = queue
                .first
                .attempts()
                .flat_map(|AttemptRange { first, last, attempts: Attempts { failed, acquired } }| {
                    (first..=last).map(move |seq| (seq, (failed, acquired)))
                })
                .collect();
            prop_assert_eq!(&kept, &counts.attempts);
            let removed = queue.take_removed().ranges;
            let removed: Vec<Seq> = removed.into_iter().flat_map(|(first, last)| first..=last).collect();
            prop_assert_eq!(removed, std::mem::take(&mut counts.removed));
            for location in queue.take_released() {
                prop_assert!(disk.stored.remove(&location).is_some(), "released twice");
            }
        }
    }
}
