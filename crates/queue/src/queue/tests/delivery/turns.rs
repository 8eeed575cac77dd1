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
