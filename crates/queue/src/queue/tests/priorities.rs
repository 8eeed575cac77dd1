//! Priorities, alone and against a plain model: a list of messages for each backlog.

use crate::queue::browse::Which;
use std::collections::{BTreeMap, HashMap};

use posthouse_model::ids::{backlog_of, first_of_backlog};
use posthouse_model::queue_settings::Overflow;
use posthouse_model::queue_settings::priorities::{OverflowPriority, PriorityOrder};

use crate::queue::tests::*;

fn with_priorities(max_priority: u8) -> TestQueue {
    let mut queue = TestQueue::default();
    queue.set_settings(QueueSettings { max_priority, ..QueueSettings::default() });
    queue
}

/// Adds a message for each priority, in order.
fn publish(queue: &mut TestQueue, priorities: &[u8]) {
    for &priority in priorities {
        let backlog = queue.settings().priorities().backlog_of(Some(priority));
        push_at(queue, backlog, 1, true);
    }
}

fn push_at(queue: &mut TestQueue, backlog: u8, count: u32, shared: bool) {
    let first = queue.backlogs().map(Backlog::next_seq).find(|&seq| backlog_of(seq) == backlog);
    let first = first.unwrap_or(first_of_backlog(backlog));
    let chunk = chunk(first, count);
    let got = if shared {
        queue.push_shared(backlog, Arc::new(chunk), Persistence::Persistent, 0, &mut Vec::new())
    } else {
        queue.push_copied(backlog, chunk.bytes(), count, Persistence::Persistent, 0, &mut Vec::new())
    };
    assert_eq!(got, first);
}

/// Takes messages: their backlogs, and their places there.
fn take_numbered(queue: &mut TestQueue, messages: u32) -> Vec<(u8, u64)> {
    let mut runs = Vec::new();
    queue.take_any(Limits { messages, bytes: usize::MAX }, false, &mut runs);
    taken(&runs)
        .into_iter()
        .map(|(seq, _)| (backlog_of(seq), seq - first_of_backlog(backlog_of(seq))))
        .collect()
}

fn backlogs(queue: &mut TestQueue, messages: u32) -> Vec<u8> {
    take_numbered(queue, messages).into_iter().map(|(backlog, _)| backlog).collect()
}

#[test]
fn highest_priority_comes_first_and_is_capped_at_the_maximum() {
    let mut queue = with_priorities(10);
    publish(&mut queue, &[0, 4, 255, 9, 10, 5, 0]);
    assert_eq!((queue.ready(), queue.backlogs().count()), (7, 5));
    let expected = [(10, 0), (10, 1), (9, 0), (5, 0), (4, 0), (0, 0), (0, 1)];
    assert_eq!(take_numbered(&mut queue, 99), expected);
    assert_eq!((queue.ready(), queue.unacked()), (0, 7));
}

#[test]
fn each_take_rechecks_priorities_without_recalling_deliveries() {
    let mut queue = with_priorities(5);
    publish(&mut queue, &[1, 1, 0]);
    assert_eq!(take_numbered(&mut queue, 1), [(1, 0)]);
    publish(&mut queue, &[5]);
    assert_eq!(take_numbered(&mut queue, 2), [(5, 0), (1, 1)]);
}

#[test]
fn a_requeued_message_returns_to_its_place_in_its_backlog() {
    let mut queue = with_priorities(5);
    publish(&mut queue, &[3, 3, 3, 4]);
    assert_eq!(take_numbered(&mut queue, 3), [(4, 0), (3, 0), (3, 1)]);
    publish(&mut queue, &[4]);
    queue.requeue_failed(first_of_backlog(3), first_of_backlog(3) + 1, &mut Vec::new());
    assert_eq!(take_numbered(&mut queue, 9), [(4, 1), (3, 0), (3, 1), (3, 2)]);
    assert_eq!(queue.settle(first_of_backlog(4), first_of_backlog(4) + 1).count, 2);
    assert_eq!(queue.settle(first_of_backlog(3), first_of_backlog(3) + 2).count, 3);
    assert_eq!((queue.ready(), queue.unacked(), queue.memory_bytes()), (0, 0, 0));
}

#[test]
fn a_push_to_any_backlog_wakes_a_consumer() {
    let mut queue = with_priorities(255);
    consumer(&mut queue);
    let mut wakes = Vec::new();
    let records = chunk(first_of_backlog(255), 1);
    queue.push_copied(255, records.bytes(), 1, Persistence::Transient, 0, &mut wakes);
    assert_eq!(wakes, [7]);
    assert_eq!(take(&mut queue, 9).len(), 1);
    queue.requeue_failed(first_of_backlog(255), first_of_backlog(255), &mut wakes);
    assert_eq!(wakes, [7, 7]);
}

#[test]
fn weighted_priorities_share_by_their_weights_and_none_starves() {
    let mut queue = with_priorities(3);
    queue.set_settings(QueueSettings { priority_order: PriorityOrder::Weighted, ..queue.settings().clone() });
    for backlog in [0, 1, 3] {
        push_at(&mut queue, backlog, 20, true);
    }
    let round = [3, 3, 3, 3, 1, 1, 0];
    for _ in 0..2 {
        assert_eq!(backlogs(&mut queue, 3), round[..3], "one take need not be a round");
        assert_eq!(backlogs(&mut queue, 4), round[3..]);
    }
    assert_eq!(backlogs(&mut queue, 5), round[..5]);
    publish(&mut queue, &[2]);
    assert_eq!(backlogs(&mut queue, 3), [2, 1, 0], "a new backlog has its turn in the same round");
    queue.set_settings(QueueSettings { priority_order: PriorityOrder::Strict, ..queue.settings().clone() });
    assert_eq!(backlogs(&mut queue, 9), [vec![3; 8], vec![1]].concat());
}

#[test]
fn overflow_drops_the_lowest_priority_or_the_highest_if_configured() {
    for (overflow_priority, left) in
        [(OverflowPriority::Lowest, [(9, 0), (5, 0)]), (OverflowPriority::Highest, [(1, 0), (0, 0)])]
    {
        let mut queue = with_priorities(9);
        let max_length = Some(2);
        queue.set_settings(QueueSettings { max_length, overflow_priority, ..queue.settings().clone() });
        publish(&mut queue, &[9, 0, 5, 1]);
        assert_eq!(queue.removed_counts().max_length, 2);
        let removed = queue.take_removed();
        assert!(removed.persistent && removed.ranges.len() == 2);
        assert_eq!(take_numbered(&mut queue, 9), left);
    }
}

#[test]
fn bytes_of_all_backlogs_count_for_a_limit() {
    let mut queue = with_priorities(2);
    queue.set_settings(QueueSettings { max_length_bytes: Some(30), ..queue.settings().clone() });
    publish(&mut queue, &[2, 1, 0, 2]);
    assert_eq!(take_numbered(&mut queue, 9), [(2, 0), (2, 1), (1, 0)], "8 bytes each");
    queue.requeue_failed(first_of_backlog(1), first_of_backlog(1), &mut Vec::new());
    publish(&mut queue, &[0, 1, 1]);
    assert_eq!(take_numbered(&mut queue, 9), [(1, 0), (1, 1), (1, 2)], "three are 24 bytes");
}

#[test]
fn browsing_sees_the_order_of_delivery() {
    let mut queue = with_priorities(9);
    publish(&mut queue, &[0, 9, 0, 5, 5]);
    let expected: Vec<Seq> =
        [(9, 0), (5, 0), (5, 1), (0, 0), (0, 1)].map(|(backlog, at)| first_of_backlog(backlog) + at).into();
    let seen = |queue: &mut TestQueue, from, most| {
        let peeked = queue.peek(Which::Ready, from, most, |_| 1);
        let ready: Vec<_> = peeked.into_iter().flat_map(|chunk_view| chunk_view.ready).collect();
        ready.into_iter().flat_map(|ready| ready.first..=ready.last).collect::<Vec<Seq>>()
    };
    assert_eq!(seen(&mut queue, first_of_backlog(9), usize::MAX), expected);
    assert_eq!(seen(&mut queue, first_of_backlog(5) + 1, usize::MAX), expected[2..]);
    assert_eq!(seen(&mut queue, first_of_backlog(9), 1), expected[..1], "a chunk at a time");
    for (skip, &seq) in (0..).zip(&expected) {
        assert_eq!(queue.nth(Which::Ready, skip), Some(seq));
    }
    assert_eq!(queue.nth(Which::Ready, 5), None);
}

#[test]
fn a_backlog_costs_nothing_before_its_first_message() {
    let mut queue = with_priorities(255);
    assert_eq!((queue.backlogs().count(), queue.descriptor_bytes()), (1, 0));
    publish(&mut queue, &[0]);
    assert_eq!(queue.backlogs().count(), 1);
    publish(&mut queue, &[255]);
    assert_eq!(queue.backlogs().count(), 2);
    assert!(queue.descriptor_bytes() < 4096, "{} bytes", queue.descriptor_bytes());
}

#[test]
fn open_tails_of_many_backlogs_do_not_stay_in_memory() {
    let mut queue = with_priorities(255);
    let body = vec![0; 900];
    let mut builder = ChunkBuilder::default();
    builder.push(0, 0, b"\0\x01q", b"", &body);
    for backlog in 0..=255 {
        queue.push_copied(backlog, builder.bytes(), 1, Persistence::Transient, 0, &mut Vec::new());
    }
    let mut writes = Vec::new();
    queue.plan_page_out(100 << 10, usize::MAX, &mut writes);
    let written: usize = writes.iter().map(|write| write.chunk.bytes().len()).sum();
    assert!(queue.memory_bytes() - written < 160 << 10, "{} of {}", written, queue.memory_bytes());
    assert_eq!(writes.last().map(|write| backlog_of(write.first_seq)), Some(0), "the lowest go");
}

#[test]
fn nearest_time_slots_stay_in_memory() {
    let mut queue = with_priorities(255);
    queue.order_backlogs_by_time();
    // Numbers of backlogs say nothing of it: slots are used again and again.
    for (backlog, time_ms) in [(0, 300), (9, 100), (40, 400), (200, 200)] {
        let mut builder = ChunkBuilder::default();
        builder.push(0, time_ms, b"\0\x01q", b"", &[0; 1_000]);
        queue.push_copied(backlog, builder.bytes(), 1, Persistence::Transient, 0, &mut Vec::new());
    }
    (0..=255).for_each(|backlog| queue.in_backlog(backlog, |backlog, _| backlog.close_tail()));
    let mut writes = Vec::new();
    queue.plan_page_out(1_500, usize::MAX, &mut writes);
    let backlogs: Vec<u8> = writes.iter().map(|write| backlog_of(write.first_seq)).collect();
    assert_eq!(backlogs, [0, 40], "those of 100 and 200 ms stay");
}

#[derive(Clone, Debug)]
enum Step {
    Push(u8, u32, bool),
    Take(u32, bool),
    Settle(usize, usize),
    Requeue(usize, usize),
    Purge,
    PageOut(usize),
    Limit(Option<u64>, bool),
    Order(bool),
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => ((0u8..6), (1u32..30), any::<bool>()).prop_map(|(backlog, n, shared)| Step::Push(backlog, n, shared)),
        3 => ((1u32..60), any::<bool>()).prop_map(|(n, settle)| Step::Take(n, settle)),
        2 => ((0usize..100), (0usize..20)).prop_map(|(at, n)| Step::Settle(at, n)),
        2 => ((0usize..100), (0usize..20)).prop_map(|(at, n)| Step::Requeue(at, n)),
        1 => Just(Step::Purge),
        1 => (0usize..3_000).prop_map(Step::PageOut),
        1 => (prop::option::of(0u64..80), any::<bool>()).prop_map(|(most, highest)| Step::Limit(most, highest)),
        1 => any::<bool>().prop_map(Step::Order),
        1 => Just(Step::Restart),
    ]
}

#[derive(Default)]
struct Plain {
    ready: BTreeMap<u8, Vec<Seq>>,
    unacked: Vec<Seq>,
    next: BTreeMap<u8, u64>,
    settings: QueueSettings,
    /// Messages delivered in this round, by backlog.
    handed: HashMap<u8, u32>,
    dropped: Vec<Seq>,
}

impl Plain {
    fn ready(&self) -> usize {
        self.ready.values().map(Vec::len).sum()
    }

    fn push(&mut self, backlog: u8, count: u32) {
        let next = self.next.entry(backlog).or_default();
        let first = first_of_backlog(backlog) + *next;
        self.ready.entry(backlog).or_default().extend(first..first + u64::from(count));
        *next += u64::from(count);
        self.enforce();
    }

    fn filled(&self) -> impl DoubleEndedIterator<Item = u8> + '_ {
        self.ready.iter().filter(|(_, ready)| !ready.is_empty()).map(|(&backlog, _)| backlog)
    }

    fn enforce(&mut self) {
        while self.ready() as u64 > self.settings.max_length.unwrap_or(u64::MAX) {
            let backlog = match self.settings.overflow_priority {
                OverflowPriority::Lowest => self.filled().next(),
                OverflowPriority::Highest => self.filled().next_back(),
            };
            let dropped = self.ready.get_mut(&backlog.unwrap()).unwrap().remove(0);
            self.dropped.push(dropped);
        }
    }

    fn take_one(&mut self) -> Option<Seq> {
        let highest = self.filled().next_back()?;
        let backlog = match self.settings.priority_order {
            // There are no turns while there is nothing to choose.
            _ if self.next.keys().all(|&backlog| backlog == 0) => highest,
            PriorityOrder::Strict => highest,
            PriorityOrder::Weighted => {
                let may = |backlog: &u8| *self.handed.get(backlog).unwrap_or(&0) <= u32::from(*backlog);
                let backlog = self.filled().rev().find(may);
                if backlog.is_none() {
                    self.handed.clear();
                }
                let backlog = backlog.unwrap_or(highest);
                *self.handed.entry(backlog).or_default() += 1;
                backlog
            }
        };
        Some(self.ready.get_mut(&backlog)?.remove(0))
    }

    /// Consecutive unacknowledged numbers from the `at`-th on.
    fn pick(&mut self, at: usize, count: usize) -> Option<(Seq, Seq)> {
        self.unacked.sort_unstable();
        let first = *self.unacked.get(at % self.unacked.len().max(1))?;
        let mut last = first;
        while last - first < count as u64 && self.unacked.contains(&(last + 1)) {
            last += 1;
        }
        self.unacked.retain(|&seq| seq < first || seq > last);
        Some((first, last))
    }

    fn restart(&mut self) {
        for seq in std::mem::take(&mut self.unacked) {
            self.ready.entry(backlog_of(seq)).or_default().push(seq);
        }
        self.ready.values_mut().for_each(|backlog| backlog.sort_unstable());
        self.handed.clear();
    }
}

fn restarted(queue: &mut TestQueue) -> TestQueue {
    queue.close_tails_below(1);
    let mut machine = TestQueue::default();
    let mut found: Vec<(u8, Recovered<u32>)> = Vec::new();
    for backlog in queue.backlogs() {
        let (chunks, next_seq) = (backlog.held().cloned().collect(), backlog.next_seq());
        found.push((backlog_of(next_seq), Recovered { chunks, next_seq, redelivered_below: next_seq }));
    }
    found.reverse();
    for (backlog, found) in found {
        match backlog {
            0 => machine = TestQueue::recover(found),
            backlog => machine.recover_backlog(backlog, found),
        }
    }
    machine.set_settings(queue.settings().clone());
    machine
}

/// Both have the same messages, and `dropped` is what was removed so far.
fn compare(
    queue: &mut TestQueue,
    plain: &mut Plain,
    disk: &mut Disk,
    dropped: &mut Vec<Seq>,
) -> Result<(), TestCaseError> {
    prop_assert_eq!(queue.ready() as usize, plain.ready());
    prop_assert_eq!(queue.unacked() as usize, plain.unacked.len());
    for (first, last) in queue.take_removed().ranges {
        dropped.extend(first..=last);
    }
    dropped.sort_unstable();
    plain.dropped.sort_unstable();
    prop_assert_eq!(&*dropped, &plain.dropped);
    for location in queue.take_released() {
        prop_assert!(disk.stored.remove(&location).is_some(), "released twice");
    }
    Ok(())
}

fn check(steps: &[Step]) -> Result<(), TestCaseError> {
    let (mut queue, mut plain, mut disk) = (with_priorities(5), Plain::default(), Disk::default());
    let mut dropped = Vec::new();
    for step in steps {
        match *step {
            Step::Push(backlog, count, shared) => {
                push_at(&mut queue, backlog, count, shared);
                plain.push(backlog, count);
            }
            Step::Take(count, settle) => {
                let expected: Vec<Seq> = (0..count).map_while(|_| plain.take_one()).collect();
                let got = take_all(&mut queue, &disk, count, settle);
                prop_assert_eq!(got.into_iter().map(|(seq, _)| seq).collect::<Vec<_>>(), expected.clone());
                plain.unacked.extend(expected.into_iter().filter(|_| !settle));
            }
            Step::Settle(at, count) => {
                if let Some((first, last)) = plain.pick(at, count) {
                    prop_assert_eq!(queue.settle(first, last).count, last - first + 1);
                }
            }
            Step::Requeue(at, count) => {
                if let Some((first, last)) = plain.pick(at, count) {
                    queue.requeue_failed(first, last, &mut Vec::new());
                    let backlog = plain.ready.entry(backlog_of(first)).or_default();
                    backlog.extend(first..=last);
                    backlog.sort_unstable();
                    plain.enforce();
                }
            }
            Step::Purge => {
                let mut ranges = Vec::new();
                prop_assert_eq!(queue.purge(&mut ranges).count as usize, plain.ready());
                plain.ready.clear();
            }
            Step::PageOut(keep) => {
                let mut writes = Vec::new();
                queue.plan_page_out(keep, 3_000, &mut writes);
                for write in writes {
                    disk.next += 1;
                    disk.stored.insert(disk.next, write.chunk);
                    queue.written(write.first_seq, disk.next, true);
                }
            }
            Step::Limit(max_length, highest) => {
                let overflow_priority =
                    if highest { OverflowPriority::Highest } else { OverflowPriority::Lowest };
                let overflow = Overflow::DropHead;
                plain.settings =
                    QueueSettings { max_length, overflow_priority, overflow, ..plain.settings.clone() };
                plain.settings.max_priority = 5;
                plain.enforce();
                queue.set_settings(plain.settings.clone());
            }
            Step::Order(weighted) => {
                plain.settings.priority_order =
                    if weighted { PriorityOrder::Weighted } else { PriorityOrder::Strict };
                plain.settings.max_priority = 5;
                queue.set_settings(plain.settings.clone());
            }
            Step::Restart => {
                queue = restarted(&mut queue);
                plain.restart();
                plain.enforce();
            }
        }
        compare(&mut queue, &mut plain, &mut disk, &mut dropped)?;
    }
    consume_all(queue, plain, disk)
}

/// The last consumer gets what is left, and the queue leaves nothing behind.
fn consume_all(mut queue: TestQueue, mut plain: Plain, mut disk: Disk) -> Result<(), TestCaseError> {
    let rest: Vec<Seq> = std::iter::from_fn(|| plain.take_one()).collect();
    let got = take_all(&mut queue, &disk, u32::MAX, true);
    prop_assert_eq!(got.into_iter().map(|(seq, _)| seq).collect::<Vec<_>>(), rest);
    for &seq in &plain.unacked {
        prop_assert_eq!(queue.settle(seq, seq).count, 1);
    }
    prop_assert_eq!((queue.ready(), queue.unacked(), queue.memory_bytes()), (0, 0, 0));
    for location in queue.take_released() {
        prop_assert!(disk.stored.remove(&location).is_some());
    }
    prop_assert!(disk.stored.is_empty(), "places left behind");
    Ok(())
}

proptest! {
    #![proptest_config(crate::test_cases())]

    #[test]
    fn agrees_with_a_list_for_each_backlog(steps in prop::collection::vec(step(), 1..80)) {
        check(&steps)?;
    }
}
