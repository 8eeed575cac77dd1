//! The node on a simulated disk: messages are published, delivered and settled through its own functions while each
//! operation of the disk fails in turn, and then the power. Synced changes must be recovered, and nothing else.

mod durable_state;
mod logs;
#[cfg(test)]
mod paging;
mod replicated;
mod stopping;
mod streams;
mod unfinished;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_model::message::props::Properties;
use posthouse_storage::datadir::DataDir;
use posthouse_storage::disk::Disk;
use posthouse_storage::disk::sim::{Fault, Op, SimDisk};
use posthouse_storage::engine::MessageStore;
use posthouse_storage::meta::MetaOp;
use posthouse_storage::wal::{Shortage, WalEvents};
use posthouse_vhosts::connection::waker::SessionWaker;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::operations;

use crate::broker::declare::QueueDeclaration;
use crate::lifecycle::start::*;
use crate::publish::{Later, Publisher};

const QUEUES: [&str; 2] = ["a", "b"];
const ROUNDS: u64 = 40;
/// Messages per round and set of queues.
const BATCH: u64 = 4;
const BODY_BYTES: usize = 700;
/// Size of an occasional large message: queues hold it by reference, and share its block in a segment.
const LARGE_BODY_BYTES: usize = 17 << 10;

/// A broker whose messages are on a simulated disk, and the resources that must outlive both.
struct Node {
    broker: Arc<Broker>,
    waker: Arc<SessionWaker>,
    /// Definitions are stored elsewhere, on a disk that does not fail.
    _dir: tempfile::TempDir,
}

/// How many seeds or places of failure a test tries: `long` with `POSTHOUSE_LONG=1`.
fn runs<T>(short: T, long: T) -> T {
    if std::env::var_os("POSTHOUSE_LONG").is_some() { long } else { short }
}

fn options() -> StartOptions {
    StartOptions {
        settings: Settings {
            max_message_bytes: 1 << 20,
            max_header_bytes: 128 << 10,
            memory_budget_bytes: 1 << 20,
            stream_cache_bytes: 128 << 20,
            memory_watermark_bytes: 1 << 30,
            disk_free_limit_bytes: 0,
            max_consumers_per_channel: 10,
            max_connections: 10,
            node_name: "rabbit@test".into(),
            defaults: Default::default(),
        },
        auth: AuthSettings::default(),
        default_user: ("guest".into(), "guest".into()),
        definitions: None,
        event_vhost: None,
        databases: Vec::new(),
        nodes: None,
        storage_mode: StorageMode::InMemory,
        // The log has stopped by itself; the test notices by what it confirms.
        on_fatal: |_| {},
    }
}

/// With files of the log of this size.
fn storage_options(file_bytes: u64) -> StorageOptions {
    let wal = WalOptions {
        file_bytes,
        ring_files: 4,
        retry: Duration::from_millis(1),
        settle_delay: Duration::from_millis(1),
        salt_seed: 7,
        ..WalOptions::default()
    };
    StorageOptions { wal, replay_bytes: 32 << 10, segment_bytes: 64 << 10, ..StorageOptions::default() }
}

impl Node {
    /// Opens the data on `disk`, with these definitions.
    fn open(disk: &SimDisk, definitions: &[MetaOp]) -> Self {
        let node = Self::start(disk, definitions).unwrap();
        QUEUES.iter().for_each(|name| drop(node.declare(name, &[])));
        node
    }

    /// Like [`Self::open`], without declaring queues.
    fn start(disk: &SimDisk, definitions: &[MetaOp]) -> Result<Self, StartError> {
        Self::start_as_if(disk, definitions, |_| {})
    }

    /// Like [`Self::start`], as if something else had been recovered.
    fn start_as_if(
        disk: &SimDisk,
        definitions: &[MetaOp],
        change: impl FnOnce(&mut Recovered),
    ) -> Result<Self, StartError> {
        Self::start_in_files(disk, definitions, 16 << 10, change)
    }

    /// Like [`Self::start`], with replication groups for quorum queues.
    fn start_with_groups(
        disk: &SimDisk,
        definitions: &[MetaOp],
        groups: GroupId,
    ) -> Result<Self, StartError> {
        let mut replay = Replay::new(LogOptions { recent_bytes: RECENT_BYTES, is_alone: true });
        let open = |disk, options, events| {
            let path = Path::new("/data");
            let (messages, recovered) =
                MessageStore::open_with_groups(disk, path, options, events, &mut replay).unwrap();
            let logs = replay.finish(messages.wal().clone());
            (messages, recovered, Some(logs))
        };
        Self::start_opened(disk, definitions, (16 << 10, Some(groups)), open)
    }

    /// Like [`Self::start_as_if`], with another log file size.
    fn start_in_files(
        disk: &SimDisk,
        definitions: &[MetaOp],
        file_bytes: u64,
        change: impl FnOnce(&mut Recovered),
    ) -> Result<Self, StartError> {
        Self::start_opened(disk, definitions, (file_bytes, None), |disk, options, events| {
            let (messages, mut recovered) =
                MessageStore::open(disk, Path::new("/data"), options, events).unwrap();
            change(&mut recovered);
            (messages, recovered, None)
        })
    }

    /// Starts a broker on the message store that `open` opens, with this many groups.
    fn start_opened(
        disk: &SimDisk,
        definitions: &[MetaOp],
        (file_bytes, groups): (u64, Option<GroupId>),
        open: impl FnOnce(
            Arc<dyn Disk>,
            StorageOptions,
            Arc<dyn WalEvents>,
        ) -> (MessageStore, Recovered, Option<Logs>),
    ) -> Result<Self, StartError> {
        let dir = tempfile::tempdir().unwrap();
        let meta = MetaStore::in_memory();
        meta.apply(definitions.to_vec());
        let events = Arc::new(LogEvents::new(|_| {}));
        let (messages, recovered, logs) =
            open(Arc::new(disk.clone()), storage_options(file_bytes), events.clone());
        assert!(recovered.damages.is_empty(), "{:?}", recovered.damages);
        let data_dir = DataDir::open(&dir.path().join("data")).unwrap();
        let store = Store::new(Some(Storage::of_parts(data_dir, meta, messages)));
        let storage_mode = StorageMode::InDirectory {
            keys: None,
            path: dir.path().to_owned(),
            wal: WalOptions::default(),
            reserve_bytes: 0,
            undefined_queues: UndefinedQueues::default(),
            groups,
        };
        let broker = run(
            StartOptions { storage_mode, ..options() },
            Arc::new(()),
            (store, logs),
            recovered,
            None,
            &events,
        )?;
        Ok(Self { broker, waker: Arc::default(), _dir: dir })
    }

    /// Declares a durable queue.
    fn declare(&self, name: &str, arguments: &[(&str, u32)]) -> Arc<QueueHandle> {
        let entry = |&(name, number): &(&str, u32)| (name.to_owned(), FieldValue::I64(number.into()));
        self.declare_with(name, FieldTable(arguments.iter().map(entry).collect()))
    }

    fn declare_with(&self, name: &str, arguments: FieldTable) -> Arc<QueueHandle> {
        let name = name.to_owned();
        let declaration = QueueDeclaration { name, durable: true, arguments, ..QueueDeclaration::default() };
        self.broker.declare_queue(&self.broker.vhost("/").unwrap(), declaration, 0).unwrap().queue
    }

    /// Publishes persistent messages, and syncs them.
    fn publish(&self, queue: &Arc<QueueHandle>, numbers: std::ops::Range<u64>) {
        let mut publisher = Publisher::new(self.broker.clone(), self.waker.clone());
        let slot = publisher.slot(&[queue.id], |_| Some(queue.clone())).unwrap();
        let mut header = Vec::new();
        Properties { delivery_mode: Some(2), ..Properties::default() }.encode(BODY_BYTES as u64, &mut header);
        publisher.received_ms = posthouse_vhosts::clock::now_ms();
        numbers.for_each(|number| publisher.append(slot, true, b"\0\0", &header, &body(number)));
        publisher.flush();
        assert!(self.sync());
    }

    /// Publishes persistent messages that are due in an hour, and syncs them.
    fn publish_later(&self, numbers: std::ops::Range<u64>) {
        let mut publisher = Publisher::new(self.broker.clone(), self.waker.clone());
        publisher.received_ms = posthouse_vhosts::clock::now_ms();
        let due_ms = publisher.received_ms + 3_600_000;
        let vhost = self.broker.vhost("/").unwrap();
        for number in numbers {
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
                body(number),
            );
            publisher.append_later(&vhost, later, b"\0\x01a", &header(&body), &body).unwrap();
        }
        publisher.flush();
        assert!(self.sync());
    }

    /// Takes all ready messages, each with whether it is marked as redelivered.
    fn get_all_marked(&self, queue: &Arc<QueueHandle>) -> Vec<(u64, bool)> {
        let get = || {
            let run = operations::get(self.broker.services(), queue, true, &self.waker).1?;
            let record = run.chunk.record_at(run.offset).unwrap();
            Some((number_of(record.body()), run.redelivered || record.redelivered()))
        };
        std::iter::from_fn(get).collect()
    }

    /// Takes all ready messages.
    fn get_all(&self, queue: &Arc<QueueHandle>) -> Vec<u64> {
        std::iter::from_fn(|| self.get(queue)).map(|(_, number)| number).collect()
    }

    /// Everything that the metadata store has, for the next one.
    fn definitions(&self) -> Vec<MetaOp> {
        let meta = self.broker.store().meta();
        let of_table =
            |table| meta.scan(table).unwrap().into_iter().map(move |(key, value)| (table, key, value));
        let entries = MetaTable::ALL.into_iter().flat_map(of_table);
        entries.map(|(table, key, value)| MetaOp::Put { table, key, value }).collect()
    }

    fn queue(&self, name: &str) -> Arc<QueueHandle> {
        let queues = self.broker.vhost("/").unwrap().all_queues();
        queues.into_iter().find(|queue| &*queue.definition.name == name).unwrap()
    }

    /// Takes one message as `basic.get` does: its sequence number in the queue, and the number it was published with.
    fn get(&self, queue: &Arc<QueueHandle>) -> Option<(u64, u64)> {
        loop {
            match operations::get(self.broker.services(), queue, false, &self.waker) {
                (_, Some(run), _) => {
                    let record = run.chunk.record_at(run.offset).unwrap();
                    return Some((run.first_seq, number_of(record.body())));
                }
                (posthouse_queue::delivery::run::TakeEnd::NeedsPageIn, ..) => std::thread::yield_now(),
                _ => return None,
            }
        }
    }

    /// Whether everything so far is on disk.
    fn sync(&self) -> bool {
        self.broker.services().sync().is_ok()
    }

    fn checkpoint(&self) -> bool {
        let Some(storage) = self.broker.store().storage() else { panic!("it is on disk") };
        // Several in a row may have to wait for each other; an error stops the run, as it stops a broker.
        storage.messages.checkpoint(&*self.broker, false).is_ok_and(|report| report.damages.is_empty())
    }
}

fn body(number: u64) -> Vec<u8> {
    body_of(number, BODY_BYTES)
}

fn body_of(number: u64, bytes: usize) -> Vec<u8> {
    let mut body = number.to_string().into_bytes();
    body.extend(vec![b'.'; bytes - body.len()]);
    body
}

/// The header of a persistent message with that body.
fn header(body: &[u8]) -> Vec<u8> {
    let mut header = Vec::new();
    Properties { delivery_mode: Some(2), ..Properties::default() }.encode(body.len() as u64, &mut header);
    header
}

#[track_caller]
fn number_of(bytes: &[u8]) -> u64 {
    let text = std::str::from_utf8(bytes).unwrap();
    let number = text.split('.').next().unwrap().parse().unwrap();
    assert!(bytes == body_of(number, bytes.len()), "a damaged body: {text}");
    number
}

/// The test's record of a message.
#[derive(Clone, Copy, Default, Debug)]
struct Known {
    synced: bool,
    settled: bool,
    settle_synced: bool,
}

type Ledger = BTreeMap<(&'static str, u64), Known>;

/// Publishes, settles and checkpoints until the disk's failure stops it or the rounds are over.
fn work(node: &Node, ledger: &mut Ledger) {
    let mut publisher = Publisher::new(node.broker.clone(), node.waker.clone());
    let handles = QUEUES.map(|name| node.queue(name));
    let find = |id| handles.iter().find(|queue| queue.id == id).cloned();
    let both = publisher.slot(&[handles[0].id, handles[1].id], find).unwrap();
    let first = publisher.slot(&[handles[0].id], find).unwrap();
    let mut number = 0u64;
    for round in 0..ROUNDS {
        for (slot, queues) in [(both, &QUEUES[..]), (first, &QUEUES[..1])] {
            for _ in 0..BATCH {
                let bytes = if number.is_multiple_of(11) { LARGE_BODY_BYTES } else { BODY_BYTES };
                let body = body_of(number, bytes);
                publisher.append(slot, true, b"\0\0", &header(&body), &body);
                for queue in queues {
                    ledger.insert((queue, number), Known::default());
                }
                number += 1;
            }
        }
        publisher.flush();
        for (name, queue) in QUEUES.iter().zip(&handles) {
            // Most are settled; a few stay unacknowledged.
            for _ in 0..BATCH {
                let Some((seq, number)) = node.get(queue) else { break };
                if !number.is_multiple_of(7) {
                    operations::settle(node.broker.services(), queue, &[(seq, seq)]);
                    ledger.get_mut(&(*name, number)).unwrap().settled = true;
                }
            }
        }
        if !node.sync() {
            return;
        }
        for known in ledger.values_mut() {
            known.synced = true;
            known.settle_synced = known.settled;
        }
        if round % 8 == 7 && !node.checkpoint() {
            return;
        }
    }
}

/// Verifies the queues' contents after a restart.
fn verify(node: &Node, ledger: &Ledger, what: &str) {
    for name in QUEUES {
        let queue = node.queue(name);
        let mut found = Vec::new();
        while let Some((_, number)) = node.get(&queue) {
            found.push(number);
        }
        assert!(found.is_sorted_by(|a, b| a < b), "{what}: queue {name} is out of order: {found:?}");
        for number in &found {
            let known =
                ledger.get(&(name, *number)).unwrap_or_else(|| panic!("{what}: {number} is unheard of"));
            assert!(!known.settle_synced, "{what}: {number} of {name} was durably settled");
        }
        for ((_, number), known) in ledger.iter().filter(|((of, _), _)| *of == name) {
            let may_be_gone = !known.synced || known.settled;
            assert!(may_be_gone || found.contains(number), "{what}: {number} of {name} is lost: {known:?}");
        }
    }
}

/// The definitions of a broker that was started once.
fn definitions() -> Vec<MetaOp> {
    Node::open(&SimDisk::new(0), &[]).definitions()
}

#[test]
fn synced_messages_survive_a_power_failure() {
    let definitions = definitions();
    for seed in 0..runs(4, 12) {
        let disk = SimDisk::new(seed);
        let mut ledger = Ledger::new();
        let node = Node::open(&disk, &definitions);
        work(&node, &mut ledger);
        assert!(ledger.values().all(|known| known.synced), "nothing failed");
        let after = disk.crash();
        verify(&Node::open(&after, &definitions), &ledger, &format!("seed {seed}"));
        // Once more, after nothing but a start.
        verify(&Node::open(&after.crash(), &definitions), &ledger, &format!("seed {seed}, second time"));
    }
}

#[test]
fn synced_messages_survive_any_failed_disk_operation() {
    let definitions = definitions();
    let clean = SimDisk::new(1);
    let node = Node::open(&clean, &definitions);
    let before: Vec<u64> = OPERATIONS.iter().map(|&(op, _)| clean.count(op)).collect();
    work(&node, &mut Ledger::new());
    for (&(op, fault), before) in OPERATIONS.iter().zip(before) {
        let times = clean.count(op) - before;
        assert!(times > 0, "{op:?} was never done");
        // Some places spread over all of them.
        for nth in (1..=times).step_by((times as usize).div_ceil(runs(4, 12))) {
            let disk = SimDisk::new(nth);
            let mut ledger = Ledger::new();
            let node = Node::open(&disk, &definitions);
            disk.fail(op, nth, fault);
            work(&node, &mut ledger);
            let what = format!("{op:?} number {nth} failed with {fault:?}");
            verify(&Node::open(&disk.crash(), &definitions), &ledger, &what);
        }
    }
}

/// On a disk that is full to the last byte, only consumers free space: that of acknowledged messages must be reclaimed.
#[test]
fn consuming_frees_space_on_a_full_disk() {
    let disk = SimDisk::new(1);
    let node = Node::open(&disk, &definitions());
    let queue = node.queue("a");
    // Its checkpoints must not wait for the log.
    let numbered = FieldTable(vec![("x-publisher-deduplication".to_owned(), FieldValue::Bool(true))]);
    node.declare_with("numbered", numbered);
    // From the first two checkpoints on there is space for all that follow.
    assert!(node.checkpoint() && node.checkpoint());
    let used = disk.contents().values().map(|bytes| bytes.len() as u64).sum::<u64>();
    disk.set_capacity(used + (600 << 10));
    let mut publisher = Publisher::new(node.broker.clone(), node.waker.clone());
    let slot = publisher.slot(&[queue.id], |_| Some(queue.clone())).unwrap();
    let wal = node.broker.wal().unwrap();
    let patience = Instant::now() + Duration::from_secs(120);
    for _ in 0..2 {
        let mut published = 0;
        while wal.shortage() != Some(Shortage::Disk) {
            assert!(Instant::now() < patience, "not full after {published}");
            let body = body(published);
            (0..BATCH).for_each(|_| publisher.append(slot, true, b"\0\0", &header(&body), &body));
            publisher.flush();
            published += 1;
        }
        while let Some((seq, _)) = node.get(&queue) {
            operations::settle(node.broker.services(), &queue, &[(seq, seq)]);
        }
        while wal.shortage().is_some() {
            assert!(Instant::now() < patience, "it stays full though everything was consumed");
            std::thread::yield_now();
        }
        assert!(node.sync());
    }
}

const OPERATIONS: [(Op, Fault); 9] = [
    (Op::Write, Fault::Io),
    (Op::Write, Fault::NoSpace),
    (Op::Sync, Fault::Io),
    (Op::Create, Fault::NoSpace),
    (Op::Create, Fault::Io),
    (Op::Rename, Fault::Io),
    (Op::SyncDir, Fault::Io),
    (Op::SyncDir, Fault::TooManyFiles),
    (Op::Create, Fault::TooManyFiles),
];
