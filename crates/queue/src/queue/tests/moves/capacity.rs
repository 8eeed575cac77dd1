//! Capacity for stalled dead letters, and how they count against a queue's limits.

use posthouse_model::queue_settings::{DeadLetterStrategy, Overflow};

use crate::admission::limits::Capacity;
use crate::queue::tests::moves::*;
use crate::removal::moves::stalled::{KEPT_BYTES_MIN, KEPT_MIN};

/// Returns a queue with `count` stalled messages, and those that exceeded its capacity.
fn overfull(settings: QueueSettings, count: u32) -> (TestQueue, Vec<(Seq, Seq)>) {
    let mut queue = TestQueue::default();
    queue.set_settings(settings);
    push(&mut queue, count);
    let excess = stall_all(&mut queue, Line::New, FULL);
    (queue, excess)
}

#[test]
fn a_queue_that_drops_keeps_as_many_dead_letters_as_its_limit_allows() {
    let (mut queue, excess) = overfull(with_dead_letters(Some(2_000)), 4_500);
    assert_eq!(excess, [(2_000, 2_499)]);
    queue.settle_moving(2_000, 2_499);
    assert_eq!((queue.ready(), queue.moving()), (2_000, 2_000));
    // Messages that are being retried are never dropped.
    assert_eq!(stall_all(&mut queue, BEHIND, FULL), []);
    push(&mut queue, 1);
    assert_eq!(stall_all(&mut queue, Line::New, FULL), [(2_500, 2_500)]);
    queue.settle_moving(2_500, 2_500);
    // As soon as some are gone there is capacity for others.
    assert_eq!(take_line(&mut queue, BEHIND, usize::MAX).len(), 1);
    queue.moved(0, 9, 1);
    queue.stall(BEHIND, &[(run(10, 1_999, Reason::MaxLength), FULL)], &mut Vec::new());
    push(&mut queue, 11);
    assert_eq!(stall_all(&mut queue, Line::New, FULL), [(2_511, 2_511)]);
    // Even a small limit allows a minimum of stalled messages.
    let (_, excess) = overfull(with_dead_letters(Some(0)), KEPT_MIN as u32 + 1);
    assert_eq!(excess, [(KEPT_MIN, KEPT_MIN)]);
    // Temporarily unreadable messages are exempt.
    let (mut queue, _) = overfull(with_dead_letters(Some(0)), KEPT_MIN as u32);
    push(&mut queue, 1);
    assert_eq!(stall_all(&mut queue, Line::New, StallReason::Unreadable), []);
    // Without a length limit, stalled messages are unlimited too.
    let (mut queue, _) = overfull(with_dead_letters(None), 3_000);
    take_any(&mut queue, 3_000);
    queue.reject(0, 2_999, Reason::Rejected);
    assert_eq!(stall_all(&mut queue, Line::New, FULL), []);
}

#[test]
fn dead_letters_that_wait_for_a_leader_are_all_kept() {
    let mut queue = TestQueue::default();
    queue.set_settings(with_dead_letters(Some(0)));
    push(&mut queue, 3 * KEPT_MIN as u32);
    for line in [Line::New, Line::Apart] {
        assert_eq!(stall_all(&mut queue, line, StallReason::NoLeader), []);
        assert_eq!(queue.messages_in_line(Line::Apart), 3 * KEPT_MIN);
    }
    // The bound applies once the target turns out to be full.
    assert!(!stall_all(&mut queue, Line::Apart, FULL).is_empty());
}

#[test]
fn a_limit_in_bytes_bounds_dead_letters_that_wait() {
    const BODY: u64 = 8;
    let settings = QueueSettings { max_length_bytes: Some(BODY), ..with_dead_letters(None) };
    let (mut queue, excess) = overfull(settings, (KEPT_BYTES_MIN / BODY) as u32 + 1);
    assert_eq!((excess, queue.moving_bytes()), (vec![], KEPT_BYTES_MIN));
    push(&mut queue, 1);
    assert_eq!(stall_all(&mut queue, Line::New, FULL).len(), 1);
}

#[test]
fn stalled_messages_use_capacity_in_a_refusing_queue() {
    for overflow in [Overflow::RejectPublish, Overflow::RejectPublishDlx] {
        let settings = QueueSettings { overflow, max_length_bytes: Some(40), ..with_dead_letters(Some(4)) };
        let mut queue = TestQueue::default();
        queue.set_settings(settings);
        push(&mut queue, 3);
        take_any(&mut queue, 2);
        queue.reject(0, 1, Reason::Rejected);
        let mut refused = Vec::new();
        queue.refuse(chunk(3, 4).bytes(), 4, &mut refused);
        assert_eq!(refused, [3], "untried dead letters do not count");
        assert_eq!(stall_all(&mut queue, Line::New, FULL), []);
        refused.clear();
        queue.refuse(chunk(3, 4).bytes(), 4, &mut refused);
        assert_eq!((refused, queue.capacity()), (vec![1, 2, 3], Capacity { messages: 1, bytes: 16 }));
        push(&mut queue, 1);
        assert_eq!(queue.capacity(), Capacity { messages: 0, bytes: 8 });
        let runs = take_line(&mut queue, BEHIND, usize::MAX);
        assert_eq!(queue.capacity().messages, 0, "stalled messages use capacity during a retry");
        let mut excess = Vec::new();
        queue.moved(0, 0, 1);
        queue.stall(BEHIND, &[(DeadLetters { first: 1, ..runs[0] }, FULL)], &mut excess);
        assert_eq!((excess, queue.capacity().messages), (vec![], 1), "one could");
        assert!(queue.is_too_small_for(41) && !queue.is_too_small_for(40));
    }
}

#[test]
fn refused_messages_are_not_held_beyond_the_limit() {
    let settings = QueueSettings { overflow: Overflow::RejectPublishDlx, ..with_dead_letters(Some(1)) };
    let mut queue = TestQueue::default();
    queue.set_settings(settings);
    let count = KEPT_MIN as u32 + 5;
    push(&mut queue, count);
    queue.remove_excess(1, count - 1);
    assert_eq!(stall_all(&mut queue, Line::New, FULL), [(KEPT_MIN + 1, KEPT_MIN + 4)]);
    take_any(&mut queue, 1);
    queue.reject(0, 0, Reason::Rejected);
    assert_eq!(stall_all(&mut queue, Line::New, FULL), [], "that one was never reported");
}

#[test]
fn backlog_of_dead_letters_throttles_publishers() {
    let mut queue = TestQueue::default();
    queue.set_settings(with_dead_letters(Some(0)));
    push(&mut queue, 10_000);
    assert!(!queue.has_too_many_drops());
    push(&mut queue, 1);
    assert!(queue.has_too_many_drops());
    take_untried(&mut queue, 1);
    assert!(!queue.has_too_many_drops());
    let mut queue = dead_lettering();
    push(&mut queue, 20_000);
    take_any(&mut queue, 20_000);
    queue.reject(0, 19_999, Reason::Rejected);
    assert!(!queue.has_too_many_drops(), "publishers are not to blame");
}

#[test]
fn refused_message_is_dead_lettered_although_it_is_newest() {
    let mut queue = TestQueue::default();
    let overflow = Overflow::RejectPublishDlx;
    queue.set_settings(QueueSettings { overflow, max_length: Some(2), ..with_dead_letters(None) });
    let mut refused = Vec::new();
    queue.refuse(chunk(0, 4).bytes(), 4, &mut refused);
    assert_eq!(refused, [2, 3]);
    push(&mut queue, 4);
    queue.remove_excess(2, 2);
    assert_eq!(take_any(&mut queue, 9), [0, 1]);
    assert_eq!(take_untried(&mut queue, usize::MAX), [run(2, 3, Reason::MaxLength)]);
    push(&mut queue, 1);
    assert_eq!(take_any(&mut queue, 9), [4]);
}

#[test]
fn stalled_messages_count_while_they_are_stalled() {
    let mut queue = TestQueue::default();
    let settings = QueueSettings {
        overflow: Overflow::RejectPublish,
        max_length_bytes: Some(20),
        dead_letter_strategy: Some(DeadLetterStrategy::AtLeastOnce),
        ..with_dead_letters(Some(3))
    };
    queue.set_settings(settings);
    push(&mut queue, 2);
    take_any(&mut queue, 2);
    queue.reject(0, 1, Reason::Rejected);
    let mut refused = Vec::new();
    queue.refuse(chunk(2, 2).bytes(), 2, &mut refused);
    assert_eq!(refused, [0, 1], "16 of 20 bytes are taken");
}
