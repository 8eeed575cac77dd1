//! Applying the records of the log reproduces the state of the live queues, for any operations on queues of all kinds,
//! both in recovery and in a follower. That also holds if the log is truncated after any record and the broker
//! continues from there.

mod found;
mod tour;

use std::collections::BTreeSet;

use posthouse_model::args::streams::{StreamConsumerArguments, StreamOffset};
use posthouse_model::ids::{Lsn, QueueId, Seq};
use posthouse_model::message::record::{FLAG_DELIVERY_TIME, FLAG_PERSISTENT};
use posthouse_model::queue_record::QueueRecord;
use posthouse_model::queue_record::attempts::Return;
use posthouse_model::queue_settings::QueueSettings;
use posthouse_queue::delivery::run::{Limits, TakeEnd};
use posthouse_queue::durable::{self, DurableQueue};
use posthouse_queue::removal::removed::Reason;
use posthouse_storage::wal::{Enqueue, LogRecord, Payload, Stage, verify};
use posthouse_vhosts::connection::waker::ConsumerWaker;
use posthouse_vhosts::queue::handle::Machine;
use posthouse_vhosts::queue::segments::SegmentsOfQueue;
use posthouse_vhosts::queue::streams::{self, Outcome};
use proptest::prelude::*;

use crate::actions::messages::relocate::{self, Action, Request};
use crate::lifecycle::start::tests::*;
use found::Found;

/// The log has everything from the beginning, unless a checkpoint is asked for.
const FILE_BYTES: u64 = 1 << 20;

/// Each start seals a log file. With more sealed files than this the broker makes a checkpoint by itself.
const RESTARTS_MAX: usize = 2;

/// A delay that outlasts the test.
const HOUR_MS: u64 = 3_600_000;

const READER: u64 = 1 << 40;

/// The target of dead letters and moved messages.
const DEAD: &str = "dead";
/// The only queue that is given transient messages.
const MIXED: &str = "mixed";
const STREAM: &str = "stream";

/// The queues and their arguments.
fn queues() -> Vec<(&'static str, Vec<(&'static str, FieldValue)>)> {
    let (yes, text, number) = (FieldValue::Bool(true), FieldValue::string, FieldValue::I64);
    let dead_letters = [("x-dead-letter-exchange", text("")), ("x-dead-letter-routing-key", text(DEAD))];
    let with = |own: &[(&'static str, FieldValue)]| [own, &dead_letters].concat();
    let retries = [
        ("x-delivery-limit", number(3)),
        ("x-delayed-retry-type", text("failed")),
        ("x-delayed-retry-min", number(HOUR_MS as i64)),
    ];
    vec![
        (DEAD, vec![]),
        (MIXED, vec![]),
        ("limited", with(&[("x-max-length", number(9))])),
        ("quorum", with(&[("x-queue-type", text("quorum")), ("x-delivery-limit", number(1))])),
        ("delayed", retries.to_vec()),
        ("backlogs", [&retries[..], &[("x-max-priority", number(2))]].concat()),
        ("groups", vec![("x-message-groups", yes.clone())]),
        ("unique", vec![("x-message-deduplication", yes.clone()), ("x-cache-size", number(6))]),
        (
            "numbered",
            vec![
                ("x-publisher-deduplication", yes),
                ("x-max-length", number(9)),
                ("x-overflow", text("reject-publish")),
            ],
        ),
        (STREAM, vec![("x-queue-type", text("stream"))]),
    ]
}

/// An operation on the queues, which are identified by index.
#[derive(Clone, Debug)]
enum Step {
    Publish {
        to: (usize, usize),
        count: u64,
        kind: u64,
        is_large: bool,
    },
    PublishLater {
        count: u64,
        is_due: bool,
    },
    Get {
        queue: usize,
        count: u64,
        no_ack: bool,
    },
    End {
        nth: usize,
        count: usize,
        how: How,
    },
    Move {
        from: usize,
        to: usize,
        count: u64,
    },
    Purge {
        queue: usize,
    },
    Read {
        count: u32,
        outcome: Outcome,
    },
    Checkpoint,
    Compare,
    /// The power is lost, maybe before the last records are on disk.
    Crash,
    /// The log is truncated to this many thousandths of its records.
    Cut(usize),
}

/// How deliveries are settled.
#[derive(Clone, Copy, Debug)]
enum How {
    Acknowledged,
    Rejected,
    Returned(Return),
}

/// Steps on three of the queues, so that they build on each other: a retry takes a publish, a get and a requeue.
fn steps() -> impl Strategy<Value = Vec<Step>> {
    let chosen = prop::sample::subsequence(Vec::from_iter(0..queues().len()), 3);
    chosen.prop_flat_map(|chosen| prop::collection::vec(step(chosen), 1..40))
}

fn step(queues: Vec<usize>) -> impl Strategy<Value = Step> {
    let queue = prop::sample::select(queues);
    let how = prop_oneof![
        2 => Just(How::Acknowledged),
        1 => Just(How::Rejected),
        2 => prop::sample::select(vec![Return::Nacked, Return::Failed, Return::Released]).prop_map(How::Returned),
    ];
    prop_oneof![
        8 => ((queue.clone(), queue.clone()), 1u64..6, any::<u64>(), prop::bool::weighted(0.1))
            .prop_map(|(to, count, kind, is_large)| Step::Publish { to, count, kind, is_large }),
        1 => (1u64..4, any::<bool>()).prop_map(|(count, is_due)| Step::PublishLater { count, is_due }),
        5 => (queue.clone(), 1u64..5, prop::bool::weighted(0.2))
            .prop_map(|(queue, count, no_ack)| Step::Get { queue, count, no_ack }),
        6 => (0usize..20, 1usize..4, how).prop_map(|(nth, count, how)| Step::End { nth, count, how }),
        1 => (queue.clone(), queue.clone(), 1u64..5)
            .prop_map(|(from, to, count)| Step::Move { from, to, count }),
        1 => queue.prop_map(|queue| Step::Purge { queue }),
        2 => (1u32..5, prop::sample::select(vec![Outcome::Settled, Outcome::Requeued]))
            .prop_map(|(count, outcome)| Step::Read { count, outcome }),
        1 => Just(Step::Checkpoint),
        2 => Just(Step::Compare),
        1 => Just(Step::Crash),
        1 => (0usize..1001).prop_map(Step::Cut),
    ]
}

/// A broker with the queues, and with consumers.
struct World {
    disk: SimDisk,
    node: Node,
    /// Deliveries that were not acknowledged yet.
    taken: Vec<(Arc<QueueHandle>, Seq)>,
    /// Messages published so far.
    published: u64,
    /// The log begins with the first record of all.
    has_whole_log: bool,
    /// Starts on this log after the first.
    restarts: usize,
}

impl World {
    fn new() -> Self {
        let disk = SimDisk::new(1);
        Self {
            node: start_on(&disk, &definitions()),
            disk,
            taken: Vec::new(),
            published: 0,
            has_whole_log: true,
            restarts: 0,
        }
    }

    /// Restarts the broker on another disk.
    fn go_on(&mut self, disk: SimDisk) {
        self.node = start_on(&disk, &self.node.definitions());
        self.disk = disk;
        self.taken.clear();
        self.restarts += 1;
        self.has_whole_log &= self.restarts <= RESTARTS_MAX;
    }

    fn queue(&self, at: usize) -> Arc<QueueHandle> {
        self.node.queue(queues()[at].0)
    }

    fn take_step(&mut self, step: &Step) {
        let broker = self.node.broker.clone();
        match *step {
            Step::Publish { to, count, kind, is_large } => self.publish(to, count, kind, is_large),
            Step::PublishLater { count, is_due } => self.publish_later(count, is_due),
            Step::Get { queue, count, no_ack } => self.get(&self.queue(queue), count, no_ack),
            Step::End { nth, count, how } => self.end(nth, count, how),
            // Where transient messages were, their numbers are not in the log.
            Step::Move { from, .. } if queues()[from].0 == MIXED => {}
            Step::Move { from, to, count } => {
                let (vhost, queue) = ("/".to_owned(), queues()[from].0.to_owned());
                let action = Action::Move(queues()[to].0.to_owned());
                let request = Request {
                    vhost,
                    queue,
                    action,
                    filters: Vec::new(),
                    count,
                    progress: None,
                    dry_run: false,
                };
                let may_be_moved = from != to && queues()[from].0 != STREAM;
                assert_eq!(relocate::step(&broker, &request).is_ok(), may_be_moved);
            }
            Step::Purge { queue } => drop(operations::purge(broker.services(), &self.queue(queue))),
            Step::Read { count, outcome } => self.read(count, outcome),
            Step::Checkpoint => {
                assert!(self.node.checkpoint());
                self.has_whole_log = false;
            }
            Step::Compare => drop(self.compare()),
            Step::Cut(thousandths) if self.has_whole_log => self.cut(thousandths),
            Step::Crash | Step::Cut(_) => self.go_on(self.disk.crash()),
        }
    }

    fn publish(&mut self, to: (usize, usize), count: u64, kind: u64, is_large: bool) {
        let mut queues: Vec<_> = BTreeSet::from([to.0, to.1]).into_iter().map(|at| self.queue(at)).collect();
        queues.sort_unstable_by_key(|queue| queue.id);
        let ids: Vec<_> = queues.iter().map(|queue| queue.id).collect();
        let mut publisher = Publisher::new(self.node.broker.clone(), self.node.waker.clone());
        let find = |id| queues.iter().find(|queue| queue.id == id).cloned();
        let slot = publisher.slot(&ids, find).unwrap();
        publisher.received_ms = posthouse_vhosts::clock::now_ms();
        let persistent =
            kind.is_multiple_of(2) || queues.iter().any(|queue| &*queue.definition.name != MIXED);
        for kind in (0..count).map(|nth| kind.rotate_right(5 * nth as u32)) {
            self.published += 1;
            let body = body_of(self.published, if is_large { LARGE_BODY_BYTES } else { 9 });
            let due_ms = kind.is_multiple_of(11).then(|| publisher.received_ms + HOUR_MS);
            let header = self.header(kind, due_ms, persistent, body.len());
            match due_ms {
                Some(_) => {
                    let flags = FLAG_DELIVERY_TIME | if persistent { FLAG_PERSISTENT } else { 0 };
                    publisher.append_flagged(slot, flags, b"\0\0", &header, &body);
                }
                None => publisher.append(slot, persistent, b"\0\0", &header, &body),
            }
            publisher.note_numbered(slot);
            if publisher.may_refuse(slot) {
                publisher.note_origin(slot, (1, self.published));
            }
        }
        publisher.flush();
    }

    /// A header with everything that queues look at.
    fn header(&self, kind: u64, due_ms: Option<u64>, persistent: bool, body_bytes: usize) -> Vec<u8> {
        let text =
            |name: &str, of: &str, value: u64| (name.to_owned(), FieldValue::string(&format!("{of}{value}")));
        let number = |name: &str, value: u64| (name.to_owned(), FieldValue::I64(value as i64));
        let mut headers = vec![
            text("x-message-group", "group", kind % 3),
            text("x-deduplication-header", "value", kind % 13),
            text("x-stream-publisher-reference", "publisher", kind % 2),
            // Some publishing ids repeat, to produce duplicates.
            number("x-stream-publishing-id", self.published - (kind / 2 % 4).min(self.published)),
        ];
        headers.extend(due_ms.map(|due_ms| number("x-opt-delivery-time", due_ms)));
        let properties = Properties {
            delivery_mode: Some(if persistent { 2 } else { 1 }),
            priority: Some((kind / 8 % 4) as u8),
            headers: Some(FieldTable(headers)),
            ..Properties::default()
        };
        let mut header = Vec::new();
        properties.encode(body_bytes as u64, &mut header);
        header
    }

    fn publish_later(&mut self, count: u64, is_due: bool) {
        let mut publisher = Publisher::new(self.node.broker.clone(), self.node.waker.clone());
        publisher.received_ms = posthouse_vhosts::clock::now_ms();
        let due_ms = publisher.received_ms + if is_due { 1 } else { HOUR_MS };
        let vhost = self.node.broker.vhost("/").unwrap();
        for _ in 0..count {
            self.published += 1;
            let (later, body) = (
                Later {
                    due_ms,
                    persistent: true,
                    replicated: false,
                    series: None,
                    id: None,
                    hidden_keys: &[],
                    also: None,
                },
                body(self.published),
            );
            publisher.append_later(&vhost, later, b"\0\x04dead", &header(&body), &body).unwrap();
        }
        publisher.flush();
    }

    fn get(&mut self, queue: &Arc<QueueHandle>, count: u64, no_ack: bool) {
        for _ in 0..count {
            let run = loop {
                match operations::get(self.node.broker.services(), queue, no_ack, &self.node.waker) {
                    (TakeEnd::NeedsPageIn, ..) => std::thread::yield_now(),
                    (_, run, _) => break run,
                }
            };
            let Some(run) = run else { return };
            if !no_ack {
                self.taken.push((queue.clone(), run.first_seq));
            }
        }
    }

    /// Ends deliveries of one queue.
    fn end(&mut self, nth: usize, count: usize, how: How) {
        if self.taken.is_empty() {
            return;
        }
        let queue = self.taken[nth % self.taken.len()].0.clone();
        let mut left = count;
        let chosen = self.taken.extract_if(nth % self.taken.len().., |(of, _)| {
            let is_chosen = left > 0 && of.id == queue.id;
            left -= usize::from(is_chosen);
            is_chosen
        });
        let mut ranges: Vec<_> = chosen.map(|(_, seq)| (seq, seq)).collect();
        ranges.sort_unstable();
        match how {
            How::Acknowledged => operations::settle(self.node.broker.services(), &queue, &ranges),
            How::Rejected => {
                operations::reject(self.node.broker.services(), &queue, &ranges, Reason::Rejected)
            }
            How::Returned(why) => operations::requeue(self.node.broker.services(), &queue, &ranges, why),
        }
    }

    /// The consumer of the stream whose offset is stored.
    fn read(&self, messages: u32, outcome: Outcome) {
        let (services, queue) = (self.node.broker.services(), self.node.queue(STREAM));
        let (mut runs, limits) = (Vec::new(), Limits { messages, bytes: usize::MAX });
        while operations::take(services, &queue, READER, limits, false, &mut runs).end == TakeEnd::NeedsPageIn
        {
            std::thread::yield_now();
        }
        let ranges: Vec<_> = runs.iter().map(|run| (run.first_seq, run.last_seq())).collect();
        streams::settle(services, &queue, READER, &ranges, outcome);
    }

    /// Restarts the broker from a prefix of the log.
    fn cut(&mut self, thousandths: usize) {
        assert!(self.node.sync());
        let (whole, log) = (self.disk.crash(), Path::new("/data/wal"));
        let records = verify(&whole, log, 0, &mut |_, _| Ok(())).unwrap().records;
        let mut left = records as usize * thousandths / 1000;
        let disk = SimDisk::new(1);
        let (store, _) = open_store(&disk);
        let mut copy = |_, record: LogRecord<'_>| {
            if left > 0 {
                left -= 1;
                stage(&mut store.wal().stage(), record);
            }
            Ok(())
        };
        verify(&whole, log, 0, &mut copy).unwrap();
        store.wal().sync().unwrap();
        drop(store);
        self.restarts = 0;
        self.go_on(disk);
    }

    /// Waits until nothing changes by itself: dead letters and due messages have arrived.
    fn settle_down(&self) {
        let is_busy = |queue: Arc<QueueHandle>| {
            let durable = self.node.broker.wal().unwrap().durable();
            let mut state = queue.lock();
            if let Some(machine) = state.machine.queue() {
                machine.finish_moves(durable);
            }
            let is_schedule = &*queue.definition.name == posthouse_vhosts::schedule::QUEUE_NAME;
            state.machine.moving() > 0
                || is_schedule && {
                    let soon_ms = posthouse_vhosts::clock::now_ms() + HOUR_MS / 2;
                    let found = Found::of(queue.id, &mut state.machine, self.node.broker.segments().unwrap());
                    found.messages.values().any(|message| message.received_ms < soon_ms)
                }
        };
        let vhost = self.node.broker.vhost("/").unwrap();
        while {
            assert!(self.node.sync());
            vhost.all_queues().into_iter().any(is_busy)
        } {
            std::thread::yield_now();
        }
    }

    /// Checks that replaying the log reproduces the live queues. Returns their states, by name.
    fn compare(&self) -> BTreeMap<String, Found> {
        self.settle_down();
        let (mut followers, mut all) = (self.followers(), BTreeMap::new());
        let (store, recovered) = open_store(&self.disk.crash());
        assert!(recovered.damages.is_empty(), "{:?}", recovered.damages);
        let mut states: BTreeMap<QueueId, Vec<DurableQueue<_>>> = BTreeMap::new();
        for found in recovered.queues {
            states.entry(found.id.without_backlog()).or_default().push(found.state);
        }
        for queue in self.node.broker.vhost("/").unwrap().all_queues() {
            let (name, kind) = (&*queue.definition.name, queue.kind());
            let mut state = queue.lock();
            let mut live = Found::of(queue.id, &mut state.machine, self.node.broker.segments().unwrap());
            // Unacknowledged messages would exceed the length limit once they are ready again.
            let settings = QueueSettings { max_length: None, ..state.machine.settings().clone() };
            let mut segments = SegmentsOfQueue { segments: Some(store.segments()), id: queue.id, name };
            let found = states.remove(&queue.id).unwrap_or_default();
            if let Some(mut follower) = followers.remove(&queue.id) {
                follower.set_settings(settings.clone());
                follower.lead(&mut segments, posthouse_vhosts::clock::now_ms());
                let found = Found::of(queue.id, &mut follower, store.segments());
                assert_eq!(found, live, "{name}: a follower, and the live queue");
            }
            let restored =
                durable::restore(kind, settings, found, &mut segments, posthouse_vhosts::clock::now_ms());
            assert_eq!((restored.unknown_notes, restored.corrections.len()), (0, 0), "{name}");
            let mut machine: Machine = restored.machine;
            let mut found = Found::of(queue.id, &mut machine, store.segments());
            if name == MIXED {
                // Numbers of transient messages are not in the log.
                let next = |found: &mut Found| std::mem::take(&mut found.next).into_values().next();
                assert!(next(&mut found) <= next(&mut live));
            }
            assert_eq!(found, live, "{name}: the log, and the live queue");
            all.insert(name.to_owned(), live);
        }
        all
    }

    /// Returns followers that began empty and have applied every record; none if the log is not complete.
    fn followers(&self) -> BTreeMap<QueueId, Machine> {
        let mut followers = BTreeMap::new();
        if !self.has_whole_log {
            return followers;
        }
        // Replicated queues have no transient messages.
        let queues = self.node.broker.vhost("/").unwrap().all_queues();
        for queue in queues.into_iter().filter(|queue| &*queue.definition.name != MIXED) {
            let (kind, settings) = (queue.kind(), queue.lock().machine.settings().clone());
            let mut segments = SegmentsOfQueue::new(&queue, None);
            followers.insert(queue.id, durable::restore_following(kind, settings, Vec::new(), &mut segments));
        }
        let mut apply = |_, record: LogRecord<'_>| {
            follow(&mut followers, record);
            Ok(())
        };
        verify(&self.disk.crash(), Path::new("/data/wal"), 0, &mut apply).unwrap();
        followers
    }
}

fn open_store(disk: &SimDisk) -> (MessageStore, Recovered) {
    let events = Arc::new(LogEvents::new(|problem| panic!("{problem}")));
    MessageStore::open(Arc::new(disk.clone()), Path::new("/data"), storage_options(FILE_BYTES), events)
        .unwrap()
}

fn start_on(disk: &SimDisk, definitions: &[MetaOp]) -> Node {
    let node = Node::start_in_files(disk, definitions, FILE_BYTES, |_| {}).unwrap();
    for (name, arguments) in queues() {
        let arguments = arguments.into_iter().map(|(name, value)| (name.to_owned(), value));
        node.declare_with(name, FieldTable(arguments.collect()));
    }
    let waker = ConsumerWaker::new(node.waker.clone(), 0, 1, "t".into());
    let arguments = StreamConsumerArguments { offset: StreamOffset::First, ..Default::default() };
    node.broker.add_reader(&node.queue(STREAM), READER, waker, &arguments, Some(b"n")).unwrap();
    node
}

/// Applies a record of the log to the followers that it concerns.
fn follow(followers: &mut BTreeMap<QueueId, Machine>, record: LogRecord<'_>) {
    match record {
        LogRecord::Queue { queue, record } => {
            if let Some(follower) = followers.get_mut(&queue.without_backlog()) {
                follower.apply(record, 0, &mut Vec::new());
            }
        }
        LogRecord::Enqueue(entered) => {
            for (queue, first) in entered.targets() {
                let (count, messages) = (entered.count(), Payload::Copy(entered.records()));
                let record = QueueRecord::Enqueued { first, count, messages };
                follow(followers, LogRecord::Queue { queue, record });
            }
        }
        LogRecord::Move { entered, source, removed } => {
            follow(followers, LogRecord::Enqueue(entered));
            follow(followers, LogRecord::Queue { queue: source, record: removed });
        }
        LogRecord::Group(group) => group.records().for_each(|record| follow(followers, record)),
        LogRecord::QueueDeleted { .. } | LogRecord::Raft { .. } => {
            panic!("no queue here is deleted or replicated")
        }
    }
}

/// Puts a record of another log into this one.
fn stage(stage: &mut Stage<'_>, record: LogRecord<'_>) {
    let targets = |entered: &Enqueue<'_>| entered.targets().collect::<Vec<_>>();
    match record {
        LogRecord::Enqueue(entered) => {
            stage.enqueue(&targets(&entered), entered.count(), Payload::Copy(entered.records()))
        }
        LogRecord::Queue { queue, record } => stage.record(queue, record),
        LogRecord::QueueDeleted { queue } => stage.queue_deleted(queue),
        LogRecord::Move { entered, source, removed } => {
            let QueueRecord::Removed(ranges) = removed else { panic!("{removed:?}") };
            let payload = Payload::Copy(entered.records());
            stage.move_to(source, &ranges, &targets(&entered), entered.count(), payload)
        }
        LogRecord::Group(group) => {
            stage.atomically(|stage| group.records().for_each(|record| self::stage(stage, record)))
        }
        LogRecord::Raft { .. } => panic!("no queue here is replicated"),
    };
}

fn play(steps: &[Step]) {
    let mut world = World::new();
    steps.iter().for_each(|step| world.take_step(step));
    world.compare();
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: if std::env::var_os("POSTHOUSE_LONG").is_some() { 2_000 } else { 12 },
        ..ProptestConfig::default()
    })]

    #[test]
    fn log_replay_reproduces_live_queues_after_any_operations(steps in steps()) {
        play(&steps);
    }
}
