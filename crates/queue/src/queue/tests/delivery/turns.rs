//! Consumers that share a queue take turns.

use crate::queue::tests::*;

#[test]
fn parked_consumer_leaves_a_message_to_the_one_that_was_woken_for_it() {
    let mut queue = TestQueue::default();
    let take = |queue: &mut TestQueue, id| {
        let mut runs = Vec::new();
        queue.take(id, ALL, false, &mut runs, &mut Vec::new());
        taken(&runs).len()
    };
    for id in [0, 1] {
        queue.consumers.add(id, id as u32, 0, false);
        take(&mut queue, id);
    }
    push(&mut queue, 1);
    assert_eq!([1, 0].map(|id| take(&mut queue, id)), [0, 1]);
    push(&mut queue, 1);
    assert_eq!([0, 1].map(|id| take(&mut queue, id)), [0, 1]);
}

fn take_as(queue: &mut TestQueue, id: u64, credit: u32) -> usize {
    let mut runs = Vec::new();
    queue.take(id, Limits { messages: credit, ..ALL }, false, &mut runs, &mut Vec::new());
    taken(&runs).len()
}

fn with_idle_consumers(count: u32) -> TestQueue {
    let mut queue = TestQueue::default();
    for id in 0..count {
        queue.consumers.add(id.into(), id, 0, false);
        take_as(&mut queue, id.into(), 250);
    }
    queue
}

#[test]
fn share_of_a_blocked_consumer_and_what_exceeds_a_credit_go_to_the_others() {
    let mut queue = with_idle_consumers(3);
    push(&mut queue, 30);
    assert_eq!([take_as(&mut queue, 0, 250), take_as(&mut queue, 0, 240)], [10, 0]);
    let mut wakes = Vec::new();
    queue.consumers.set(1, Standing::Blocked);
    queue.wake(&mut wakes);
    assert_eq!(wakes, [0]);
    assert_eq!([take_as(&mut queue, 2, 1), take_as(&mut queue, 0, 240)], [1, 19]);
}

#[test]
fn new_consumer_gets_a_part_of_a_backlog_that_is_dealt() {
    let mut queue = with_idle_consumers(2);
    push(&mut queue, 200);
    queue.consumers.add(2, 2, 0, false);
    assert_eq!([2, 1, 0].map(|id| take_as(&mut queue, id, 250)), [50, 100, 50]);
}

proptest! {
    #![proptest_config(crate::test_cases())]

    #[test]
    fn parts_are_equal_whatever_the_batches_and_the_order_of_turns(
        steps in prop::collection::vec((0..20u32, 0..6usize), 1..40),
    ) {
        let mut queue = with_idle_consumers(6);
        let mut parts = [0; 6];
        for (batch, id) in steps.into_iter().chain((0..6).map(|id| (0, id))) {
            if batch > 0 {
                push(&mut queue, batch);
            }
            parts[id] += take_as(&mut queue, id as u64, 250);
        }
        prop_assert_eq!(queue.ready(), 0);
        prop_assert!(parts.iter().max().unwrap() - parts.iter().min().unwrap() <= 1, "{:?}", parts);
    }
}
