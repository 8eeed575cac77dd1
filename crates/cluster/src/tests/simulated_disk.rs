//! Logs of several groups and records of a queue in one log, on a disk that loses power at any moment.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use posthouse_model::ids::{Lsn, QueueId};
use posthouse_storage::StorageError;
use posthouse_storage::disk::sim::SimDisk;
use posthouse_storage::engine::GroupRecovery;
use posthouse_storage::wal::{
    Bookmark, DamageKind, LogRecord, ReplayReport, Shortage, Wal, WalEvents, WalOptions,
};
use proptest::prelude::*;

use super::cases;
use super::model::{Model, Op, View, entry, op};
use crate::log::entry::{EntryId, Vote};
use crate::log::logs::{Log, LogOptions, Logs, Replay};

const DIR: &str = "/data/wal";
const GROUPS: u16 = 3;

pub(super) struct NoEvents;

impl WalEvents for NoEvents {
    fn fatal(&self, _: &StorageError) {}
    fn shortage(&self, _: Option<Shortage>) {}
    fn checkpoint_wanted(&self, _: Lsn) {}
    fn drained(&self) {}
}

/// Opens the log with files so small that they change all the time, and little memory for entries.
pub(super) fn open(disk: &SimDisk, start: Lsn) -> (Arc<Wal>, Logs, ReplayReport) {
    open_with(disk, start, LogOptions { recent_bytes: 2000, ..LogOptions::default() })
}

fn open_with(disk: &SimDisk, start: Lsn, memory: LogOptions) -> (Arc<Wal>, Logs, ReplayReport) {
    let options = WalOptions {
        file_bytes: 32 << 10,
        small_file_bytes: 16 << 10,
        busy_fill: Duration::MAX,
        ring_files: 4,
        reserve_files: 1,
        max_files: 1000,
        batch_bytes: 4 << 10,
        settle_delay: Duration::ZERO,
        salt_seed: 42,
        ..WalOptions::default()
    };
    let mut replay = Replay::new(memory);
    replay.begin(start);
    let (wal, report) = Wal::open(
        Arc::new(disk.clone()),
        Path::new(DIR),
        options,
        start,
        Arc::new(NoEvents),
        &mut |lsn, record| {
            let LogRecord::Raft { head, body } = record else { return Ok(()) };
            replay.record(lsn, head, body, &mut |_, _| Ok(()))
        },
    )
    .unwrap();
    wal.start_preallocating();
    replay.end(&report);
    let logs = replay.finish(Arc::clone(&wal));
    (wal, logs, report)
}

fn view(log: &Log) -> View {
    let (mut entries, mut next, mut bookmark) = (Vec::new(), 0, Bookmark::default());
    loop {
        let some = log.read(next..u64::MAX, 3000, &mut bookmark).unwrap();
        let Some(last) = some.last() else { break };
        next = last.id.index + 1;
        assert!(some.iter().all(|found| *found == entry(found.id)));
        entries.extend(some.iter().map(|entry| entry.id));
    }
    log.with(|log| View { purged: log.purged(), entries, vote: log.vote() })
}

struct Node {
    disk: SimDisk,
    wal: Arc<Wal>,
    logs: Logs,
    /// The position of the last checkpoint.
    start: Lsn,
    models: [Model; GROUPS as usize],
}

impl Node {
    fn new(seed: u64) -> Self {
        let disk = SimDisk::new(seed);
        let (wal, logs, _) = open(&disk, 0);
        Self { disk, wal, logs, start: 0, models: Default::default() }
    }

    fn act(&mut self, group: u16, op: &Op) {
        let (log, model) = (self.logs.log(group).unwrap(), &mut self.models[usize::from(group)]);
        match op {
            Op::Append { picks } => {
                let end = log.append(model.append(picks, self.wal.appended())).unwrap();
                assert_eq!(end, self.wal.appended());
            }
            Op::Truncate { pick } => log.with(|log| log.truncate(model.truncate(*pick))),
            Op::Commit { pick } => {
                model.commit(*pick).into_iter().for_each(|index| log.with(|log| log.commit(index)))
            }
            Op::Purge { pick } => model.purge(*pick).into_iter().for_each(|id| log.purge(id)),
            Op::PurgeBeyond { ahead } => {
                log.purge(model.purge_beyond(*ahead));
                model.note_record(self.wal.appended());
            }
            Op::Vote { leads } => {
                let end = log.set_vote(model.vote(*leads));
                model.note_record(end);
            }
            Op::Sync => self.wal.sync().unwrap(),
            Op::Checkpoint { .. } => {
                let target = self.wal.checkpoint_wanted().unwrap_or_else(|| self.wal.durable());
                self.start = self.logs.release_point(target).unwrap().max(self.start);
                self.wal.release_below(self.start);
                self.models.iter_mut().for_each(|model| model.note_record(self.wal.appended()));
            }
            Op::Other { bytes } => {
                let value = vec![7; usize::from(*bytes)];
                self.wal.stage().note(QueueId(1), b"key", &value);
            }
            Op::Crash { .. } => self.crash(),
        }
    }

    fn crash(&mut self) {
        let durable = self.wal.durable();
        self.disk = self.disk.crash();
        let (wal, logs, report) = open(&self.disk, self.start);
        assert!(report.damage.is_empty() && report.end >= durable, "{report:?}");
        (self.wal, self.logs) = (wal, logs);
        for (group, model) in (0..).zip(&mut self.models) {
            let log = self.logs.log(group).unwrap();
            model.check(&view(&log), log.with(|log| log.committed()), report.end);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: cases(20, 10_000), ..ProptestConfig::default() })]

    #[test]
    fn groups_and_queues_share_a_log_that_survives_crashes(
        seed in any::<u64>(),
        ops in prop::collection::vec((0..GROUPS, op()), 1..120),
    ) {
        let mut node = Node::new(seed);
        for (group, op) in &ops {
            node.act(*group, op);
            let log = node.logs.log(*group).unwrap();
            prop_assert_eq!(&view(&log), &node.models[usize::from(*group)].now, "after {:?}", op);
        }
        node.crash();
    }
}

/// Appends entries of term 1.
fn append(node: &Node, group: u16, indexes: std::ops::Range<u64>) {
    let log = node.logs.log(group).unwrap();
    log.append(indexes.map(|index| entry(EntryId { term: 1, index }))).unwrap();
}

#[test]
fn idle_group_holds_back_no_log() {
    let node = Node::new(1);
    node.logs.log(0).unwrap().set_vote(Vote { term: 3, replica: 1, is_leader: false });
    append(&node, 0, 0..5);
    for _ in 0..100 {
        node.wal.stage().note(QueueId(1), b"key", &[7; 3000]);
    }
    node.wal.sync().unwrap();
    let target = node.wal.durable();
    assert_eq!(node.logs.release_point(target).unwrap(), target);
    node.wal.release_below(target);
    let (_wal, logs, _) = open(&node.disk.crash(), target);
    let found = view(&logs.log(0).unwrap());
    assert_eq!((found.entries.len(), found.vote.unwrap().term), (5, 3));
}

/// Damages the record of an entry that was written to `disk`.
fn damage(disk: &SimDisk, id: EntryId) {
    let content = entry(id).content.into_bytes();
    let place = disk.contents().into_iter().find_map(|(path, bytes)| {
        let at = bytes.windows(content.len()).position(|window| window == content)?;
        Some((path, at as u64))
    });
    let (path, at) = place.unwrap();
    disk.corrupt(&path, at, 1);
}

#[test]
fn only_the_group_whose_record_is_damaged_is_lost() {
    let node = Node::new(2);
    append(&node, 0, 0..5);
    append(&node, 1, 0..10);
    let damaged = node.wal.appended();
    append(&node, 1, 10..11);
    // Only a record that was durable before a later write counts as damaged; otherwise it may be an incomplete write.
    node.wal.sync().unwrap();
    append(&node, 1, 11..20);
    append(&node, 0, 5..9);
    for _ in 0..50 {
        node.wal.stage().note(QueueId(1), b"key", &[7; 3000]);
    }
    node.wal.sync().unwrap();
    damage(&node.disk, EntryId { term: 1, index: 10 });

    let disk = node.disk.crash();
    let (wal, logs, report) = open(&disk, 0);
    assert_eq!(report.damage[0].kind, DamageKind::Record);
    assert_eq!(view(&logs.log(0).unwrap()).entries.len(), 9);
    let lost = logs.open(1).err().unwrap();
    assert!(lost.lost.contains(&damaged), "{lost}");
    let end = wal.durable();
    assert_eq!(logs.release_point(end).unwrap(), 0, "its log stays");

    logs.remove(1).unwrap();
    assert_eq!(logs.groups(), [0]);
    assert_eq!(logs.release_point(end).unwrap(), end);
    let anew = EntryId { term: 2, index: 0 };
    logs.log(1).unwrap().append([entry(anew)]).unwrap();
    wal.sync().unwrap();
    for start in [0, end] {
        let (_wal, logs, _) = open(&disk.crash(), start);
        assert_eq!(logs.groups(), [0, 1]);
        assert_eq!(view(&logs.log(1).unwrap()).entries, [anew]);
    }
}

#[test]
fn group_is_lost_when_its_last_record_may_be_damaged() {
    let node = Node::new(3);
    append(&node, 1, 0..10);
    append(&node, 2, 0..1);
    append(&node, 1, 10..11);
    node.wal.sync().unwrap();
    append(&node, 0, 0..5);
    node.wal.sync().unwrap();
    damage(&node.disk, EntryId { term: 1, index: 10 });
    let (_wal, logs, report) = open(&node.disk.crash(), 0);
    assert_eq!(report.damage.len(), 1);
    let is_lost = |group| logs.open(group).is_err();
    // The record's group cannot be determined.
    assert_eq!([0, 1, 2].map(is_lost), [false, true, true]);
}

#[test]
fn groups_share_the_memory_for_committed_entries() {
    const ENTRIES: u64 = 1000;
    let (wal, logs, _) = open_with(&SimDisk::new(1), 0, LogOptions::default());
    let [committed, pending] = [0, 1].map(|group| logs.log(group).unwrap());
    for index in 0..ENTRIES {
        for log in [&committed, &pending] {
            log.append([entry(EntryId { term: 1, index })]).unwrap();
        }
        wal.sync().unwrap();
    }
    committed.with(|log| log.commit(ENTRIES - 1));
    let has = |log: &Log, index| log.recent(index..index + 1, 1).is_some();
    assert_eq!(logs.trim(2 << 20), 0);
    assert!(has(&committed, 0));
    assert_eq!(logs.trim(1 << 20), 0);
    assert!(!has(&committed, 0) && has(&committed, ENTRIES - 1) && has(&pending, 0));
    assert_eq!(view(&committed).entries.len() as u64, ENTRIES);
}
