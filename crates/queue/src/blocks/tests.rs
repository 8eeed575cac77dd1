//! Pages compared with a plain list, and what is done under a queue's lock.

use std::cell::Cell;
use std::sync::Arc;

use posthouse_model::ids::{Lsn, QueueId};
use posthouse_model::message::chunk::{Chunk, ChunkBuilder};
use posthouse_model::queue_settings::QueueSettings;
use proptest::prelude::*;

use super::pages::PAGE;
use super::*;
use crate::backlog::Recovered;
use crate::chunks::Persistence;
use crate::stream::{self, Stream};

thread_local! {
    /// How many items of pages this thread has read or copied.
    pub(super) static TOUCHED: Cell<usize> = const { Cell::new(0) };
}

fn touched<T>(work: impl FnOnce() -> T) -> (T, usize) {
    let before = TOUCHED.get();
    (work(), TOUCHED.get() - before)
}

/// Where in the list, of 256 parts, and how many items.
#[derive(Clone, Copy, Debug)]
enum Step {
    Push(usize),
    Insert(u8, usize),
    Remove(u8, usize),
    /// Leaves one item of so many.
    Thin(usize),
    Change(u8),
    Clone,
}

fn step() -> impl Strategy<Value = Step> {
    let place = || prop_oneof![Just(0), Just(u8::MAX), any::<u8>()];
    prop_oneof![
        (0..3 * PAGE).prop_map(Step::Push),
        (place(), 0..PAGE).prop_map(|(place, count)| Step::Insert(place, count)),
        (place(), 0..2 * PAGE).prop_map(|(place, count)| Step::Remove(place, count)),
        (2..20usize).prop_map(Step::Thin),
        place().prop_map(Step::Change),
        Just(Step::Clone),
    ]
}

proptest! {
    #![proptest_config(crate::test_cases())]

    #[test]
    fn pages_are_a_list_whose_clones_never_change(steps in prop::collection::vec(step(), 1..16)) {
        let (mut pages, mut list, mut clones) = (Pages::default(), Vec::new(), Vec::new());
        let mut values = 0u32..;
        for step in steps {
            let index = |place: u8, len: usize| len * usize::from(place) / usize::from(u8::MAX);
            match step {
                Step::Push(count) => for value in values.by_ref().take(count) {
                    pages.push_back(value);
                    list.push(value);
                },
                Step::Insert(place, count) => for value in values.by_ref().take(count) {
                    pages.insert(index(place, list.len()), value);
                    list.insert(index(place, list.len()), value);
                },
                Step::Remove(place, count) => for _ in 0..count.min(list.len()) {
                    let at = index(place, list.len() - 1);
                    prop_assert_eq!(pages.remove(at), Some(list.remove(at)));
                },
                Step::Thin(every) => for at in (0..list.len()).rev().filter(|at| at % every > 0) {
                    prop_assert_eq!(pages.remove(at), Some(list.remove(at)));
                },
                Step::Change(place) => {
                    let (at, value) = (index(place, list.len()), values.next().unwrap());
                    let former = pages.get_mut(at).map(|it| std::mem::replace(it, value));
                    prop_assert_eq!(former, list.get_mut(at).map(|it| std::mem::replace(it, value)));
                }
                Step::Clone => clones.push((pages.clone(), list.clone())),
            }
            prop_assert_eq!((pages.len(), pages.is_empty()), (list.len(), list.is_empty()));
            prop_assert_eq!((pages.front(), pages.back()), (list.first(), list.last()));
            prop_assert!((list.len()..=4 * list.len() + 2 * PAGE).contains(&pages.capacity()));
            prop_assert!((0..=list.len()).all(|at| pages.get(at) == list.get(at)));
            let mut places = vec![0; values.start as usize];
            list.iter().enumerate().for_each(|(at, value)| places[*value as usize] = at);
            for at in (0..list.len()).step_by(PAGE / 4).chain([list.len()]) {
                prop_assert!(pages.iter_from(at).eq(&list[at..]));
                prop_assert_eq!(pages.partition_point(|value| places[*value as usize] < at), at);
            }
        }
        prop_assert!(clones.iter().all(|(pages, list)| pages.iter().eq(list)));
    }
}

type TestMachine = Machine<u64, u32>;

/// Messages of each block.
const SPAN: u32 = 2;

fn chunk() -> Arc<Chunk> {
    let mut builder = ChunkBuilder::default();
    (0..SPAN).for_each(|_| builder.push(0, 1, b"\0\x01q", b"", b"x"));
    Arc::new(builder.finish())
}

/// Returns a queue and a stream of so many blocks, whose places are their first numbers.
fn on_disk(blocks: u64) -> [TestMachine; 2] {
    let next_seq = blocks * Seq::from(SPAN);
    let firsts = || (0..next_seq).step_by(SPAN as usize);
    let chunks = firsts().map(|first| Held::recovered(first, SPAN, None, PageState::Stored(first))).collect();
    let mut queue = Queue::default();
    queue.recover_backlog(0, Recovered { chunks, next_seq, redelivered_below: 0 });
    let block = |first_seq| Block {
        first_seq,
        span: SPAN,
        bytes: 100,
        first_ms: 1,
        last_ms: 1,
        settled: None,
        shares: Default::default(),
        stored: Some((first_seq, SPAN)),
    };
    let found =
        stream::Recovered { floor: 0, next_seq, blocks: firsts().map(block).collect(), recent: Vec::new() };
    [Machine::Queue(queue), Machine::Stream(Box::new(Stream::recover(QueueSettings::default(), found)))]
}

fn moved(machine: &mut TestMachine, first_seq: Seq, location: u64) {
    match machine {
        Machine::Queue(queue) => queue.written(first_seq, location, true),
        Machine::Stream(stream) => stream.written(first_seq, SPAN, location),
    }
}

#[test]
fn work_under_the_lock_does_not_grow_with_the_queue() {
    let counts = |blocks: u64| {
        on_disk(blocks).map(|mut machine| {
            machine.push_shared(0, chunk(), Persistence::Persistent, 0, &mut Vec::new());
            let (_, migration) = touched(|| match &mut machine {
                Machine::Queue(queue) => {
                    queue.close_tails_below(Lsn::MAX);
                    queue.close_transient_tails();
                }
                Machine::Stream(stream) => stream.plan_migration(Lsn::MAX, &mut Vec::new()),
            });
            let (all, walk) = touched(|| machine.blocks());
            let (_, shares) = touched(|| machine.shares_beside_blocks(|_, _| {}));
            let (states, checkpoint) = touched(|| machine.states(QueueId(1), 0, 0));
            let (copy, snapshot) = touched(|| machine.copy(QueueId(1), 0));
            let (_, change) = touched(|| moved(&mut machine, 0, 1));
            let listed =
                [all.stored().count(), states.finish()[0].blocks.len(), copy.finish()[0].blocks.len() - 1];
            assert_eq!(listed, [blocks as usize; 3]);
            [migration, walk, shares, checkpoint, snapshot, change]
        })
    };
    let [short, long] = [2, 200].map(|pages| counts((pages * PAGE - 2) as u64));
    assert_eq!(short, long);
    assert!(long.as_flattened().iter().all(|count| *count < PAGE + 16), "{long:?}");
}

#[test]
fn states_are_those_of_the_instant_at_which_they_were_taken() {
    let end = 3 * PAGE as Seq * Seq::from(SPAN);
    for mut machine in on_disk(3 * PAGE as u64) {
        machine.push_shared(0, chunk(), Persistence::Persistent, 0, &mut Vec::new());
        match &mut machine {
            Machine::Queue(queue) => queue.close_tails_below(Lsn::MAX),
            Machine::Stream(stream) => stream.plan_migration(Lsn::MAX, &mut Vec::new()),
        }
        let expected = machine.states(QueueId(1), 0, 0).finish();
        assert_eq!((expected[0].covered, expected[0].blocks.len()), (end, 3 * PAGE));
        let taken = machine.states(QueueId(1), 0, 0);
        [end / 2, end].into_iter().for_each(|first_seq| moved(&mut machine, first_seq, 7));
        match &mut machine {
            Machine::Queue(queue) => _ = queue.first.chunks.settle(0, end / 3, &mut Vec::new()),
            Machine::Stream(stream) => _ = stream.remove_first(end / 3 + 1, &mut Vec::new()),
        }
        let later = machine.states(QueueId(1), 0, 0).finish().remove(0);
        assert_eq!((later.floor, later.covered), (end / 3 + 1, end + Seq::from(SPAN)));
        assert_eq!(taken.finish(), expected);
    }
}

#[test]
fn messages_that_were_moving_are_not_settled_in_a_state() {
    let [Machine::Queue(mut queue), _] = on_disk(1) else { unreachable!() };
    queue.first.chunks.mark_moving(0, 0);
    let blocks = queue.blocks();
    queue.first.chunks.settle_moving(0, 0, &mut Vec::new());
    let has_settled = |blocks: &Blocks<u64>| blocks.in_places(|_| true).any(|block| block.settled.is_some());
    assert_eq!((has_settled(&blocks), has_settled(&queue.blocks())), (false, true));
}
