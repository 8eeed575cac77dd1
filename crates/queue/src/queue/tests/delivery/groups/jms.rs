//! Groups in a queue that is not declared for them: what the model does not reach.

use posthouse_model::queue_record::delays::DelayRange;

use crate::queue::tests::delivery::groups::*;

#[test]
fn tracking_lasts_from_the_first_group_to_the_last_consumer() {
    let mut queue = TestQueue::default();
    join(&mut queue, 1, 0);
    publish(&mut queue, "--");
    assert_eq!((take_as(&mut queue, 1, 9).0, queue.has_groups()), (vec![0, 1], false));
    publish(&mut queue, "a");
    publish(&mut queue, "--");
    assert_eq!((take_as(&mut queue, 1, 9).0, queue.has_groups()), (vec![2, 3, 4], true));
    queue.set_settings(QueueSettings::default());
    assert!(queue.has_groups(), "a policy has changed");
    queue.settle(0, 4);
    queue.consumers.remove(1);
    queue.leave_groups(1);
    assert!(!queue.has_groups());
}

#[test]
fn groups_are_known_without_delivering_or_reading_them() {
    let (mut queue, mut writes) = (TestQueue::default(), Vec::new());
    publish(&mut queue, "--");
    assert!(!queue.may_have_groups());
    publish(&mut queue, "-a");
    queue.plan_page_out(0, usize::MAX, &mut writes);
    (0..).zip(&writes).for_each(|(at, write)| queue.written(write.first_seq, at, true));
    assert!(queue.may_have_groups() && !queue.has_groups());
    assert_eq!([0, 2].map(|first| queue.end_without_groups(first)), [Some(2), None]);
}

#[test]
fn pins_are_bounded() {
    let mut queue = TestQueue::default();
    join(&mut queue, 1, 0);
    let names: Vec<_> = (0..=10_000).chain([1, 0]).map(|group| Some(FieldValue::I32(group))).collect();
    queue.push_shared(0, Arc::new(records_of(0, &names)), Persistence::Transient, 0, &mut Vec::new());
    take_as(&mut queue, 1, 10_001);
    queue.settle(0, 10_000);
    join(&mut queue, 2, 0);
    assert_eq!(take_as(&mut queue, 2, 1).0, [10_002]);
}

#[test]
fn search_skips_a_bounded_number_of_matches_and_discards_none_of_them() {
    let mut queue = TestQueue::default();
    (1..=2).for_each(|id| join_selecting(&mut queue, id, "JMSXGroupID <> 'x'", Mode::Discard));
    publish(&mut queue, &format!("aax{}b", "a".repeat(WINDOW_MESSAGES - 1)));
    assert_eq!((take_as(&mut queue, 1, 1).0, take_as(&mut queue, 2, 1).0), (vec![0], vec![]));
    let (taken, woken) = take_as(&mut queue, 1, 2);
    assert!(taken == [1, 3] && woken.contains(&2), "{taken:?} {woken:?}");
    assert_eq!(take_as(&mut queue, 2, 1).0, [WINDOW_MESSAGES as Seq + 2]);
    assert_eq!(queue.ready(), WINDOW_MESSAGES as u64 - 2);
}

#[test]
fn new_leader_pins_a_group_to_its_holder() {
    let mut queue = TestQueue::default();
    publish(&mut queue, "baa");
    queue.mark_delivered(1, 1, &mut Vec::new());
    queue.restore_groups((1, 1), 0, &records(0, &["b", "a", "a"]));
    (1..=2).for_each(|id| join(&mut queue, id, 0));
    queue.restore_holder(2, 1, 1, &mut Vec::new());
    queue.settle(1, 1);
    assert_eq!([1, 2].map(|id| take_as(&mut queue, id, 9).0), [[0], [2]]);
}

#[test]
fn retry_from_before_a_restart_is_not_overtaken() {
    let mut queue = TestQueue::default();
    let delayed_retry = DelayedRetry { kind: Some(RetryType::Failed), min_ms: Some(80), max_ms: None };
    queue.set_settings(QueueSettings { delayed_retry, ..QueueSettings::default() });
    publish(&mut queue, "aa");
    queue.first.redelivered_below = 1;
    queue.restore_delays(&[DelayRange { first: 0, last: 0, due_ms: 50 }], 0);
    join(&mut queue, 1, 0);
    assert_eq!((queue.delayed(), take_as(&mut queue, 1, 9).0), (1, vec![0, 1]));
}

#[test]
fn single_active_consumer_takes_over_the_pins() {
    let mut queue = TestQueue::default();
    queue.set_settings(QueueSettings { single_active_consumer: true, ..QueueSettings::default() });
    join(&mut queue, 1, 0);
    publish(&mut queue, "aa");
    assert_eq!(take_as(&mut queue, 1, 1).0, [0]);
    join(&mut queue, 2, 5);
    assert_eq!((settle(&mut queue, &[0]), take_as(&mut queue, 2, 1).0), (vec![2], vec![1]));
}

#[test]
fn consumers_of_one_search_do_not_replace_each_others_page() {
    let (mut queue, mut writes) = (TestQueue::default(), Vec::new());
    (1..=3).for_each(|id| join_selecting(&mut queue, id, "TRUE", Mode::Take));
    ["ab", "a", "b"].iter().for_each(|groups| drop(publish(&mut queue, groups)));
    assert_eq!([1, 2, 3].map(|id| take_as(&mut queue, id, 1).0), [vec![0], vec![1], vec![]]);
    queue.plan_page_out(0, usize::MAX, &mut writes);
    (0..).zip(&writes).for_each(|(at, write)| queue.written(write.first_seq, at, true));
    let taken = [1, 2, 1, 2, 1, 2].map(|id| {
        for (first_seq, at) in queue.wanted_by_searches() {
            queue.read_for_searches(first_seq, at.map(|at| &writes[at as usize].chunk), &mut Vec::new());
        }
        take_as(&mut queue, id, 1).0
    });
    assert_eq!(taken.concat(), [2, 3]);
}
