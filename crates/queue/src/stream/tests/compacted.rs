//! Compaction and floors compared with a plain list of messages, whatever happens in the middle of a pass.

use std::collections::{BTreeSet, VecDeque};

use foldhash::fast::FixedState;
use posthouse_model::ids::QueueId;
use posthouse_model::queue_record::{Payload, QueueRecord};
use posthouse_model::queue_settings::topic::{
    Cleanup, CompressionType, KEY_HEADER, TOMBSTONE_HEADER, TopicSettings,
};
use proptest::test_runner::RngSeed;

use super::compressing::{ORIGINALS, compress, unpack};
use super::*;
use crate::durable::restore::restore_stream;
use crate::durable::{DurableQueue, Segments};
use crate::machine::Machine;
use crate::stream::compaction::{Keys, Owner, Rewrite, compact};
use crate::stream::transactions::Turn;

const TOMBSTONE_MS: u64 = 50_000;

/// The reader that goes on through all steps. Another one, for checks, reads everything.
const SLOW: ConsumerId = 1;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Fate {
    Committed,
    Open,
    Aborted,
}

/// A message: its key, and the bytes of its value; none for a tombstone.
type Message = (Option<u32>, Option<usize>);

#[derive(Clone, Debug)]
enum Step {
    Push {
        messages: Vec<Message>,
        is_transactional: bool,
    },
    Decide {
        commits: bool,
    },
    /// Whether batches arrive as packs from now on.
    Pack(bool),
    Wait(u64),
    PageOut,
    /// A page-out that is planned now, and reported with the next such step.
    SlowPageOut,
    Relocate,
    RemoveFirst(u64),
    Take(u32),
    /// Within a pass, the crash is only imagined.
    Crash,
    /// A pass that has so many bytes for keys, with what happens before each of its calls; `None` fails the call.
    Pass(usize, Vec<Option<Step>>),
}

struct Topic {
    rig: Rig,
    has_segments: bool,
    now_ms: u64,
    model: Vec<(Message, u64, Fate)>,
    /// The removal in the log.
    removed: Option<(Seq, Seq)>,
    serial: u64,
    unreported: Vec<directory::ToStore>,
    script: VecDeque<Option<Step>>,
    read_slowly: Vec<Seq>,
    packs: bool,
    costs: Costs,
}

#[derive(Default)]
struct Costs {
    reads: usize,
    repacks: usize,
    table_bytes: usize,
}

struct Disk<'a>(&'a BTreeMap<u64, (Seq, Arc<Chunk>)>);

impl Segments<u64> for Disk<'_> {
    fn bytes(&self, at: u64) -> u32 {
        self.0[&at].1.bytes().len() as u32
    }

    fn read(&mut self, _: Seq, at: u64) -> Option<Arc<Chunk>> {
        Some(self.0[&at].1.clone())
    }
}

fn append(builder: &mut ChunkBuilder, seq: Seq, (key, value): Message, ms: u64) {
    // A string and a byte array are the same key.
    let kind = if seq.is_multiple_of(2) { FieldValue::LongStr } else { FieldValue::Bytes };
    let key = key.map(|key| (KEY_HEADER.to_owned(), kind(key.to_le_bytes().into())));
    let mark = value.is_none().then(|| (TOMBSTONE_HEADER.to_owned(), FieldValue::Bool(true)));
    let (mut table, plain) = (Vec::new(), header(None));
    FieldTable(key.into_iter().chain(mark).collect()).encode(&mut table);
    let header = HeaderView::parse(&plain).unwrap().with_headers(Some(&table));
    let route = [&[0, 8][..], &seq.to_le_bytes()].concat();
    builder.push(1, ms, &route, &header, &vec![0; value.unwrap_or(0)]);
}

/// Takes once. Returns the numbers, and whether there may be more.
fn take(rig: &mut Rig, id: ConsumerId, messages: u32) -> (Vec<Seq>, bool) {
    let (mut runs, mut seqs) = (Vec::<Run>::new(), Vec::new());
    let end = rig.stream.take(id, crate::delivery::run::Limits { messages, bytes: usize::MAX }, &mut runs);
    if let Some(unpacking) = rig.stream.unpacking_for(id) {
        unpacking.run(unpack);
        rig.stream.unpacked(id);
    }
    for run in runs {
        let mut offset = run.offset;
        for seq in run.first_seq..=run.last_seq() {
            let record = run.chunk.record_at(offset).unwrap();
            assert_eq!(record.route()[2..], seq.to_le_bytes(), "the record of another message");
            offset += record.len() as u32;
            seqs.push(seq);
        }
    }
    rig.read();
    (seqs, end != TakeEnd::Parked)
}

fn read_all(rig: &mut Rig) -> BTreeSet<Seq> {
    let options = ReaderOptions { start: StreamOffset::First, is_uncommitted: true, ..Default::default() };
    rig.stream.add_reader(2, 2, options, &mut Vec::new()).unwrap();
    let (mut all, mut has_more) = (Vec::new(), true);
    while has_more {
        let (seqs, more) = take(rig, 2, 1000);
        all.extend(seqs);
        has_more = more;
    }
    rig.stream.remove_reader(2, &mut Vec::new());
    assert!(all.is_sorted_by(|one, next| one < next), "{all:?}");
    all.into_iter().collect()
}

impl Topic {
    fn new(has_segments: bool, topic: TopicSettings) -> Self {
        ORIGINALS.take();
        let mut rig = Rig::new(UNLIMITED);
        rig.stream.set_settings(QueueSettings { topic, ..QueueSettings::default() });
        rig.add(SLOW, StreamOffset::First, None);
        let (model, removed, unreported, script, read_slowly) = Default::default();
        Self {
            rig,
            has_segments,
            now_ms: 1 << 30,
            model,
            removed,
            serial: 1,
            unreported,
            script,
            read_slowly,
            packs: false,
            costs: Costs::default(),
        }
    }

    fn turn(&self) -> Turn {
        Turn { producer: 7, epoch: 0, serial: self.serial }
    }

    fn push(&mut self, messages: &[Message], is_transactional: bool) {
        let (mut builder, first) = (ChunkBuilder::default(), self.model.len() as Seq);
        let fate = if is_transactional { Fate::Open } else { Fate::Committed };
        for (seq, message) in (first..).zip(messages) {
            append(&mut builder, seq, *message, self.now_ms);
            self.model.push((*message, self.now_ms, fate));
        }
        if is_transactional {
            self.rig.stream.begin_transaction(self.turn(), self.now_ms).unwrap();
            self.rig.stream.note_uncommitted(7, first, builder.count());
        }
        let plain = builder.finish();
        let chunk = self.packs.then(|| compress(&plain)).flatten().unwrap_or(plain);
        match messages.len() % 2 {
            0 => self.rig.stream.push_shared(Arc::new(chunk), 1, &mut Vec::new()),
            _ => self.rig.stream.push_copied(chunk.bytes(), chunk.count(), 1, &mut Vec::new()),
        };
    }

    fn decide(&mut self, commits: bool) {
        self.rig.stream.end_transaction(self.turn(), commits, self.now_ms, &mut Vec::new());
        self.serial += 1;
        let open = self.model.iter_mut().filter(|(.., fate)| *fate == Fate::Open);
        open.for_each(|(.., fate)| *fate = if commits { Fate::Committed } else { Fate::Aborted });
    }

    fn write(&mut self, first_seq: Seq, chunk: Arc<Chunk>) -> u64 {
        self.rig.next_location += 1;
        self.rig.segments.insert(self.rig.next_location, (first_seq, chunk));
        self.rig.next_location
    }

    /// Returns what a start would find after a checkpoint of this moment.
    fn recovered(&mut self) -> Rig {
        let stream = std::mem::replace(&mut self.rig.stream, Stream::new(QueueSettings::default()));
        let machine = Machine::Stream(Box::new(stream));
        let checkpoint = machine.states(QueueId(1), 0, 0).finish().remove(0);
        let Machine::Stream(stream) = machine else { unreachable!() };
        self.rig.stream = *stream;
        let first = checkpoint.covered;
        let mut state = DurableQueue::from_checkpoint(checkpoint);
        for (seq, (message, ms, _)) in (0..).zip(&self.model).skip(first as usize) {
            let mut builder = ChunkBuilder::default();
            append(&mut builder, seq, *message, *ms);
            state.apply(QueueRecord::Enqueued {
                first: seq,
                count: 1,
                messages: Payload::Copy(builder.bytes()),
            });
        }
        state.apply(QueueRecord::Removed(Vec::from_iter(self.removed).into()));
        state.close();
        state.retain(|chunk| chunk.live() > 0);
        let settings = self.rig.stream.settings().clone();
        let (stream, unknown_notes) = restore_stream(settings, state, &mut Disk(&self.rig.segments));
        assert_eq!((unknown_notes, stream.floor()), (0, self.rig.stream.floor()));
        let mut segments = self.rig.segments.clone();
        segments.retain(|at, _| stream.blocks().any(|block| block.stored.is_some_and(|(it, _)| it == *at)));
        Rig { stream, segments, next_location: self.rig.next_location, ..Rig::new(UNLIMITED) }
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Push { messages, is_transactional } => self.push(&messages, is_transactional),
            Step::Decide { commits } => self.decide(commits),
            Step::Pack(packs) => self.packs = packs,
            Step::Wait(ms) => self.now_ms += ms,
            Step::RemoveFirst(count) => {
                let floor = (self.rig.stream.floor() + count).min(self.rig.stream.next_seq());
                self.removed = self.rig.stream.remove_first(floor, &mut Vec::new());
            }
            Step::Take(messages) => self.read_slowly.extend(take(&mut self.rig, SLOW, messages).0),
            Step::Pass(max_bytes, script) => {
                self.script = script.into();
                self.pass(max_bytes);
                self.script.clear();
            }
            _ if !self.has_segments => {}
            Step::PageOut => self.rig.page_out(0),
            Step::SlowPageOut => {
                for write in std::mem::take(&mut self.unreported) {
                    let chunk = join(&write.pieces);
                    let location = self.write(write.first_seq, chunk.clone());
                    self.rig.stream.paged_out(write.first_seq, chunk.count(), location);
                }
                self.rig.stream.plan_page_out(0, usize::MAX, &mut self.unreported);
            }
            Step::Relocate => {
                let places: Vec<_> = self.rig.stream.blocks().filter_map(|block| block.stored).collect();
                for (at, _) in places {
                    let (first_seq, chunk) = self.rig.segments[&at].clone();
                    let location = self.write(first_seq, chunk.clone());
                    self.rig.stream.written(first_seq, chunk.messages(), location);
                }
            }
            Step::Crash => {
                self.rig = self.recovered();
                self.unreported.clear();
                let next = self.read_slowly.last().map_or(0, |last| last + 1);
                self.rig.add(SLOW, StreamOffset::Number(next), None);
            }
        }
        self.rig.store(Vec::new());
    }

    fn pass(&mut self, max_bytes: usize) -> bool {
        compact(self, Keys::new([1, 2].map(FixedState::with_seed), max_bytes))
    }

    /// Takes the next step of a pass's script.
    fn interrupt(&mut self) -> Option<()> {
        match self.script.pop_front().unwrap_or(Some(Step::Wait(0)))? {
            Step::Crash if self.has_segments => {
                let found = read_all(&mut self.recovered());
                self.check(&found);
            }
            step => self.step(step),
        }
        Some(())
    }

    /// Returns the newest committed message of each key, and those without a key.
    fn newest(&self) -> BTreeSet<Seq> {
        let kept = (0..).zip(&self.model).skip(self.rig.stream.floor() as usize);
        let committed = kept.filter(|(_, (.., fate))| *fate == Fate::Committed);
        let by_key: BTreeMap<_, _> = committed.map(|(seq, ((key, _), ..))| (key.ok_or(seq), seq)).collect();
        by_key.into_values().collect()
    }

    fn is_tombstone(&self, seq: Seq) -> bool {
        matches!(self.model[seq as usize].0, (Some(_), None))
    }

    fn check(&self, found: &BTreeSet<Seq>) {
        let floor = self.rig.stream.floor();
        assert!(found.first().is_none_or(|first| *first >= floor));
        for seq in self.newest().difference(found) {
            let ((key, _), ms, _) = self.model[*seq as usize];
            assert!(self.is_tombstone(*seq), "the newest value {seq} is lost");
            assert!(ms + TOMBSTONE_MS <= self.now_ms, "the tombstone {seq} is removed early");
            let is_value = |older: &&Seq| {
                let ((of, value), _, fate) = self.model[**older as usize];
                of == key && value.is_some() && fate == Fate::Committed
            };
            assert_eq!(found.range(..seq).find(is_value), None, "the key of tombstone {seq} is back");
        }
        let min_lag_ms = self.rig.stream.settings().topic.min_lag_ms;
        let is_untouchable = |(_, ms, fate): &(Message, u64, Fate)| {
            *fate == Fate::Open || *fate == Fate::Committed && ms + min_lag_ms > self.now_ms
        };
        let from = self.model.iter().position(is_untouchable).unwrap_or(self.model.len()) as Seq;
        let rest = (from.max(floor)..self.model.len() as Seq)
            .find(|seq| !found.contains(seq) && self.model[*seq as usize].2 != Fate::Aborted);
        assert!(rest.is_none() || from < floor, "{rest:?} is undecided or young, and removed");
    }

    fn settle(&mut self, wait_ms: u64) -> BTreeSet<Seq> {
        self.now_ms += wait_ms;
        while self.pass(300) {}
        read_all(&mut self.rig)
    }
}

impl Owner<u64, ConsumerId> for Topic {
    fn now_ms(&self) -> u64 {
        self.now_ms
    }

    fn has_segments(&self) -> bool {
        self.has_segments
    }

    fn with_stream<R>(&mut self, change: impl FnOnce(&mut Stream<u64, ConsumerId>) -> R) -> Option<R> {
        self.interrupt()?;
        Some(change(&mut self.rig.stream))
    }

    fn store_window(&mut self) -> Option<()> {
        self.interrupt()?;
        self.rig.migrate(Lsn::MAX);
        Some(())
    }

    fn read(&mut self, first_seq: Seq, location: u64) -> Option<Arc<Chunk>> {
        self.interrupt()?;
        let (first, chunk) = self.rig.segments.get(&location)?;
        assert_eq!(*first, first_seq);
        self.costs.reads += 1;
        Some(chunk.clone())
    }

    fn unpack(&mut self, pack: &Record<'_>) -> Option<Chunk> {
        self.interrupt().map(|()| unpack(pack).unwrap())
    }

    fn repack(&mut self, _: &Record<'_>, kept: Chunk) -> Option<Chunk> {
        self.costs.repacks += 1;
        Some(compress(&kept).unwrap_or(kept))
    }

    fn count_table(&mut self, bytes: usize) {
        self.costs.table_bytes = self.costs.table_bytes.max(bytes);
    }

    fn replace(&mut self, mut rewrite: Rewrite) -> Option<()> {
        self.interrupt()?;
        rewrite.chunks.iter_mut().for_each(|(_, chunk)| *chunk = self.rig.as_stored(chunk.clone()));
        let chunks = self.has_segments.then(|| rewrite.chunks.clone().into_iter());
        let locations = chunks.map(|chunks| chunks.map(|(first, chunk)| self.write(first, chunk)).collect());
        let is_replaced = self.rig.stream.replace_compacted(rewrite, locations, &mut Vec::new());
        self.rig.store(Vec::new());
        is_replaced.then_some(())
    }
}

fn eager() -> TopicSettings {
    let (cleanup, segment_ms) = (Cleanup::Compact, Some(1000));
    TopicSettings { cleanup, segment_ms, tombstone_ms: TOMBSTONE_MS, dirty_permille: 0, ..Default::default() }
}

fn simple_step() -> impl Strategy<Value = Step> {
    // Rare keys and large values make blocks that a pass leaves alone, and so several rewrites in one pass.
    let key = prop::option::weighted(0.95, prop_oneof![3 => 0u32..6, 1 => 0u32..256]);
    let value = prop::option::weighted(0.8, prop_oneof![3 => 0usize..50, 1 => Just(140_000)]);
    let push = (prop::collection::vec((key, value), 1..7), prop::bool::weighted(0.2));
    prop_oneof![
        8 => push.prop_map(|(messages, is_transactional)| Step::Push { messages, is_transactional }),
        3 => any::<bool>().prop_map(|commits| Step::Decide { commits }),
        6 => prop_oneof![0u64..4000, Just(TOMBSTONE_MS)].prop_map(Step::Wait),
        2 => any::<bool>().prop_map(Step::Pack),
        2 => Just(Step::PageOut),
        2 => Just(Step::SlowPageOut),
        1 => Just(Step::Relocate),
        1 => (0u64..9).prop_map(Step::RemoveFirst),
        3 => (1u32..5).prop_map(Step::Take),
        3 => Just(Step::Crash),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    let script = prop::collection::vec(prop::option::weighted(0.97, simple_step()), 0..30);
    let pass = (prop_oneof![0usize..300, Just(1 << 20)], script)
        .prop_map(|(bytes, script)| Step::Pass(bytes, script));
    prop_oneof![4 => simple_step(), 1 => pass]
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(44), ..ProptestConfig::default() })]

    #[test]
    fn compaction_keeps_the_newest_value_of_each_key_and_revives_none(
        steps in prop::collection::vec(step(), 1..50),
        has_segments in prop::bool::weighted(0.8),
        min_lag_ms in prop_oneof![Just(0), Just(3000)],
        compression in prop_oneof![Just(CompressionType::Producer), Just(CompressionType::Zstd)],
    ) {
        let mut topic = Topic::new(has_segments, TopicSettings { min_lag_ms, compression, ..eager() });
        for step in steps {
            topic.step(step);
            let found = read_all(&mut topic.rig);
            topic.check(&found);
            // Replicas learn from this what to remove.
            let (stream, listed) = (&topic.rig.stream, topic.rig.stream.compacted_within(0..Seq::MAX));
            let mut stored = (stream.floor()..stream.covered()).filter(|_| has_segments);
            prop_assert!(stored.all(|seq| listed.touches(seq, seq) != found.contains(&seq)));
        }
        topic.decide(true);
        topic.step(Step::SlowPageOut);
        topic.settle(5000);
        topic.step(Step::SlowPageOut);
        topic.step(Step::Crash);
        let mut expected = topic.newest();
        expected.retain(|seq| !topic.is_tombstone(*seq));
        prop_assert_eq!(&topic.settle(TOMBSTONE_MS), &expected);
        (0..expected.len() + 100).for_each(|_| topic.step(Step::Take(9)));
        prop_assert!(topic.read_slowly.is_sorted_by(|one, next| one < next));
        prop_assert!(expected.iter().all(|seq| topic.read_slowly.contains(seq)));
        prop_assert_eq!(topic.rig.segments.len(), topic.rig.stream.blocks().count());
    }
}

#[test]
fn compaction_frees_space_and_leaves_the_floor_where_it_is() {
    let mut topic = Topic::new(true, eager());
    (0..40).for_each(|_| topic.push(&[(Some(1), Some(100_000)), (Some(2), Some(100_000))], false));
    assert_eq!(topic.settle(999).len(), 80, "the newest segment is open");
    assert_eq!(topic.settle(1), [78, 79].into());
    topic.step(Step::Crash);
    let on_disk: usize = topic.rig.segments.values().map(|(_, chunk)| chunk.bytes().len()).sum();
    assert!(on_disk < 201_000 && topic.rig.stream.bytes() == on_disk as u64, "{on_disk}");
    assert_eq!(topic.rig.stream.floor(), 0);
    assert!(!topic.pass(9), "a start remembers what is compacted");
}

#[test]
fn notes_of_compacted_messages_do_not_pile_up() {
    let mut topic = Topic::new(true, eager());
    for round in 0..30 {
        topic.rig.stream.note_time(1000 + round, 101, 8 << 20);
        topic.push(&[(Some(1), Some(9))], true);
        topic.decide(false);
        topic.push(&[(Some(round as u32), Some(9)); 100], false);
        topic.rig.stream.forget_compacted();
        assert!(topic.rig.stream.is_aborted(round * 101), "the message is still there");
        assert_eq!(topic.settle(1000), topic.newest());
    }
    topic.rig.stream.forget_compacted();
    topic.step(Step::Crash);
    let stream = &topic.rig.stream;
    assert_eq!((stream.aborted_from(0), stream.spans().count()), (None, 2));
    assert_eq!([1028, 1029, 1030].map(|ms| stream.first_reaching(ms)), [Some(0), Some(29 * 101), None]);
    assert_eq!([1028, 1029].map(|ms| stream.skip_earlier(0, ms)), [0, 29 * 101]);
}

#[test]
fn moved_messages_bring_their_aborted_runs() {
    let (mut topic, mut successor) = (Topic::new(false, eager()), Rig::new(UNLIMITED).stream);
    [false, true].into_iter().for_each(|is_transactional| topic.push(&[(None, Some(9))], is_transactional));
    topic.decide(false);
    let piece = Machine::Stream(Box::new(topic.rig.stream)).next_piece(0).unwrap();
    successor.follow();
    for record in piece.records(piece.page_state.chunk().unwrap()) {
        successor.apply(record, 1, &mut Vec::new());
    }
    assert_eq!([0, 1].map(|seq| successor.is_aborted(seq)), [false, true]);
}

#[test]
fn tombstone_stays_for_its_time_after_the_values_are_removed() {
    let mut topic = Topic::new(true, eager());
    topic.push(&[(Some(1), Some(9)), (Some(1), None)], false);
    assert_eq!(topic.settle(10 * TOMBSTONE_MS), [1].into());
    topic.step(Step::Crash);
    assert_eq!(topic.settle(TOMBSTONE_MS - 1), [1].into());
    assert_eq!(topic.settle(1), [].into());
}

#[test]
fn pass_waits_for_the_dirty_share_or_the_longest_lag() {
    let mut topic =
        Topic::new(true, TopicSettings { dirty_permille: 500, max_lag_ms: Some(9000), ..eager() });
    topic.push(&[(Some(1), Some(9)), (Some(2), Some(9000))], false);
    topic.settle(1000);
    topic.push(&[(Some(1), Some(9))], false);
    assert_eq!(topic.settle(2000), [0, 1, 2].into());
    assert_eq!(topic.settle(7000), [1, 2].into());
    topic.push(&[(Some(2), Some(10_000))], false);
    assert_eq!(topic.settle(1000), [2, 3].into());
}

#[test]
fn stream_is_not_compacted_while_a_snapshot_reads_it() {
    let mut topic = Topic::new(true, eager());
    topic.push(&[(Some(1), Some(9)), (Some(1), Some(9))], false);
    let pause = topic.rig.stream.pause_compaction();
    assert_eq!(topic.settle(1000), [0, 1].into());
    drop(pause);
    assert_eq!(topic.settle(0), [1].into());
}

#[test]
fn block_around_the_floor_is_written_whole() {
    let mut topic = Topic::new(true, TopicSettings::default());
    (0..3).for_each(|_| topic.push(&[(None, Some(9)); 2], false));
    // The first attempt to write it has failed.
    topic.step(Step::SlowPageOut);
    topic.step(Step::RemoveFirst(3));
    topic.step(Step::PageOut);
    topic.step(Step::Crash);
    assert_eq!(read_all(&mut topic.rig), [3, 4, 5].into());
}

#[test]
fn only_packs_that_lose_some_messages_are_made_anew() {
    let mut topic = Topic { packs: true, ..Topic::new(true, eager()) };
    for keys in [[1, 2, 3], [4, 1, 5], [1, 2, 3]] {
        topic.push(&keys.map(|key| (Some(key), Some(1000))), false);
    }
    let before = topic.rig.stream.bytes();
    topic.now_ms += 1000;
    assert!(topic.pass(1 << 20) && topic.rig.stream.bytes() < before * 2 / 3);
    topic.push(&[(Some(6), Some(1))], false);
    assert_eq!((topic.settle(1000), topic.costs.repacks), ([3, 5, 6, 7, 8, 9].into(), 1));
}

#[test]
fn keys_that_fit_the_table_need_two_reads() {
    // Ten million keys in 384 MiB, to scale.
    const KEYS: u32 = 10_000_000 / 256;
    const TABLE_BYTES: usize = (384 << 20) / 256;
    let reads_of_each_block = |max_bytes| {
        let mut topic = Topic::new(true, eager());
        let messages: Vec<_> = (0..KEYS).map(|key| (Some(key), Some(0))).collect();
        messages.chunks(2000).for_each(|batch| topic.push(batch, false));
        topic.now_ms += 1000;
        while topic.pass(max_bytes) {}
        assert!((max_bytes / 2..=max_bytes).contains(&topic.costs.table_bytes));
        topic.costs.reads.div_ceil(topic.rig.segments.len())
    };
    assert_eq!([TABLE_BYTES, TABLE_BYTES / 2].map(reads_of_each_block), [2, 3]);
}
