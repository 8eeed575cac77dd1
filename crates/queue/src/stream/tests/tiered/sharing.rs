//! Clients that read many streams as Kafka's do, with a simulated clock and a store that answers after one tick.

use std::collections::VecDeque;

use super::*;
use crate::delivery::run::Limits;

const MB: usize = 1 << 20;
const LIMIT: usize = 128 * MB;
const TICK_MS: u64 = 50;

const BLOCK_RECORDS: u64 = 16;
const BLOCK_BYTES: usize = MB / 4;
const INDEX_BYTES: u64 = 16 << 10;

/// A client's readers have its index as their id.
struct Client {
    /// Each stream with its next offset. Those that have waited longest come first.
    due: VecDeque<(usize, Seq)>,
    bytes_per_second: usize,
    /// The limit of a response. Of one stream it has 1 MiB at most.
    max_bytes: usize,
    answered_ms: u64,
    busy_until_ms: u64,
    bytes: usize,
}

/// Streams of one object each, whose blocks are all alike.
struct Node {
    streams: Vec<Stream<u64, ConsumerId>>,
    index: Arc<Index>,
    block: Vec<u8>,
    sharing: Sharing,
    limit: usize,
    clients: Vec<Client>,
    requests: Vec<(usize, Fetch)>,
    downloaded: usize,
    now_ms: u64,
}

impl Node {
    fn new(streams: usize, count: u64, limit: usize) -> Self {
        let mut builder = ChunkBuilder::default();
        let body = vec![0; BLOCK_BYTES / BLOCK_RECORDS as usize];
        (0..BLOCK_RECORDS).for_each(|_| builder.push(1, 0, b"\0\x01q", &header(None), &body));
        let block = builder.bytes().to_vec();
        let blocks = (0..count).map(|at| TieredBlock {
            numbers: at * BLOCK_RECORDS..(at + 1) * BLOCK_RECORDS,
            last_ms: 0,
            place: at * block.len() as u64..(at + 1) * block.len() as u64,
            summary: Default::default(),
        });
        let (blocks, mut index) = (Vec::from_iter(blocks), None);
        let streams = (0..streams).map(|_| {
            let mut tiered = Tiered::keeping(0);
            tiered.rig.push((count * BLOCK_RECORDS) as u32, 0, true, None);
            let mut uploaded = tiered.pack(u64::MAX).unwrap();
            (uploaded.bytes, uploaded.index.1) = (count * block.len() as u64, 0..INDEX_BYTES);
            index.get_or_insert_with(|| Arc::new(tiered.rig.stream.index_of(&uploaded.plan, blocks.clone())));
            assert!(tiered.note(&uploaded) && tiered.rig.stream.local_bytes() == 0);
            tiered.rig.stream
        });
        let (streams, (mut sharing, clients, requests)) = (streams.collect(), <(Sharing, _, _)>::default());
        sharing.set_limit(limit);
        Self {
            streams,
            index: index.unwrap(),
            block,
            sharing,
            limit,
            clients,
            requests,
            downloaded: 0,
            now_ms: 0,
        }
    }

    fn connect(&mut self, streams: std::ops::Range<usize>, bytes_per_second: usize) -> usize {
        let (due, max_bytes) = (streams.map(|it| (it, 0)).collect(), 4 * MB);
        self.clients.push(Client {
            due,
            bytes_per_second,
            max_bytes,
            answered_ms: 0,
            busy_until_ms: 0,
            bytes: 0,
        });
        self.clients.len() - 1
    }

    fn plan(&mut self, stream: usize) {
        let (mut next, mut fetches) = (Some((QueueId(stream as u64), Task::Review)), Vec::new());
        while let Some(task @ (QueueId(id), _)) = next {
            let stream = &mut self.streams[id as usize];
            stream.plan_fetches(&mut self.sharing, task, |id| *id as usize, self.now_ms, &mut fetches);
            self.requests.extend(fetches.drain(..).map(|fetch| (id as usize, fetch)));
            next = self.sharing.next_task(self.now_ms);
        }
    }

    fn take(&mut self, client: usize, (stream, next): (usize, Seq), bytes: usize) -> Vec<Run> {
        let (id, mut runs, it) = (client as ConsumerId, Vec::new(), &mut self.streams[stream]);
        if !it.has_reader(id) {
            let options = ReaderOptions { start: StreamOffset::Number(next), ..ReaderOptions::default() };
            it.add_reader(id, id, options, &mut Vec::new()).unwrap();
        }
        it.take(id, Limits { messages: u32::MAX, bytes }, &mut runs);
        if it.asks_for_fetches() {
            self.plan(stream);
        }
        runs
    }

    fn fetch(&mut self, client: usize) {
        let (mut bytes, mut unserved, mut served) = (0, VecDeque::new(), VecDeque::new());
        for due in std::mem::take(&mut self.clients[client].due) {
            let left = self.clients[client].max_bytes.saturating_sub(bytes).min(MB);
            let runs = if left > 0 { self.take(client, due, left) } else { Vec::new() };
            bytes += runs.iter().map(Run::bytes).sum::<usize>();
            match runs.last() {
                Some(run) => served.push_back((due.0, run.last_seq() + 1)),
                None => unserved.push_back(due),
            }
        }
        let it = &mut self.clients[client];
        unserved.append(&mut served);
        (it.due, it.bytes, it.answered_ms) = (unserved, it.bytes + bytes, self.now_ms);
        it.busy_until_ms = self.now_ms + (bytes * 1000 / it.bytes_per_second) as u64;
    }

    fn tick(&mut self) {
        self.now_ms += TICK_MS;
        for (stream, fetch) in std::mem::take(&mut self.requests) {
            self.downloaded += fetch.units.iter().map(|(_, it)| (it.end - it.start) as usize).sum::<usize>();
            let units = fetch.units.iter().map(|_| match fetch.is_index {
                true => Ok(Unit::Index(self.index.clone())),
                false => Ok(Unit::Block(Arc::new(Chunk::parse(self.block.clone()).unwrap()))),
            });
            self.streams[stream].fetched(&fetch, units.collect(), self.now_ms, &mut Vec::new());
            self.plan(stream);
        }
        for client in 0..self.clients.len() {
            let (it, id) = (&self.clients[client], client as ConsumerId);
            let streams = it.due.iter().map(|(stream, _)| *stream);
            // Kafka's sessions rest the readers of a busy client, and later end them.
            match self.now_ms - it.answered_ms {
                _ if it.busy_until_ms <= self.now_ms => self.fetch(client),
                750 => streams.for_each(|at| self.streams[at].block(id)),
                30_000 => streams.for_each(|at| _ = self.streams[at].remove_reader(id, &mut Vec::new())),
                _ => {}
            }
        }
        let is_quiet = self.clients.iter().all(|it| self.now_ms - it.answered_ms > 1000);
        if self.now_ms.is_multiple_of(if is_quiet { 5000 } else { 250 }) {
            let held = (0..self.streams.len())
                .filter_map(|at| Some((at, self.sharing.bytes_of(QueueId(at as u64))?)));
            let (streams, bytes): (Vec<_>, Vec<_>) = held.unzip();
            let indexes = self.streams.len() * INDEX_BYTES as usize;
            assert!(bytes.iter().sum::<usize>() <= self.limit + self.limit / 24 + BLOCK_BYTES * 2 + indexes);
            streams.into_iter().for_each(|stream| self.plan(stream));
        }
    }

    /// Runs until a client has got so many bytes more. Returns the ticks.
    fn read(&mut self, client: usize, bytes: usize) -> usize {
        let goal = self.clients[client].bytes + bytes;
        let ticks = (1..100_000).find(|_| {
            self.tick();
            self.clients[client].bytes >= goal
        });
        ticks.expect("the client must not starve")
    }

    fn pause(&mut self, client: usize, ms: u64) {
        self.clients[client].busy_until_ms = self.now_ms + ms;
    }

    fn downloaded_per_byte(&self) -> f64 {
        self.downloaded as f64 / self.clients.iter().map(|it| it.bytes).sum::<usize>() as f64
    }
}

#[test]
fn client_that_leaves_early_has_cost_little_more_than_it_read_at_any_pace_and_width() {
    for (streams, blocks) in [(1, 200), (10, 20), (200, 4), (1000, 2)] {
        for (pace, bytes) in [(MB / 50, 8 * MB), (MB, 12 * MB), (3 * MB, 30 * MB)] {
            let mut node = Node::new(streams, blocks, LIMIT);
            node.connect(0..streams, pace);
            node.read(0, bytes);
            let factor = node.downloaded_per_byte();
            assert!(factor <= 1.3, "{factor} for {streams} streams at {pace} bytes a second");
        }
    }
}

#[test]
fn clients_that_want_more_than_the_memory_fetch_each_block_once() {
    let mut node = Node::new(400, 2, 16 * MB);
    for (client, (pace, max_bytes)) in
        [(100 * MB, 4 * MB), (10 * MB, 4 * MB), (MB, 4 * MB), (2 * MB, MB / 16)].into_iter().enumerate()
    {
        node.connect(client * 100..client * 100 + 100, pace);
        node.clients[client].max_bytes = max_bytes;
    }
    node.read(2, 50 * MB);
    assert!(node.clients.iter().all(|it| it.bytes >= 50 * MB));
    assert!(node.downloaded_per_byte() < 1.04, "{}", node.downloaded_per_byte());
}

#[test]
fn slow_client_with_small_responses_does_not_pile_up_blocks() {
    let mut node = Node::new(100, 8, 16 * MB);
    node.connect(0..100, MB / 16);
    node.clients[0].max_bytes = MB / 2;
    node.read(0, 100 * MB);
    assert!(node.downloaded_per_byte() < 1.12, "{}", node.downloaded_per_byte());
}

#[test]
fn new_client_of_many_streams_makes_few_requests_at_once() {
    let mut node = Node::new(200, 1, LIMIT);
    node.connect(0..200, MB);
    node.tick();
    assert_eq!(node.requests.len(), 16);
}

#[test]
fn streams_of_a_slow_client_take_turns() {
    let mut node = Node::new(100, 20, LIMIT);
    node.connect(0..100, MB);
    node.read(0, 60 * MB);
    assert!(node.clients[0].due.iter().all(|(_, next)| *next > 0));
}

#[test]
fn fast_client_has_half_the_memory_under_way_after_a_few_round_trips() {
    for (streams, blocks, round_trips) in [(1, 1000, 6), (500, 2, 8)] {
        let mut node = Node::new(streams, blocks, LIMIT);
        node.connect(0..streams, usize::MAX);
        node.clients[0].max_bytes = usize::MAX;
        let mut bytes = 0;
        for _ in 0..round_trips {
            node.tick();
            // One response has only 1 MiB of a stream.
            (0..64 / streams).for_each(|_| node.fetch(0));
            let under_way =
                node.requests.iter().flat_map(|(_, it)| &it.units).map(|(_, it)| it.end - it.start);
            bytes = bytes.max(under_way.sum::<u64>() as usize);
        }
        assert!(bytes > LIMIT / 3, "{bytes} bytes for {streams} streams");
    }
}

#[test]
fn client_that_asks_seldom_comes_to_get_full_responses() {
    let mut node = Node::new(100, 4, LIMIT);
    node.connect(0..100, usize::MAX);
    let mut bytes = 0;
    for _ in 0..30 {
        node.pause(0, 1000);
        bytes = node.clients[0].bytes;
        node.read(0, 1);
    }
    assert!(node.clients[0].bytes - bytes > 3 * MB);
}

#[test]
fn pause_that_ends_the_readers_costs_nothing_and_leftovers_expire() {
    let mut node = Node::new(20, 20, LIMIT);
    node.connect(0..20, 50 * MB);
    node.read(0, 20 * MB);
    node.pause(0, 120_000);
    node.read(0, 40 * MB);
    node.pause(0, 120_000);
    node.read(0, 100 * MB - node.clients[0].bytes);
    assert!(node.downloaded_per_byte() < 1.01, "{}", node.downloaded_per_byte());

    node.connect(0..20, 50 * MB);
    node.read(1, 20 * MB);
    (0..2).for_each(|client| node.pause(client, HOUR_MS));
    (0..11 * 60_000 / TICK_MS).for_each(|_| node.tick());
    assert!((0..20).all(|id| node.sharing.bytes_of(QueueId(id)).is_none()));
}

#[test]
fn paused_clients_that_fill_the_memory_give_way() {
    let mut node = Node::new(41, 40, 4 * MB);
    for client in 0..40 {
        node.connect(client..client + 1, MB);
        node.clients[client].max_bytes = 1;
        assert!(node.read(client, 1) < 80);
        node.pause(client, HOUR_MS);
    }
    node.connect(40..41, usize::MAX);
    assert!(node.read(40, 10 * MB) < 120);
}

#[test]
fn paused_streams_do_not_hold_up_the_others_of_their_client() {
    let mut node = Node::new(50, 40, LIMIT);
    node.connect(0..49, MB / 2);
    node.read(0, 20 * MB);
    node.clients[0].due.iter().for_each(|(stream, _)| node.streams[*stream].block(0));
    node.clients[0].due = [(49, 0)].into();
    node.clients[0].bytes_per_second = usize::MAX;
    node.pause(0, 0);
    assert!(node.read(0, 10 * MB) < 120);
}

#[test]
fn reader_that_steps_back_gets_the_blocks_that_it_has_taken_from() {
    let mut node = Node::new(1, 4, LIMIT);
    while node.streams[0].reads_from(0) < Some(BLOCK_RECORDS) {
        node.tick();
        let runs = node.take(0, (0, 0), MB);
        if let Some(run) = runs.last() {
            node.streams[0].move_reader(0, StreamOffset::Number(run.last_seq()));
            assert_eq!(node.take(0, (0, 0), 1).len(), 1);
        }
    }
}
