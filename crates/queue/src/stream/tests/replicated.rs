//! Replicas of a stream that lead in turn, compared with what the committed records leave.

use std::borrow::Cow;

use posthouse_model::ids::QueueId;
use posthouse_model::queue_record::{Payload, QueueRecord};
use posthouse_model::queue_settings::QueueSettings;

use super::*;
use crate::durable::{DurableQueue, Segments};
use crate::machine::Machine;
use crate::stream::progress::Progress;
use crate::stream::replication::Gathered;

type Replica = Machine<u64, ConsumerId>;

const READER: ConsumerId = 1;
const NAMED: ConsumerId = 2;
const NAME: &[u8] = b"app";

/// Segments that nothing is read from: blocks are copied with their messages.
#[derive(Default)]
struct Copied(BTreeMap<u64, Arc<Chunk>>);

impl Segments<u64> for Copied {
    fn bytes(&self, at: u64) -> u32 {
        self.0[&at].bytes().len() as u32
    }

    fn read(&mut self, _: Seq, at: u64) -> Option<Arc<Chunk>> {
        self.0.get(&at).cloned()
    }
}

#[derive(Clone, Debug)]
enum Record {
    Enqueued(Seq, Arc<Chunk>),
    Removed(Vec<(Seq, Seq)>),
    Note(Note),
}

impl Record {
    fn get(&self) -> QueueRecord<'_> {
        match self {
            Self::Enqueued(first, chunk) => {
                let (first, count) = (*first, chunk.count());
                let messages = match count % 2 {
                    0 => Payload::Shared(chunk.clone()),
                    _ => Payload::Copy(chunk.bytes()),
                };
                QueueRecord::Enqueued { first, count, messages }
            }
            Self::Removed(ranges) => QueueRecord::Removed(Cow::Borrowed(ranges)),
            Self::Note(Note { key, value }) => {
                QueueRecord::Note { key: Cow::Borrowed(key), value: Cow::Borrowed(value) }
            }
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Turn {
    Publish {
        count: u32,
        body: usize,
    },
    /// Both readers take some, and the named one settles as many of the oldest.
    Read {
        take: u32,
        settle: u32,
    },
    /// So many of the oldest records are committed.
    Commit(usize),
    Retain,
    /// Whether the next messages are packs.
    Pack(bool),
    /// So many of the oldest messages are deleted.
    Delete(u64),
    /// Blocks of a replica are written to segments.
    Store {
        leader: bool,
    },
    /// The follower leads from now on.
    Change,
    /// The follower gets a copy of what the leader has.
    Copy,
}

fn turn() -> impl Strategy<Value = Turn> {
    prop_oneof![
        6 => (1u32..5, 0usize..40_000).prop_map(|(count, body)| Turn::Publish { count, body }),
        5 => (1u32..9, 0u32..9).prop_map(|(take, settle)| Turn::Read { take, settle }),
        6 => (1usize..6).prop_map(Turn::Commit),
        1 => Just(Turn::Retain),
        2 => any::<bool>().prop_map(Turn::Pack),
        1 => (1u64..6).prop_map(Turn::Delete),
        2 => any::<bool>().prop_map(|leader| Turn::Store { leader }),
        1 => Just(Turn::Change),
        1 => Just(Turn::Copy),
    ]
}

/// A leader, a follower that has its committed records, and readers that go on under each leader.
struct Replicas {
    leader: Replica,
    follower: Replica,
    records: Vec<Record>,
    committed: usize,
    /// The state that a restart recovers from the committed records.
    durable: DurableQueue<u64>,
    /// Messages that were published, and those of them that were committed.
    published: u64,
    packs: bool,
    segments: Copied,
    places: u64,
    unnamed: Progress,
    named: Progress,
    /// Every message that the readers got, in order.
    read: [Vec<Seq>; 2],
}

fn stream(replica: &mut Replica) -> &mut Stream<u64, ConsumerId> {
    replica.stream().unwrap()
}

impl Replicas {
    fn new(settings: &QueueSettings) -> Self {
        let replica = || Machine::Stream(Box::new(Stream::new(settings.clone())));
        let (mut leader, mut follower): (Replica, Replica) = (replica(), replica());
        leader.replicate();
        follower.follow(0);
        let mut replicas = Self {
            leader,
            follower,
            records: Vec::new(),
            committed: 0,
            durable: DurableQueue::default(),
            published: 0,
            packs: false,
            segments: Copied::default(),
            places: 0,
            unnamed: Progress::default(),
            named: Progress::default(),
            read: Default::default(),
        };
        replicas.attach();
        replicas
    }

    fn attach(&mut self) {
        let stream = stream(&mut self.leader);
        for (id, name, progress) in
            [(READER, None, &mut self.unnamed), (NAMED, Some(NAME.into()), &mut self.named)]
        {
            let start = StreamOffset::First;
            let options = ReaderOptions { start, name, progress: progress.clone(), ..Default::default() };
            stream.add_reader(id, id, options, &mut Vec::new()).unwrap();
            progress.next = progress.next.or(stream.reads_from(id));
        }
        self.gather();
    }

    /// Records what the leader proposes by itself.
    fn gather(&mut self) {
        self.records.extend(stream(&mut self.leader).take_notes().into_iter().map(Record::Note));
        if self.leader.has_removed() {
            self.records.push(Record::Removed(self.leader.take_removed().ranges));
        }
    }

    fn publish(&mut self, count: u32, body: usize) {
        let mut builder = ChunkBuilder::default();
        for _ in 0..count {
            self.published += 1;
            let body = [&self.published.to_le_bytes()[..], &vec![0; body]].concat();
            builder.push(1, self.published, b"\0\x01q", &header(None), &body);
        }
        if self.packs {
            builder = unpacked::packed(Form::Records, &builder);
        }
        let chunk = Arc::new(builder.finish());
        let persistence = crate::chunks::Persistence::Persistent;
        let first = self.leader.push_shared(0, chunk.clone(), persistence, 0, &mut Vec::new());
        self.records.push(Record::Enqueued(first, chunk));
    }

    fn commit(&mut self, count: usize) {
        for _ in 0..count.min(self.records.len() - self.committed) {
            let record = self.records[self.committed].clone();
            for replica in [&mut self.leader, &mut self.follower] {
                replica.apply(record.get(), 0, &mut Vec::new());
            }
            self.durable.apply(record.get());
            self.committed += 1;
            self.gather();
        }
    }

    fn read(&mut self, take: u32, settle: u32) {
        for (at, id) in [READER, NAMED].into_iter().enumerate() {
            let (mut runs, mut messages) = (Vec::<Run>::new(), take);
            while messages > 0 {
                let (stream, mut more) = (stream(&mut self.leader), Vec::new());
                let end =
                    stream.take(id, crate::delivery::run::Limits { messages, bytes: usize::MAX }, &mut more);
                if let Some(unpacking) = stream.unpacking_for(id) {
                    unpacking.run(unpacked::unpack);
                    stream.unpacked(id);
                } else if end == TakeEnd::NeedsPageIn {
                    self.page_in();
                } else if more.is_empty() {
                    break;
                }
                messages -= more.iter().map(|run| run.count).sum::<u32>();
                runs.append(&mut more);
            }
            let progress = if at == 0 { &mut self.unnamed } else { &mut self.named };
            for run in &runs {
                progress.take(run.first_seq, run.last_seq(), at == 1);
                self.read[at].extend(run.first_seq..=run.last_seq());
            }
        }
        let settled: Vec<_> = self.named.held.iter().flat_map(|(first, last)| first..=last).collect();
        let settled: Vec<_> = settled.into_iter().take(settle as usize).map(|seq| (seq, seq)).collect();
        self.named.settle(&settled);
        stream(&mut self.leader).settle(NAMED, &settled, &mut Vec::new());
        self.gather();
    }

    fn page_in(&mut self) {
        let stream = stream(&mut self.leader);
        while let Some(read) = stream.next_read(&mut Vec::new()) {
            let (Read::Time(seq, at) | Read::Summary(seq, at) | Read::Block(seq, at)) = read;
            stream.block_read(seq, self.segments.0[&at].clone(), &mut Vec::new());
        }
    }

    fn store(&mut self, leader: bool) {
        let stream = stream(if leader { &mut self.leader } else { &mut self.follower });
        let mut writes = Vec::new();
        stream.plan_page_out(0, usize::MAX, &mut writes);
        for write in writes {
            let chunk = join(&write.pieces);
            self.places += 1;
            stream.written(write.first_seq, chunk.count(), self.places);
            self.segments.0.insert(self.places, chunk);
        }
        stream.plan_page_out(0, 0, &mut Vec::new());
    }

    fn copy(&mut self) {
        let copy = self.leader.copy(QueueId(1), 0).finish().remove(0);
        // The leader's blocks change before the messages are read.
        self.store(true);
        let leader = stream(&mut self.leader);
        let state = copy.with_places(|block| {
            let mut gathered = Gathered::new(block.first_seq, block.span);
            while let Some(next) = gathered.next() {
                let views = leader.peek(next, 0);
                let Some(view) = views.first() else { break };
                let chunk = match &view.page_state {
                    crate::chunks::PageState::Stored(at) => &self.segments.0[at],
                    page_state => page_state.chunk().unwrap(),
                };
                gathered.take((view.first_seq, view.ready[0].last + 1), chunk);
            }
            let chunk = gathered.finish()?;
            self.places += 1;
            self.segments.0.insert(self.places, Arc::new(chunk));
            Some(self.places)
        });
        self.follower.replace(vec![DurableQueue::from_checkpoint(state)], &mut self.segments);
    }

    fn change(&mut self) {
        self.records.truncate(self.committed);
        self.leader.follow(0);
        self.follower.lead(&mut self.segments, 0);
        std::mem::swap(&mut self.leader, &mut self.follower);
        self.attach();
    }
}

/// The first and the next number, the stored offset, and the numbers in the messages.
type State = (Seq, Seq, Option<Seq>, Vec<(Seq, u64)>);

fn state_of(stream: &mut Stream<u64, ConsumerId>, segments: &Copied) -> State {
    let (mut messages, mut next) = (Vec::new(), stream.floor());
    while let Some(view) = stream.peek(next, 0).first() {
        let chunk = match &view.page_state {
            crate::chunks::PageState::Stored(at) => &segments.0[at],
            page_state => page_state.chunk().unwrap(),
        };
        let mut plain = ChunkBuilder::default();
        for record in chunk.records() {
            plain.skip_to(record.delta());
            match record.is_packed() {
                true => plain.append_records(unpacked::unpack(&record).unwrap().bytes()),
                false => plain.append_records(record.bytes()),
            }
        }
        for record in plain.finish().records() {
            let seq = view.first_seq + u64::from(record.delta());
            if (next..=view.ready[0].last).contains(&seq) {
                messages.push((seq, u64::from_le_bytes(record.body()[..8].try_into().unwrap())));
            }
        }
        next = view.ready[0].last + 1;
    }
    let committed = stream.notes().iter().find_map(|note| match crate::notes::read(&note.key, &note.value) {
        Some(crate::notes::Remembered::Offset(NAME, next)) => Some(next),
        _ => None,
    });
    (stream.floor(), stream.next_seq(), committed, messages)
}

proptest! {
    #![proptest_config(crate::test_cases())]

    #[test]
    fn replicas_have_what_is_committed_and_readers_miss_nothing(
        limited in any::<bool>(),
        turns in prop::collection::vec(turn(), 1..80),
    ) {
        let max_length_bytes = limited.then_some(300_000);
        let settings = QueueSettings { max_length_bytes, ..QueueSettings::default() };
        let mut replicas = Replicas::new(&settings);
        for turn in turns {
            match turn {
                Turn::Publish { count, body } => replicas.publish(count, body),
                Turn::Read { take, settle } => replicas.read(take, settle),
                Turn::Commit(count) => replicas.commit(count),
                Turn::Retain => {
                    stream(&mut replicas.leader).retain(0, &mut Vec::new());
                    replicas.gather();
                }
                Turn::Pack(packs) => replicas.packs = packs,
                Turn::Delete(count) => {
                    let leader = stream(&mut replicas.leader);
                    let floor = (leader.floor() + count).min(leader.next_seq());
                    let range = leader.remove_first(floor, &mut Vec::new());
                    let range = range.filter(|_| limited && floor < leader.next_seq());
                    replicas.records.extend(range.map(|range| Record::Removed(vec![range])));
                }
                Turn::Store { leader } => replicas.store(leader),
                Turn::Change => replicas.change(),
                Turn::Copy => replicas.copy(),
            }
            let leader = state_of(stream(&mut replicas.leader), &replicas.segments);
            let follower = state_of(stream(&mut replicas.follower), &replicas.segments);
            prop_assert_eq!(&leader, &follower, "after {:?}", turn);
        }
        replicas.commit(usize::MAX);
        let expected = state_of(stream(&mut replicas.leader), &replicas.segments);
        let durable = std::mem::take(&mut replicas.durable);
        let kind = posthouse_model::queue_kind::QueueKind::Stream;
        let restored = crate::durable::restore_following(kind, settings, vec![durable], &mut replicas.segments);
        let mut restored: Replica = restored;
        prop_assert_eq!(state_of(stream(&mut restored), &replicas.segments), expected);
        replicas.read(u32::MAX, 0);
        for read in &replicas.read {
            // Only retention makes gaps.
            prop_assert!(read.is_sorted_by(|one, next| one < next), "{:?}", read);
            prop_assert!(limited || read.iter().copied().eq(0..read.len() as u64), "{:?}", read);
            prop_assert_eq!(read.last().map_or(0, |last| last + 1), stream(&mut replicas.leader).next_seq());
        }
    }
}

#[test]
fn removed_messages_stay_removed_when_removals_overtake_each_other() {
    let mut replicas = Replicas::new(&QueueSettings::default());
    (0..3).for_each(|_| replicas.publish(2, 0));
    replicas.records.extend([Record::Removed(vec![(2, 3)]), Record::Removed(vec![(0, 1)])]);
    replicas.commit(usize::MAX);
    assert_eq!([&mut replicas.leader, &mut replicas.follower].map(|replica| stream(replica).floor()), [4, 4]);
}

#[test]
fn publisher_numbers_are_known_to_each_leader() {
    let mut replicas = Replicas::new(&QueueSettings::default());
    let chunk = |id: i64| {
        let entries = vec![
            ("x-stream-publisher-reference".to_owned(), FieldValue::string("p")),
            ("x-stream-publishing-id".to_owned(), FieldValue::I64(id)),
        ];
        let mut table = Vec::new();
        FieldTable(entries).encode(&mut table);
        let plain = header(None);
        let header = HeaderView::parse(&plain).unwrap().with_headers(Some(&table));
        let mut builder = ChunkBuilder::default();
        builder.push(1, 0, b"\0\x01q", &header, &[0; 8]);
        Arc::new(builder.finish())
    };
    let publish = |replicas: &mut Replicas, id| {
        let chunk = chunk(id);
        let before = super::left_out(stream(&mut replicas.leader), chunk.bytes());
        if before.is_empty() {
            let first = replicas.leader.push_shared(
                0,
                chunk.clone(),
                crate::chunks::Persistence::Persistent,
                0,
                &mut Vec::new(),
            );
            replicas.records.push(Record::Enqueued(first, chunk));
        }
        before.is_empty()
    };
    assert!(publish(&mut replicas, 5) && !publish(&mut replicas, 5));
    replicas.commit(usize::MAX);
    assert!(publish(&mut replicas, 6));
    // The last one is lost with the leader, and may come again.
    replicas.change();
    assert!(!publish(&mut replicas, 5) && publish(&mut replicas, 6) && !publish(&mut replicas, 6));
    replicas.change();
    assert!(!publish(&mut replicas, 5) && publish(&mut replicas, 6));
}
