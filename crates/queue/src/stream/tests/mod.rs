//! A stream compared with a plain list of messages, whatever order things happen in.

use std::collections::{BTreeMap, HashMap};

use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_model::message::pack::Form;
use posthouse_model::message::props::HeaderView;
use proptest::prelude::*;

use super::directory::join;
use super::*;
use crate::delivery::run::{Run, TakeEnd};

mod blocks;
mod compacted;
mod compressing;
mod named;
mod producers;
mod replicated;
mod tiered;
mod unpacked;

const UNLIMITED: Limits =
    Limits { max_bytes: None, max_age_ms: None, segment_bytes: 1 << 40, segment_ms: None };

const NOTHING: Recovered<u64> = Recovered { floor: 0, next_seq: 0, blocks: Vec::new(), recent: Vec::new() };

/// A stream with its readers' sessions and the segments it lies in.
struct Rig {
    stream: Stream<u64, ConsumerId>,
    /// Every message ever pushed: when it was received and its filter value.
    pushed: Vec<(u64, Option<u8>)>,
    segments: BTreeMap<u64, (Seq, Arc<Chunk>)>,
    next_location: u64,
    lsn: Lsn,
    woken: Vec<ConsumerId>,
    /// The form in which the next messages are packed.
    form: Option<Form>,
    /// The packs that the next readers can use.
    packs: Option<PackTerms>,
    /// The first numbers of the packs that readers got as they are.
    whole: Vec<Seq>,
}

fn header(filter_value: Option<u8>) -> Vec<u8> {
    let plain = [&[0, 60, 0, 0][..], &[0; 8], &[0, 0]].concat();
    let Some(value) = filter_value else { return plain };
    let mut table = Vec::new();
    let value = FieldValue::string(&value.to_string());
    FieldTable(vec![("x-stream-filter-value".into(), value)]).encode(&mut table);
    HeaderView::parse(&plain).unwrap().with_headers(Some(&table))
}

impl Rig {
    fn new(limits: Limits) -> Self {
        Self {
            stream: Stream::with_limits(limits, 16, NOTHING),
            pushed: Vec::new(),
            segments: BTreeMap::new(),
            next_location: 0,
            lsn: 1,
            woken: Vec::new(),
            form: None,
            packs: None,
            whole: Vec::new(),
        }
    }

    fn push(&mut self, count: u32, body: usize, shared: bool, filter_value: Option<u8>) {
        let mut builder = ChunkBuilder::default();
        let first = self.pushed.len() as u64;
        for seq in first..first + u64::from(count) {
            let ms = 10 * if self.form.is_some() { first } else { seq };
            let body = [&seq.to_le_bytes()[..], &vec![0; body]].concat();
            builder.push(1, ms, b"\0\x01q", &header(filter_value), &body);
            self.pushed.push((ms, filter_value));
        }
        if let Some(form) = self.form {
            builder = unpacked::packed(form, &builder);
        }
        if shared {
            self.stream.push_shared(Arc::new(builder.finish()), self.lsn, &mut self.woken);
        } else {
            self.stream.push_copied(builder.bytes(), count, self.lsn, &mut self.woken);
        }
        self.lsn += 1;
    }

    fn store(&mut self, writes: Vec<directory::ToStore>) {
        for write in writes {
            let chunk = self.as_stored(join(&write.pieces));
            self.next_location += 1;
            self.segments.insert(self.next_location, (write.first_seq, chunk.clone()));
            self.stream.written(write.first_seq, chunk.count(), self.next_location);
            self.stream.count_as_stored(write.first_seq, self.next_location, chunk.bytes().len() as u32);
        }
        for released in self.stream.take_released() {
            assert!(self.segments.remove(&released).is_some(), "released twice");
        }
    }

    fn page_out(&mut self, keep: usize) {
        let mut writes = Vec::new();
        self.stream.plan_page_out(keep, 1 << 20, &mut writes);
        self.store(writes);
        self.stream.plan_page_out(keep, 0, &mut Vec::new());
    }

    fn migrate(&mut self, below: Lsn) {
        let mut writes = Vec::new();
        self.stream.plan_migration(below, &mut writes);
        self.store(writes);
    }

    /// Reads what is asked for, as the reading thread does. Returns the first number of each block.
    fn read(&mut self) -> Vec<Seq> {
        let mut blocks = Vec::new();
        while let Some(read) = self.stream.next_read(&mut self.woken) {
            let (Read::Time(seq, at) | Read::Summary(seq, at) | Read::Block(seq, at)) = read;
            let (first_seq, chunk) = self.segments[&at].clone();
            assert_eq!(first_seq, seq);
            match read {
                Read::Time(..) => self.stream.time_read(seq, chunk.record_at(0).unwrap().received_ms()),
                Read::Summary(..) => self.stream.summary_read(seq, &filter::summarize(&chunk, 16)),
                Read::Block(..) => self.stream.block_read(seq, chunk, &mut self.woken),
            }
            blocks.push(seq);
        }
        blocks
    }

    fn add(&mut self, id: ConsumerId, offset: StreamOffset, filter: Option<Filter>) {
        let options = ReaderOptions { start: offset, filter, packs: self.packs, ..ReaderOptions::default() };
        self.stream.add_reader(id, id, options, &mut self.woken).unwrap();
    }

    fn take(&mut self, id: ConsumerId, messages: u32, bytes: usize) -> (TakeEnd, Vec<Seq>) {
        let mut runs: Vec<Run> = Vec::new();
        let limits = crate::delivery::run::Limits { messages, bytes };
        let mut end = self.stream.take(id, limits, &mut runs);
        if let Some(unpacking) = self.stream.unpacking_for(id) {
            assert!(runs.is_empty());
            unpacking.run(unpacked::unpack);
            self.stream.unpacked(id);
            end = self.stream.take(id, limits, &mut runs);
        }
        let mut seqs = Vec::new();
        let is_one_pack = matches!(&runs[..], [run] if run.pack().is_some());
        for mut run in runs {
            if let Some(pack) = run.pack() {
                assert!(self.stream.readers[&id].packs.is_some());
                assert_eq!((pack.form, pack.span), (Form::Kafka, run.count));
                self.whole.push(run.first_seq);
                (run.chunk, run.offset) = (Arc::new(Chunk::parse(pack.body.to_vec()).unwrap()), 0);
            }
            let mut offset = run.offset;
            for seq in run.first_seq..run.first_seq + u64::from(run.count) {
                let record = run.chunk.record_at(offset).unwrap();
                assert_eq!(record.body()[..8], seq.to_le_bytes(), "the record of another message");
                offset += record.len() as u32;
                seqs.push(seq);
            }
        }
        assert!(seqs.len() <= messages as usize || is_one_pack);
        (end, seqs)
    }

    /// Takes until there is nothing more.
    fn drain(&mut self, id: ConsumerId) -> Vec<Seq> {
        let mut all = Vec::new();
        loop {
            let (end, seqs) = self.take(id, 1000, 1 << 20);
            all.extend(seqs);
            match end {
                TakeEnd::Parked => return all,
                TakeEnd::Limit | TakeEnd::Searching => {}
                TakeEnd::NeedsPageIn => {
                    self.woken.clear();
                    self.read();
                    assert!(self.woken.contains(&id), "a reader that waits must be woken");
                }
            }
        }
    }
}

fn filter(values: &[u8], match_unfiltered: bool) -> Filter {
    Filter { values: values.iter().map(|v| v.to_string().into_bytes().into()).collect(), match_unfiltered }
}

#[test]
fn every_offset_begins_where_it_should() {
    for keep in [usize::MAX, 0] {
        let mut rig = Rig::new(UNLIMITED);
        for _ in 0..50 {
            rig.push(20, 1000, true, None);
        }
        rig.page_out(keep);
        for (offset, first) in [
            (StreamOffset::First, 0),
            (StreamOffset::Last, 999),
            (StreamOffset::Next, 1000),
            (StreamOffset::Number(777), 777),
            (StreamOffset::Number(1000), 1000),
            (StreamOffset::Since(0), 0),
            (StreamOffset::Since(5550), 555),
            (StreamOffset::Since(5551), 556),
            (StreamOffset::Since(1 << 40), 1000),
        ] {
            rig.add(1, offset, None);
            assert_eq!(rig.drain(1), (first..1000).collect::<Vec<_>>(), "{offset:?}, keep {keep}");
            assert!(rig.stream.remove_reader(1, &mut Vec::new()));
        }
        rig.add(1, StreamOffset::Number(1003), None);
        assert!(rig.drain(1).is_empty());
        rig.push(5, 10, false, None);
        assert_eq!(rig.drain(1), [1003, 1004]);
    }
}

#[test]
fn lag_is_what_the_slowest_reader_has_yet_to_read() {
    let mut rig = Rig::new(UNLIMITED);
    rig.push(10, 0, false, None);
    assert_eq!(rig.stream.longest_lag(), None);
    rig.add(1, StreamOffset::Next, None);
    assert_eq!(rig.stream.longest_lag(), Some(0));
    rig.add(2, StreamOffset::First, None);
    rig.take(2, 3, usize::MAX);
    assert_eq!(rig.stream.longest_lag(), Some(7));
}

#[test]
fn readers_are_woken_once_there_is_something() {
    let mut rig = Rig::new(UNLIMITED);
    (1..=3).for_each(|id| rig.add(id, StreamOffset::Next, None));
    for id in 1..=2 {
        assert_eq!(rig.take(id, 1, 1), (TakeEnd::Parked, vec![]));
    }
    rig.push(1, 10, false, None);
    rig.woken.sort_unstable();
    assert_eq!(rig.woken, [1, 2], "the third has not asked");
    rig.push(1, 10, false, None);
    assert_eq!(rig.woken, [1, 2], "they are on their way");
    rig.stream.block(1);
    assert_eq!(rig.drain(2), [0, 1]);
    rig.woken.clear();
    rig.push(1, 10, false, None);
    assert_eq!(rig.woken, [2], "a blocked reader needs no wake-up");
}

#[test]
fn a_bounded_window_serves_the_tail_and_blocks_serve_the_rest() {
    let mut rig = Rig::new(UNLIMITED);
    rig.add(1, StreamOffset::Next, None);
    let mut tail = Vec::new();
    for _ in 0..400 {
        rig.push(50, 1000, true, None);
        rig.page_out(1 << 20);
        assert!(rig.stream.memory_bytes() < (1 << 20) + (512 << 10), "{}", rig.stream.memory_bytes());
        let (end, seqs) = rig.take(1, 50, usize::MAX);
        assert_ne!(end, TakeEnd::NeedsPageIn, "the tail is in memory");
        tail.extend(seqs);
    }
    assert_eq!(tail, (0..20_000).collect::<Vec<_>>());
    (2..40).for_each(|id| rig.add(id, StreamOffset::Number(id * 100), None));
    for id in 2..40 {
        assert_eq!(rig.drain(id).len() as u64, 20_000 - id * 100);
        assert!(rig.stream.memory_bytes() < 8 << 20, "{}", rig.stream.memory_bytes());
    }
}

#[test]
fn readers_beyond_the_cache_capacity_all_make_progress() {
    let mut rig = Rig::new(UNLIMITED);
    for _ in 0..400 {
        rig.push(50, 1000, true, None);
    }
    while rig.stream.covered() < 20_000 {
        rig.page_out(0);
    }
    let readers = 1..=60;
    readers.clone().for_each(|id| rig.add(id, StreamOffset::Number(id * 300), None));
    let mut read: HashMap<ConsumerId, Vec<Seq>> = HashMap::new();
    let mut busy: Vec<ConsumerId> = readers.collect();
    while !busy.is_empty() {
        let mut waiting = Vec::new();
        for id in std::mem::take(&mut busy) {
            let (end, seqs) = rig.take(id, 1000, 1 << 20);
            read.entry(id).or_default().extend(seqs);
            match end {
                TakeEnd::Parked => {}
                TakeEnd::Limit | TakeEnd::Searching => busy.push(id),
                TakeEnd::NeedsPageIn => waiting.push(id),
            }
        }
        rig.woken.clear();
        rig.read();
        assert!(rig.stream.cache.memory_bytes() < 5 << 20);
        busy.append(&mut rig.woken);
        assert!(waiting.is_empty() || !busy.is_empty(), "at least one reader must make progress");
    }
    for (id, seqs) in read {
        assert_eq!(seqs, (id * 300..20_000).collect::<Vec<_>>());
    }
}

#[test]
fn filter_summaries_have_the_size_configured_when_written() {
    let mut rig = Rig::new(UNLIMITED);
    for (filter_bytes, expected) in [(None, 16), (Some(64), 64), (Some(200), 200), (None, 16)] {
        rig.stream.set_settings(QueueSettings { filter_bytes, ..QueueSettings::default() });
        rig.push(1, 1, true, Some(1));
        let mut writes = Vec::new();
        rig.stream.plan_migration(rig.lsn, &mut writes);
        let sizes: Vec<u8> = writes.iter().map(|write| write.filter_bytes).collect();
        assert_eq!(sizes, [expected]);
        rig.store(writes);
    }
}

#[test]
fn filters_pass_over_whole_blocks() {
    let mut rig = Rig::new(UNLIMITED);
    for i in 0..40 {
        rig.push(300, 1000, true, Some(i / 10));
    }
    while rig.stream.covered() < 12_000 {
        rig.page_out(0);
    }
    rig.add(1, StreamOffset::First, Some(filter(&[2], false)));
    let before = rig.segments.len();
    let mut blocks = 0;
    assert_eq!(rig.take(1, 10, 10).0, TakeEnd::NeedsPageIn);
    while let Some(read) = rig.stream.next_read(&mut rig.woken) {
        let (Read::Time(seq, at) | Read::Summary(seq, at) | Read::Block(seq, at)) = read;
        let chunk = rig.segments[&at].1.clone();
        match read {
            Read::Summary(..) => rig.stream.summary_read(seq, &filter::summarize(&chunk, 16)),
            _ => {
                blocks += 1;
                rig.stream.block_read(seq, chunk, &mut rig.woken);
            }
        }
    }
    assert_eq!((blocks, rig.woken.as_slice()), (1, &[1][..]), "of {before} blocks");
    assert_eq!(rig.drain(1), (6000..9000).collect::<Vec<_>>());
}

#[test]
fn retention_wakes_readers_of_removed_messages() {
    let mut rig = Rig::new(Limits { max_bytes: Some(1 << 20), segment_bytes: 256 << 10, ..UNLIMITED });
    for _ in 0..8 {
        rig.push(100, 1000, true, None);
    }
    rig.page_out(0);
    rig.add(1, StreamOffset::First, None);
    assert_eq!(rig.take(1, 10, 10).0, TakeEnd::NeedsPageIn);
    for _ in 0..20 {
        rig.push(100, 1000, true, None);
        rig.page_out(0);
    }
    assert!((1 << 20..(1 << 20) + 320_000).contains(&rig.stream.bytes()) && rig.stream.floor() > 1000);
    assert_eq!(rig.woken, [1]);
    assert_eq!(rig.drain(1), (rig.stream.floor()..2800).collect::<Vec<_>>());
    let kept: usize = rig.segments.values().map(|(_, chunk)| chunk.bytes().len()).sum();
    assert!(kept < 2 << 20, "{kept} bytes in segments");
}

#[test]
fn age_is_looked_up_after_a_restart() {
    let limits = Limits { max_age_ms: Some(1000), segment_bytes: 1, ..UNLIMITED };
    let mut rig = Rig::new(limits);
    let mut blocks = Vec::new();
    for first_seq in [0, 100] {
        rig.push(100, 1000, true, None);
        rig.migrate(Lsn::MAX);
        let found = rig.stream.blocks().find(|block| block.first_seq == first_seq).unwrap().clone();
        blocks.push(Block { first_ms: 0, ..found });
    }
    let found = Recovered { floor: 0, next_seq: 200, blocks, recent: Vec::new() };
    rig.stream = Stream::with_limits(limits, 16, found);
    rig.stream.retain(10_000, &mut rig.woken);
    assert_eq!(rig.stream.floor(), 0, "not examined yet");
    assert!(rig.stream.has_work());
    rig.read();
    rig.stream.retain(1999, &mut rig.woken);
    assert_eq!(rig.stream.floor(), 0);
    rig.stream.retain(2001, &mut rig.woken);
    assert_eq!(rig.stream.floor(), 100);
}

#[test]
fn browsing_finds_every_message_in_memory_or_on_disk() {
    let mut rig = Rig::new(UNLIMITED);
    for round in 0..6 {
        rig.push(100, 1000, round % 2 == 0, None);
        if round == 3 {
            rig.page_out(0);
        }
    }
    let mut seen = Vec::new();
    let mut next = rig.stream.nth(50);
    while let Some(from) = next {
        let peeked = rig.stream.peek(from, 300_000);
        next = peeked.last().and_then(|last| last.ready.last()).map(|run| run.last + 1);
        for chunk_view in peeked {
            let stored = chunk_view.page_state.location().map(|at| rig.segments[&at].1.clone());
            let chunk = stored.or_else(|| chunk_view.page_state.chunk().cloned()).unwrap();
            for seq in chunk_view.ready.iter().flat_map(|run| run.first..=run.last) {
                let place = chunk.find((seq - chunk_view.first_seq) as u32).unwrap();
                assert_eq!(chunk.record_at(place.offset).unwrap().body()[..8], seq.to_le_bytes());
                seen.push(seq);
            }
        }
    }
    assert_eq!(seen, (50..600).collect::<Vec<_>>());
    assert_eq!(rig.stream.nth(600), None);
}

#[derive(Clone, Debug)]
enum Step {
    Push { count: u32, body: usize, shared: bool, filter_value: Option<u8> },
    Pack(Option<Form>),
    Trim,
    PageOut { keep: usize },
    Migrate { back: u64 },
    Read,
    Take { reader: u64, messages: u32, bytes: usize },
    Block { reader: u64 },
    Restart,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        4 => (1u32..40, 0usize..3000, any::<bool>(), proptest::option::of(0u8..3))
            .prop_map(|(count, body, shared, filter_value)| Step::Push { count, body, shared, filter_value }),
        2 => prop_oneof![Just(0), Just(100_000)].prop_map(|keep| Step::PageOut { keep }),
        2 => (0u64..4).prop_map(|back| Step::Migrate { back }),
        3 => proptest::sample::select(vec![None, Some(Form::Kafka), Some(Form::Records)]).prop_map(Step::Pack),
        1 => Just(Step::Trim),
        3 => Just(Step::Read),
        6 => (0u64..4, 1u32..60, 1usize..50_000)
            .prop_map(|(reader, messages, bytes)| Step::Take { reader, messages, bytes }),
        1 => (0u64..4).prop_map(|reader| Step::Block { reader }),
        1 => Just(Step::Restart),
    ];
    proptest::collection::vec(step, 1..80)
}

/// Returns whether a reader in the property test below wants a message; reader 3 starts at a time.
fn wants(reader: u64, message: (u64, Option<u8>)) -> bool {
    match reader {
        1 => message.1.is_some_and(|value| value < 2),
        2 => message.1 == Some(1) || message.1.is_none(),
        3 => message.0 >= 150,
        _ => true,
    }
}

fn add_all(rig: &mut Rig, read: &[Vec<Seq>; 4]) {
    for reader in 0..4u64 {
        let next = read[reader as usize].last().map(|seq| StreamOffset::Number(seq + 1));
        let begins = if reader == 3 { StreamOffset::Since(150) } else { StreamOffset::First };
        let filter = match reader {
            1 => Some(filter(&[0, 1], false)),
            2 => Some(filter(&[1], true)),
            _ => None,
        };
        rig.packs = (reader < 2).then_some(PackTerms::Kafka(|_| true));
        rig.add(reader, next.unwrap_or(begins), filter);
    }
}

proptest! {
    #![proptest_config(crate::test_cases())]

    #[test]
    fn each_reader_gets_what_it_wants_in_order_and_once(steps in steps()) {
        let mut rig = Rig::new(UNLIMITED);
        // A time is looked for among what is there.
        rig.push(30, 100, true, None);
        let mut read: [Vec<Seq>; 4] = Default::default();
        add_all(&mut rig, &read);
        for step in steps {
            match step {
                Step::Push { count, body, shared, filter_value } => rig.push(count, body, shared, filter_value),
                Step::PageOut { keep } => rig.page_out(keep),
                Step::Migrate { back } => {
                    let below = rig.lsn.saturating_sub(back);
                    rig.migrate(below);
                }
                Step::Pack(form) => rig.form = form,
                Step::Trim => rig.stream.trim_unpacked(0),
                Step::Read => drop(rig.read()),
                Step::Take { reader, messages, bytes } => {
                    let (_, seqs) = rig.take(reader, messages, bytes);
                    read[reader as usize].extend(seqs);
                }
                Step::Block { reader } => rig.stream.block(reader),
                Step::Restart => {
                    rig.migrate(Lsn::MAX);
                    prop_assert_eq!(rig.stream.covered(), rig.stream.next_seq());
                    let blocks = rig.stream.blocks().cloned().map(|b| Block { first_ms: 0, ..b }).collect();
                    let (floor, next_seq) = (rig.stream.floor(), rig.stream.next_seq());
                    let found = Recovered { floor, next_seq, blocks, recent: Vec::new() };
                    rig.stream = Stream::with_limits(UNLIMITED, 16, found);
                    add_all(&mut rig, &read);
                }
            }
            prop_assert_eq!(rig.stream.next_seq(), rig.pushed.len() as u64);
            prop_assert!(rig.stream.covered() <= rig.stream.next_seq());
        }
        for reader in 0..4 {
            let rest = rig.drain(reader);
            read[reader as usize].extend(rest);
            let wanted = (0..).zip(&rig.pushed).filter(|(_, message)| wants(reader, **message));
            let expected: Vec<Seq> = wanted.map(|(seq, _)| seq).collect();
            prop_assert_eq!(&read[reader as usize], &expected, "reader {}", reader);
        }
    }

    #[test]
    fn retention_removes_only_a_prefix(pushes in proptest::collection::vec((1u32..20, 0usize..2000), 1..60)) {
        let limits = Limits { max_bytes: Some(100_000), segment_bytes: 20_000, ..UNLIMITED };
        let mut rig = Rig::new(limits);
        rig.add(1, StreamOffset::First, None);
        let mut last = None;
        for (count, body) in pushes {
            rig.push(count, body, count % 2 == 0, None);
            if count % 3 == 0 {
                rig.page_out(30_000);
            }
            prop_assert!(rig.stream.bytes() < 100_000 + 20_000 + 20 * 2100);
            if count % 5 == 0 {
                for seq in rig.drain(1) {
                    prop_assert!(last.is_none_or(|last| last < seq));
                    last = Some(seq);
                }
            }
        }
        rig.add(2, StreamOffset::First, None);
        let kept: Vec<Seq> = (rig.stream.floor()..rig.stream.next_seq()).collect();
        prop_assert_eq!(rig.drain(2), kept);
    }
}

/// Returns the positions of the numbered messages that are not to be added.
fn left_out<L: Copy, W: Clone>(stream: &mut Stream<L, W>, records: &[u8]) -> Vec<u32> {
    use crate::admission::{Admission, Batch};
    let batch = Batch { records, logged: true, may_refuse: false, is_numbered: true, now_ms: 0 };
    let mut admission = Admission::default();
    stream.admit(batch, &mut admission);
    [admission.entered_before, admission.refused].concat()
}
