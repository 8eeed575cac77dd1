//! Consumers with a selector, and browsers: against the model of a state per message, and who is woken.

use std::collections::BTreeMap;

use posthouse_model::args::selection::{Mode, Selection};
use posthouse_model::field::FieldTable;
use posthouse_model::ids::backlog_of;
use posthouse_model::text::selector::{Dialect, Selector};

use super::delays::model::{self, Fate, World, sized_header};
use crate::queue::browse::Which;
use crate::queue::tests::*;

/// Each matches the sizes in a range. Two of them share a search.
const SELECTING: [(Mode, u64, u64); 7] = [
    (Mode::Take, 0, 2),
    (Mode::Take, 0, 2),
    (Mode::Take, 2, 6),
    (Mode::Take, 8, 8),
    (Mode::Browse, 0, 8),
    (Mode::Browse, 3, 5),
    (Mode::Discard, 1, 7),
];

fn add(queue: &mut TestQueue, id: u64, seen: &[Seq]) {
    let (mode, from, to) = SELECTING[id as usize];
    let selector = Selector::parse_as(&format!("size BETWEEN {from} AND {to}"), Dialect::Jms).ok();
    queue.add_selecting(
        id,
        id as u32,
        false,
        Selection { selector, mode, arguments: FieldTable::default() },
        seen,
    );
}

/// Takes messages turn by turn, and reads what the search waits for.
fn take_selected(queue: &mut TestQueue, disk: &Disk, id: u64, count: u32, settle: bool) -> Vec<Run> {
    let mut runs: Vec<Run> = Vec::new();
    loop {
        let (from, left) = (runs.len(), count - runs.iter().map(|run| run.count).sum::<u32>());
        if left == 0 {
            return runs;
        }
        match queue.take(id, Limits { messages: left, bytes: 300 }, settle, &mut runs, &mut Vec::new()).0 {
            TakeEnd::Parked if runs.len() == from => return runs,
            TakeEnd::NeedsPageIn => {
                for (first_seq, location) in queue.wanted_by_searches() {
                    queue.read_for_searches(
                        first_seq,
                        Some(&disk.stored[&location.unwrap()]),
                        &mut Vec::new(),
                    );
                }
            }
            TakeEnd::Parked | TakeEnd::Limit | TakeEnd::Searching => {}
        }
    }
}

#[derive(Clone, Debug)]
enum Step {
    Other(model::Step),
    Select(u64, u32, bool),
    /// The consumer leaves, and comes back.
    Renew(u64),
    /// A client has a message from an earlier leader.
    Hold(usize),
    Lose(usize),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        60 => model::step().prop_map(Step::Other),
        30 => (0..6u64, 1..12u32, prop::bool::weighted(0.2)).prop_map(|(id, n, settle)| Step::Select(id, n, settle)),
        1 => Just(Step::Select(6, u32::MAX, false)),
        3 => (0..6u64).prop_map(Step::Renew),
        1 => any::<usize>().prop_map(Step::Hold),
        1 => any::<usize>().prop_map(Step::Lose),
    ]
}

/// The last message of each backlog that each browser has got, and how far it has looked.
#[derive(Default)]
struct Browsed {
    got: BTreeMap<(u64, u8), Seq>,
    passed: BTreeMap<(u64, u8), Seq>,
}

fn ready(world: &World) -> Vec<Seq> {
    world.waiting().into_iter().filter(|seq| world.messages[seq].fate == Fate::Ready).collect()
}

fn select(world: &mut World, browsed: &mut Browsed, (id, count, settle): (u64, u32, bool)) {
    let (mode, from, to) = SELECTING[id as usize];
    let (matching, others): (Vec<Seq>, _) =
        ready(world).into_iter().partition(|seq| (from..=to).contains(&world.messages[seq].bytes));
    let runs = take_selected(&mut world.queue, &world.disk, id, count, settle);
    let got: Vec<Seq> = runs.iter().flat_map(|run| run.first_seq..=run.last_seq()).collect();
    if mode == Mode::Browse {
        // It may have passed messages that were not ready then, but none that arrived after its last turn.
        let is_new =
            |seen: &BTreeMap<_, Seq>, seq| seen.get(&(id, backlog_of(seq))).is_none_or(|&last| seq > last);
        let allowed = matching.iter().copied().filter(|&seq| is_new(&browsed.got, seq));
        let expected = allowed.filter(|&seq| is_new(&browsed.passed, seq) || got.contains(&seq));
        assert_eq!(got, expected.take(count as usize).collect::<Vec<_>>());
        browsed.got.extend(got.iter().map(|&seq| ((id, backlog_of(seq)), seq)));
        browsed.passed.extend(world.messages.keys().map(|&seq| ((id, backlog_of(seq)), seq)));
        return;
    }
    assert_eq!(got, matching[..matching.len().min(count as usize)]);
    for (run, (seq, record)) in runs.iter().flat_map(|run| run.records().map(move |record| (run, record))) {
        let message = world.messages.get_mut(&seq).unwrap();
        assert_eq!(
            (record.body().len() as u64, run.attempts.failed, run.attempts.acquired, run.redelivered),
            (message.bytes, message.failed, message.acquired, message.had)
        );
        (message.fate, message.had) = (Fate::Unacked, true);
    }
    world.messages.retain(|seq, _| !(settle && got.contains(seq)));
    if mode == Mode::Discard {
        world.remove(others);
    }
}

fn apply(world: &mut World, browsed: &mut Browsed, step: Step) {
    match step {
        Step::Other(step) => world.apply(step),
        Step::Select(id, count, settle) => select(world, browsed, (id, count, settle)),
        Step::Renew(id) => {
            world.queue.consumers.remove(id);
            world.queue.remove_selecting(id);
            let seen: Vec<Seq> = browsed.got.range((id, 0)..=(id, u8::MAX)).map(|(_, &seq)| seq).collect();
            add(&mut world.queue, id, &seen);
        }
        Step::Hold(at) => {
            let ready = ready(world);
            let Some(&seq) = ready.get(at % ready.len().max(1)) else { return };
            let (before, mut claimed) = (world.queue.backlog_with(seq).unwrap().cursor, Vec::new());
            world.queue.mark_delivered(seq, seq, &mut claimed);
            assert_eq!(claimed, [(seq, seq)]);
            // Those that the cursor has passed count as delivered before, unless they are known to be new.
            let after = world.queue.backlog_with(seq).unwrap().cursor;
            let views = world.queue.peek(Which::Ready, first_in_order(world), usize::MAX, |_| 1);
            for run in views.iter().flat_map(|view| &view.ready).filter(|run| run.redelivered) {
                let passed = world
                    .messages
                    .range_mut(before..after)
                    .filter(|(seq, _)| (run.first..=run.last).contains(seq));
                passed.for_each(|(_, message)| message.had = true);
            }
            let message = world.messages.get_mut(&seq).unwrap();
            (message.fate, message.had) = (Fate::Unacked, true);
        }
        Step::Lose(at) => {
            let chunks: Vec<_> =
                world.queue.first.held().map(|held| held.first_seq..held.end_seq()).collect();
            let Some(chunk) = chunks.get(at % chunks.len().max(1)) else { return };
            let lost = world.messages.extract_if(chunk.clone(), |_, _| true).count();
            assert_eq!(world.queue.lost(chunk.start, &mut Vec::new()), lost as u64);
        }
    }
}

/// The number with which the backlog of the highest priority begins.
fn first_in_order(world: &World) -> Seq {
    posthouse_model::ids::first_of_backlog(world.queue.backlog_at(0))
}

proptest! {
    #![proptest_config(crate::test_cases())]

    #[test]
    fn selectors_and_browsers_agree_with_a_state_per_message(steps in prop::collection::vec(step(), 1..150)) {
        let (mut world, mut browsed) = (World::new(), Browsed::default());
        (0..SELECTING.len() as u64).for_each(|id| add(&mut world.queue, id, &[]));
        for (number, step) in steps.into_iter().enumerate() {
            apply(&mut world, &mut browsed, step);
            world.pass_time();
            world.check();
            // Listing closes the tails, so that is not done every time.
            if number % 8 == 0 {
                let unacked = world.messages.iter().filter(|(_, message)| message.fate == Fate::Unacked);
                let mut listed: Vec<Seq> = (0..).map_while(|n| world.queue.nth(Which::Unacknowledged, n)).collect();
                listed.sort_unstable();
                prop_assert_eq!(listed, unacked.map(|(&seq, _)| seq).collect::<Vec<_>>());
            }
        }
    }
}

/// Publishes messages of these sizes one by one. Returns who is woken.
fn publish(queue: &mut TestQueue, sizes: impl IntoIterator<Item = u8>) -> Vec<u32> {
    let mut wakes = Vec::new();
    for size in sizes {
        let mut records = ChunkBuilder::default();
        records.push(0, 0, b"\0\x01q", &sized_header(size, None).1, b"");
        queue.push_copied(0, records.bytes(), 1, Persistence::Transient, 0, &mut wakes);
    }
    wakes
}

fn seqs(queue: &mut TestQueue, id: u64) -> Vec<Seq> {
    let runs = take_selected(queue, &Disk::default(), id, u32::MAX, false);
    runs.iter().flat_map(|run| run.first_seq..=run.last_seq()).collect()
}

#[test]
fn consumers_with_one_selector_are_woken_in_turn_and_for_requeued_messages() {
    let mut queue = TestQueue::default();
    for id in [0, 1] {
        add(&mut queue, id, &[]);
        assert!(seqs(&mut queue, id).is_empty());
    }
    for (seq, id) in [0, 1, 0].into_iter().enumerate() {
        assert_eq!(publish(&mut queue, [1]), [id]);
        assert_eq!(seqs(&mut queue, id.into()), [seq as u64]);
    }
    let mut wakes = Vec::new();
    queue.release(1, 1, &mut wakes);
    // The one that was woken has no credit, and leaves its turn.
    queue.block_selecting(1);
    queue.wake(&mut wakes);
    assert_eq!((wakes, seqs(&mut queue, 0)), (vec![1, 0], vec![1]));
}

#[test]
fn messages_that_stay_cost_no_memory_each_and_are_compared_once() {
    let mut queue = TestQueue::default();
    add(&mut queue, 0, &[]);
    for _ in 0..1000 {
        publish(&mut queue, [7]);
        let (end, _) = queue.take(0, ALL, false, &mut Vec::new(), &mut Vec::new());
        assert_eq!(end, TakeEnd::Parked, "a turn is too short for the earlier messages");
    }
    assert_eq!(queue.first.held().count(), 0, "all are in the open tail");
    publish(&mut queue, (0..2000).map(|number| if number % 2 == 0 { 1 } else { 7 }));
    let mut wakes = Vec::new();
    add(&mut queue, 3, &[]);
    assert_eq!(
        (queue.take(3, ALL, false, &mut Vec::new(), &mut wakes).0, wakes),
        (TakeEnd::Searching, vec![3])
    );
    let taken = seqs(&mut queue, 0);
    taken.iter().for_each(|&seq| _ = queue.settle(seq, seq));
    assert_eq!((taken.len(), queue.ready()), (1000, 2000));
    assert!(queue.first.timed.is_none() && queue.first.returned.is_empty());
    for id in [0, 3] {
        queue.remove_selecting(id);
    }
    assert!(queue.common.searches.is_none());
}

#[test]
fn browser_is_no_consumer_and_waits_for_no_single_active_one() {
    let mut queue = TestQueue::default();
    queue.set_settings(QueueSettings { single_active_consumer: true, ..QueueSettings::default() });
    add(&mut queue, 4, &[]);
    assert!(queue.consumers.is_empty());
    for id in [2, 3] {
        add(&mut queue, id, &[]);
    }
    publish(&mut queue, [8, 3, 3]);
    assert_eq!([3, 4, 2].map(|id| seqs(&mut queue, id)), [vec![], vec![0, 1, 2], vec![1, 2]]);
    assert!(!queue.consumers.remove(4) && queue.consumers.remove(2));
    assert_eq!((queue.consumers.len(), seqs(&mut queue, 3)), (1, vec![0]));
}
