//! The log as a whole, on the simulated disk.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;

use bytes::Bytes;
use posthouse_model::ids::{Lsn, QueueId, Seq};
use posthouse_model::message::chunk::Chunk;
use posthouse_model::message::record;
use posthouse_model::queue_record::QueueRecord;
use posthouse_model::queue_record::attempts::{AttemptRange, Attempts};
use posthouse_model::queue_record::delays::DelayRange;
use posthouse_model::sync::Mutex;
use proptest::prelude::*;

use super::*;
use crate::disk::sim::{Fault, Op, SimDisk};
use crate::disk::{Access, Disk};

mod crash;
mod damage;
mod faults;
mod lost_end;
mod read_back;
mod running;
mod side_by_side;
mod spacing;

const DIR: &str = "/data/wal";

/// A notification from the log to its owner.
#[derive(Debug, PartialEq, Eq)]
enum Event {
    Fatal(String),
    Shortage(Option<Shortage>),
    Checkpoint(Lsn),
    Drained,
}

struct Recorder(Mutex<Sender<Event>>);

impl Recorder {
    fn new() -> (Arc<Self>, Receiver<Event>) {
        let (sender, receiver) = mpsc::channel();
        (Arc::new(Self(Mutex::new(sender))), receiver)
    }

    fn send(&self, event: Event) {
        let _ = self.0.lock().send(event);
    }
}

impl WalEvents for Recorder {
    fn fatal(&self, error: &StorageError) {
        self.send(Event::Fatal(error.to_string()));
    }

    fn shortage(&self, of: Option<Shortage>) {
        self.send(Event::Shortage(of));
    }

    fn checkpoint_wanted(&self, up_to: Lsn) {
        self.send(Event::Checkpoint(up_to));
    }

    fn drained(&self) {
        self.send(Event::Drained);
    }
}

/// A record as the tests compare it.
#[derive(Clone, Debug, PartialEq)]
enum Entry {
    Enqueue(Vec<(QueueId, Seq)>, u32, Vec<u8>),
    Settle(QueueId, Vec<(Seq, Seq)>),
    Note(QueueId, Vec<u8>, Vec<u8>),
    Attempts(QueueId, Vec<AttemptRange>),
    Delays(QueueId, Vec<DelayRange>),
    Deleted(QueueId),
    Move(Box<Self>, Box<Self>),
    Group(Vec<Self>),
    Raft(RaftHead, Vec<u8>),
}

impl Entry {
    fn of(record: LogRecord<'_>) -> Self {
        match record {
            LogRecord::Enqueue(enqueue) => {
                Self::Enqueue(enqueue.targets().collect(), enqueue.count(), enqueue.records().to_vec())
            }
            LogRecord::Move { entered, source, removed } => {
                let left = LogRecord::Queue { queue: source, record: removed };
                Self::Move(Box::new(Self::of(LogRecord::Enqueue(entered))), Box::new(Self::of(left)))
            }
            LogRecord::Queue { queue, record } => match record {
                QueueRecord::Enqueued { .. } => panic!("messages enter by a record of their own"),
                QueueRecord::Removed(ranges) => Self::Settle(queue, ranges.into_owned()),
                QueueRecord::Note { key, value } => Self::Note(queue, key.into_owned(), value.into_owned()),
                QueueRecord::Attempts(attempts) => Self::Attempts(queue, attempts.into_owned()),
                QueueRecord::Delays(delays) => Self::Delays(queue, delays.into_owned()),
            },
            LogRecord::QueueDeleted { queue } => Self::Deleted(queue),
            LogRecord::Group(group) => Self::Group(group.records().map(Self::of).collect()),
            LogRecord::Raft { head, body } => Self::Raft(head, body.to_vec()),
        }
    }

    /// Stages it, with a shared payload where `shared`, and returns the record's end.
    fn stage(&self, wal: &Wal, shared: bool) -> Lsn {
        self.put(&mut wal.stage(), shared)
    }

    fn put(&self, stage: &mut Stage<'_>, shared: bool) -> Lsn {
        match self {
            Self::Group(members) => stage.atomically(|stage| {
                for member in members {
                    member.put(stage, shared);
                }
            }),
            Self::Enqueue(targets, count, bytes) if shared => {
                let chunk = Arc::new(Chunk::parse(bytes.clone()).unwrap());
                stage.enqueue(targets, *count, Payload::Shared(chunk))
            }
            Self::Enqueue(targets, count, bytes) => stage.enqueue(targets, *count, Payload::Copy(bytes)),
            Self::Settle(queue, ranges) => stage.remove(*queue, ranges),
            Self::Note(queue, key, value) => stage.note(*queue, key, value),
            Self::Attempts(queue, attempts) => stage.attempts(*queue, attempts),
            Self::Delays(queue, delays) => stage.delays(*queue, delays),
            Self::Deleted(queue) => stage.queue_deleted(*queue),
            Self::Raft(head, bytes) => {
                let (body, content) = bytes.split_at(bytes.len().min(9));
                stage.raft(*head, body, &super::Content::summed(Bytes::copy_from_slice(content)))
            }
            Self::Move(entered, left) => match (&**entered, &**left) {
                (Self::Enqueue(targets, count, bytes), Self::Settle(source, ranges)) => {
                    let payload = match shared {
                        true => Payload::Shared(Arc::new(Chunk::parse(bytes.clone()).unwrap())),
                        false => Payload::Copy(bytes),
                    };
                    stage.move_to(*source, ranges, targets, *count, payload)
                }
                other => panic!("not a move: {other:?}"),
            },
        }
    }

    /// Stages it so that it need only be written, if it can be, and returns the record's end.
    fn stage_relaxed(&self, wal: &Wal) -> Lsn {
        match self {
            Self::Enqueue(targets, count, bytes) => {
                wal.stage().enqueue_relaxed(targets, *count, Payload::Copy(bytes))
            }
            other => other.stage(wal, false),
        }
    }
}

/// `count` message records with bodies of `body` bytes.
fn messages(count: u32, body: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    for delta in 0..count {
        record::append_head(&mut bytes, delta, record::FLAG_PERSISTENT, 77, b"\x00\x01q", b"header", body);
        bytes.extend((0..body).map(|i| (i as u32 ^ delta) as u8));
    }
    bytes
}

fn enqueue(queue: u64, first: Seq, count: u32, body: usize) -> Entry {
    Entry::Enqueue(vec![(QueueId(queue), first)], count, messages(count, body))
}

fn raft_entry(group: u16, index: u64, bytes: usize) -> Entry {
    let head = RaftHead { kind: RaftKind::Entry, group, index, term: 7 };
    Entry::Raft(head, (0..bytes).map(|at| (at as u64 ^ index) as u8).collect())
}

fn small() -> WalOptions {
    WalOptions {
        file_bytes: 16 * 1024,
        small_file_bytes: 16 * 1024,
        busy_fill: Duration::MAX,
        ring_files: 4,
        reserve_files: 1,
        max_files: 64,
        kept_bytes: 0,
        batch_bytes: 4096,
        staging_bytes: 64 * 1024,
        settle_delay: Duration::from_millis(1),
        sync_delay: Duration::from_millis(5),
        retry: Duration::from_millis(2),
        salt_seed: 42,
        has_threads: true,
        marking: Marking::Off,
        direct: None,
    }
}

/// Files of two sizes: the first ones are small.
fn growing() -> WalOptions {
    WalOptions { file_bytes: 48 * 1024, ..small() }
}

type Opened = (Arc<Wal>, ReplayReport, Vec<(Lsn, Entry)>, Receiver<Event>);

fn open(disk: &SimDisk, options: WalOptions, start: Lsn) -> Result<Opened, StorageError> {
    let (events, receiver) = Recorder::new();
    let mut entries = Vec::new();
    let (wal, report) =
        Wal::open(Arc::new(disk.clone()), Path::new(DIR), options, start, events, &mut |lsn, record| {
            entries.push((lsn, Entry::of(record)));
            Ok(())
        })?;
    wal.start_preallocating();
    Ok((wal, report, entries, receiver))
}

fn entries_of(entries: &[(Lsn, Entry)]) -> Vec<Entry> {
    entries.iter().map(|(_, entry)| entry.clone()).collect()
}

/// Returns the log files that hold batches, by name.
fn used_files(disk: &SimDisk) -> Vec<PathBuf> {
    let contents = disk.contents();
    let used = contents.iter().filter(|(path, bytes)| {
        path.parent() == Some(Path::new(DIR)) && bytes.get(4096..).is_some_and(log_format::looks_like_batch)
    });
    used.map(|(path, _)| path.clone()).collect()
}
