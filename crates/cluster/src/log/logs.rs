//! The logs of all replication groups of a node, in the one log of its data directory: one write and one sync serve all
//! of them, and the queues of this node.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use posthouse_model::ids::Lsn;
use posthouse_model::sync::Mutex;
use posthouse_storage::StorageError;
use posthouse_storage::checkpoint::QueueState;
use posthouse_storage::engine::{Committed, GroupRecovery};
use posthouse_storage::wal::{Bookmark, LogWaiter, RaftHead, ReplayReport, Wal};

use crate::copying;
use crate::log::entry::{Entry, EntryId, EntryKind, Vote};
use crate::log::group_log::{Found, Gap, GroupLog, ReplicaLost};
use crate::log::log_store::LogStore;
use crate::log::record;
use crate::log::remains::{Loss, Remains};
use crate::log::sync_time::SyncTime;

/// What each group keeps in memory however little the node has, so that a follower in step needs no file.
const RECENT_BYTES_MIN: usize = 256 << 10;

/// How much of the groups' logs is in memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogOptions {
    /// Bytes of the newest entries of each group. Followers that are further behind get theirs from log files.
    pub recent_bytes: usize,
    /// This node is the only voter of each group: at startup, every entry in its log counts as committed, and the
    /// checkpoint contains all entries that the log does not.
    pub is_alone: bool,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self { recent_bytes: 8 << 20, is_alone: false }
    }
}

/// The groups' logs as recovered at startup. Damage concerns only the group that has it, and is reported by
/// [`Logs::open`].
pub struct Replay {
    start: Lsn,
    options: LogOptions,
    groups: BTreeMap<u16, Result<GroupLog, ReplicaLost>>,
    /// The last entry of each group snapshot in the checkpoint.
    copied: BTreeMap<u16, EntryId>,
    /// Those of replicas that were removed since.
    removed_copies: BTreeMap<u16, EntryId>,
    /// The log position at which each lost replica restarted.
    anew: BTreeMap<u16, Lsn>,
    /// The fences of those replicas.
    fences: BTreeMap<u16, EntryId>,
    remains: Remains,
}

impl GroupRecovery for Replay {
    fn state(&mut self, state: &QueueState) {
        let notes = || state.notes.iter().map(|note| (&note.key[..], &note.value[..]));
        self.copied.extend(notes().filter_map(|(key, value)| copying::of_note(key, value)));
        self.anew.extend(notes().filter_map(|(key, value)| copying::of_note_anew(key, value)));
        self.fences.extend(notes().filter_map(|(key, value)| copying::of_note_fence(key, value)));
    }

    fn keeps_missing_blocks(&self) -> bool {
        !self.options.is_alone
    }

    fn has_peers(&self) -> bool {
        !self.options.is_alone
    }

    fn begin(&mut self, start: Lsn) {
        self.start = start;
    }

    fn record(
        &mut self,
        lsn: Lsn,
        head: RaftHead,
        body: &[u8],
        committed: Committed<'_>,
    ) -> Result<(), StorageError> {
        if self.anew.get(&head.group).is_some_and(|from| lsn < *from) {
            return Ok(());
        }
        if record::is_removal(head, body) {
            self.groups.remove(&head.group);
            self.removed_copies.extend(self.copied.remove_entry(&head.group));
            return Ok(());
        }
        self.remains.note(lsn, head);
        let group = self.groups.entry(head.group).or_insert_with(|| Ok(GroupLog::new(head.group)));
        let Ok(log) = group else { return Ok(()) };
        if let Err(lost) = log.replay(self.start, lsn, head, body) {
            *group = Err(lost);
            return Ok(());
        }
        if self.options.is_alone {
            log.commit_all();
        }
        let entries = log.take_committed(self.options.is_alone);
        log.trim_recovered(self.options.recent_bytes);
        let copied = self.copied.get(&head.group);
        let mut changes = entries.iter().filter(|entry| entry.kind == EntryKind::Change);
        changes.try_for_each(|Entry { id, content, .. }| {
            committed(content, copied.is_some_and(|last| id.index <= last.index))
        })
    }

    fn end(&mut self, report: &ReplayReport) {
        if report.torn.is_some() && self.has_peers() {
            tracing::warn!(
                "the last write to the log is incomplete, as a power cut leaves it: if the disk has damaged it \
                 instead, this node votes without messages that it has confirmed"
            );
        }
        self.remains.end(report);
    }
}

impl Replay {
    /// Creates an empty replay for startup.
    pub fn new(options: LogOptions) -> Self {
        let (groups, copied, removed_copies, anew, fences) = Default::default();
        Self { start: 0, options, groups, copied, removed_copies, anew, fences, remains: Remains::default() }
    }

    /// Returns the groups' logs, which continue in `wal`. `wal` must have been opened with this replay.
    pub fn finish(self, wal: Arc<Wal>) -> Logs {
        let (damage, mut shortened) = (self.remains.last_damage(), BTreeMap::new());
        let mut check = |log: GroupLog| match &damage {
            // Records after the last one that was found may have been there.
            Some(lsns) if log.last_record() < Some(lsns.end) => {
                let group = log.group();
                shortened.insert(group, log);
                Err(ReplicaLost { group, lost: lsns.clone() })
            }
            _ => Ok(resume(log, &self.copied, &wal)),
        };
        let groups = self.groups.into_iter().map(|(group, log)| (group, log.and_then(&mut check))).collect();
        let anew = Mutex::new(
            self.anew.into_keys().map(|group| (group, self.fences.get(&group).copied())).collect(),
        );
        // On a standalone node, no other replica can have relied on the lost records.
        let lost = damage.filter(|_| !self.options.is_alone);
        let new = Mutex::default();
        let (options, start, reading) = (self.options, self.start, Arc::default());
        let copied = self.copied.into_iter().chain(self.removed_copies).collect();
        let (remains, shortened) = (self.remains, Mutex::new(shortened));
        Logs {
            wal,
            options,
            start,
            groups: Mutex::new(groups),
            copied,
            anew,
            lost,
            remains,
            shortened,
            new,
            reading,
            sync_time: Arc::default(),
        }
    }
}

type SharedLog = Arc<Mutex<GroupLog>>;

/// Ends the replay of a log, given the last entries of the snapshots in the checkpoint.
fn resume(mut log: GroupLog, copied: &BTreeMap<u16, EntryId>, wal: &Wal) -> SharedLog {
    log.end_replay();
    if let Some(&last) = copied.get(&log.group()) {
        // The node may have stopped between installing a snapshot and purging the entries it covers.
        log.purge(last, &mut wal.stage());
    }
    Arc::new(Mutex::new(log))
}

/// The logs of all replication groups that have a replica on this node.
pub struct Logs {
    wal: Arc<Wal>,
    options: LogOptions,
    /// Where the log was read from.
    start: Lsn,
    groups: Mutex<BTreeMap<u16, Result<SharedLog, ReplicaLost>>>,
    /// The last entry of each group snapshot in the checkpoint that was recovered.
    copied: BTreeMap<u16, EntryId>,
    /// Groups whose replicas have ever restarted with empty state, with their fences.
    anew: Mutex<BTreeMap<u16, Option<EntryId>>>,
    /// The damaged range of the log, which may have contained all records of a group.
    lost: Option<Range<Lsn>>,
    remains: Remains,
    /// The logs of lost replicas that have no gap before their last record.
    shortened: Mutex<BTreeMap<u16, GroupLog>>,
    /// Groups whose next log starts empty despite any damage.
    new: Mutex<BTreeSet<u16>>,
    /// Held while a group reads log files. One at a time, so that a node that catches up leaves processors and disk
    /// to the clients.
    reading: Arc<tokio::sync::Mutex<()>>,
    sync_time: Arc<SyncTime>,
}

impl Logs {
    /// The groups that have records.
    pub fn groups(&self) -> Vec<u16> {
        self.groups.lock().keys().copied().collect()
    }

    /// The log of a group, for one replica. That of an unknown group is empty: the caller must know that the replica is
    /// new, because one that has lost its log must not vote.
    ///
    /// # Errors
    /// Records of the group are missing, or may be.
    pub fn open(&self, group: u16) -> Result<LogStore, ReplicaLost> {
        self.log(group).map(LogStore::new)
    }

    pub(crate) fn log(&self, group: u16) -> Result<Log, ReplicaLost> {
        let mut groups = self.groups.lock();
        let begin = || match self.lost.clone().filter(|_| !self.new.lock().contains(&group)) {
            Some(lost) => Err(ReplicaLost { group, lost }),
            None => Ok(Arc::new(Mutex::new(GroupLog::new(group)))),
        };
        let log = groups.entry(group).or_insert_with(begin).clone()?;
        Ok(Log {
            group,
            wal: Arc::clone(&self.wal),
            options: self.options,
            log,
            reading: Arc::clone(&self.reading),
            sync_time: Arc::clone(&self.sync_time),
        })
    }

    /// About how long the disk takes to make an entry durable; zero before the first one.
    pub(crate) fn sync_time(&self) -> Duration {
        self.sync_time.get()
    }

    /// Whether the start has found damage in the log.
    pub fn was_damaged(&self) -> bool {
        self.lost.is_some()
    }

    /// Whether replicas wait for their groups, because they have lost records.
    pub fn has_lost_replicas(&self) -> bool {
        self.groups.lock().values().any(Result::is_err)
    }

    /// The loss of a replica and its last readable entry, if it has lost records.
    pub(crate) fn loss(&self, group: u16) -> Option<(Loss, Option<EntryId>)> {
        self.log(group).err()?;
        let (loss, last) = self.remains.of(group, self.shortened.lock().contains_key(&group));
        Some((loss, last.max(self.copied(group))))
    }

    /// Continues a log with a [`Loss::End`] from its last readable record. No replica may have more.
    pub(crate) fn accept_lost_end(&self, group: u16) {
        let Some(log) = self.shortened.lock().remove(&group) else { return };
        let log = resume(log, &self.copied, &self.wal);
        self.groups.lock().insert(group, Ok(log));
    }

    /// Creates the logs of groups that have no records, each beginning after the entry `id`. Damage is no obstacle: no
    /// other replica may exist. Blocks until that is durable.
    pub(crate) fn begin_after(&self, groups: &[u16], id: EntryId, vote: Vote) -> Result<(), StorageError> {
        for &group in groups {
            let mut log = GroupLog::new(group);
            log.begin_after(id, vote, &mut self.wal.stage());
            self.groups.lock().insert(group, Ok(Arc::new(Mutex::new(log))));
        }
        self.wal.sync()
    }

    /// Returns the position of the next record.
    pub fn end(&self) -> Lsn {
        self.wal.appended()
    }

    /// Closes the log of a replica that does not run, and returns the position at which it restarts with empty state.
    /// The checkpoint must record that: see [`copying`]. Blocks.
    pub(crate) fn close(&self, group: u16) -> Result<Lsn, StorageError> {
        if let Ok(log) = self.log(group) {
            log.with(GroupLog::close);
        }
        let end = self.end();
        // Otherwise the log could continue below that position after a crash, with records that count as void.
        self.wal.sync()?;
        Ok(end)
    }

    /// Discards a closed log. The group's next log starts empty.
    pub(crate) fn begin_anew(&self, group: u16, fence: Option<EntryId>) {
        self.new.lock().insert(group);
        self.groups.lock().remove(&group);
        self.anew.lock().insert(group, fence);
        self.shortened.lock().remove(&group);
    }

    /// The fence of a replica that has restarted with empty state.
    pub(crate) fn fence(&self, group: u16) -> Option<EntryId> {
        self.anew.lock().get(&group).copied().flatten()
    }

    /// The last entry of the snapshot that a replica was recovered from.
    pub(crate) fn copied(&self, group: u16) -> Option<EntryId> {
        self.copied.get(&group).copied()
    }

    /// Blocks until all records are durable.
    pub(crate) fn sync(&self) -> Result<(), StorageError> {
        self.wal.sync()
    }

    /// Whether a replica has restarted with empty state. If so, the group already exists, whatever the log contains.
    pub(crate) fn has_begun_anew(&self, group: u16) -> bool {
        self.anew.lock().contains_key(&group)
    }

    /// Removes a group's replica, which must have ended, with its log: the group's next one begins empty. Blocks until
    /// that is durable.
    ///
    /// # Errors
    /// The log stopped.
    pub fn remove(&self, group: u16) -> Result<(), StorageError> {
        let (head, body) = record::encode_removal(group);
        self.wal.stage().raft(head, &body, &Bytes::new().into());
        self.wal.sync()?;
        self.new.lock().insert(group);
        self.groups.lock().remove(&group);
        Ok(())
    }

    /// Marks all applied entries as committed in the log. A checkpoint must do so after it has taken the states of the
    /// queues, and sync the log before it counts: a state reserves the numbers of applied messages that only the log
    /// has, so a replica would skip them if recovery left their entries to it.
    pub fn record_committed(&self) {
        let groups: Vec<_> = self.groups.lock().values().cloned().collect();
        groups.iter().flatten().for_each(|log| log.lock().record_committed(&mut self.wal.stage()));
    }

    /// Frees the committed entries beyond each group's even part of `bytes_of_all`, or [`LogOptions::recent_bytes`].
    /// Returns the bytes beyond the latter that must stay until they are written and committed.
    pub fn trim(&self, bytes_of_all: usize) -> usize {
        let groups: Vec<_> = self.groups.lock().values().flatten().cloned().collect();
        let (written, most) = (self.wal.written(), self.options.recent_bytes);
        let part = (bytes_of_all / groups.len().max(1)).max(RECENT_BYTES_MIN).min(most);
        groups.iter().map(|log| log.lock().trim_committed(part, written).saturating_sub(most - part)).sum()
    }

    /// The position up to which a checkpoint at `target` may release the log. The few records that groups need below it
    /// are rewritten. Blocks until that is durable.
    ///
    /// # Errors
    /// The log stopped.
    pub fn release_point(&self, target: Lsn) -> Result<Lsn, StorageError> {
        let groups: Vec<_> = self.groups.lock().values().cloned().collect();
        let logs = || groups.iter().filter_map(|group| group.as_ref().ok());
        logs().for_each(|log| log.lock().write_again(target, &mut self.wal.stage()));
        self.wal.sync_unless_stuck(self.wal.appended())?;
        let durable = self.wal.durable();
        let needed = logs().filter_map(|log| log.lock().needed_from(durable)).min().unwrap_or(target);
        // The log of a lost replica stays until it is removed.
        let lost = if groups.iter().any(Result::is_err) { self.start } else { target };
        Ok(target.min(needed).min(lost))
    }
}

/// How long a reader waits when it lacks a file descriptor for a segment to which the log refers.
const DESCRIPTOR_PAUSE: std::time::Duration = std::time::Duration::from_millis(100);

/// The log of one group, without the types of a library. Clones share it.
#[derive(Clone)]
pub(crate) struct Log {
    group: u16,
    wal: Arc<Wal>,
    options: LogOptions,
    log: SharedLog,
    /// See [`Logs::reading`].
    pub(super) reading: Arc<tokio::sync::Mutex<()>>,
    pub(super) sync_time: Arc<SyncTime>,
}

impl Log {
    /// Looks at the log, or changes it without writing.
    pub(crate) fn with<T>(&self, act: impl FnOnce(&mut GroupLog) -> T) -> T {
        act(&mut self.log.lock())
    }

    /// Whether the log has no record, not even a vote.
    pub(crate) fn is_empty(&self) -> bool {
        self.log.lock().last_record().is_none()
    }

    /// Appends entries and returns the position after them. They are stored when the log is durable up to there.
    pub(crate) fn append(&self, entries: impl IntoIterator<Item = Entry>) -> Result<Lsn, Gap> {
        let mut log = self.log.lock();
        let mut stage = self.wal.stage();
        let appended = entries.into_iter().try_for_each(|entry| log.append(entry, &mut stage));
        let end = stage.position();
        drop(stage);
        log.trim(self.options.recent_bytes, self.wal.written());
        appended.map(|()| end)
    }

    /// Stores a vote, and returns the position after it.
    pub(crate) fn set_vote(&self, vote: Vote) -> Lsn {
        let mut log = self.log.lock();
        let mut stage = self.wal.stage();
        log.set_vote(vote, &mut stage);
        stage.position()
    }

    /// Forgets the entries up to `id`.
    pub(crate) fn purge(&self, id: EntryId) {
        self.log.lock().purge(id, &mut self.wal.stage());
    }

    /// Where the last `bytes` begin of the log that all groups share, or fewer if the disk has no room for them.
    pub(crate) fn before_last(&self, bytes: u64) -> Lsn {
        self.wal.last_bytes(bytes.min(self.wal.retainable_bytes()))
    }

    /// See [`Wal::is_low`].
    pub(crate) fn is_disk_low(&self) -> bool {
        self.wal.is_low()
    }

    /// See [`Wal::has_room_to_catch_up`].
    pub(crate) fn has_room_to_catch_up(&self, bytes: u64, pending: u64) -> bool {
        self.wal.has_room_to_catch_up(bytes, pending)
    }

    /// Notifies `waiter` when the log is durable up to `lsn`.
    pub(crate) fn notify(&self, lsn: Lsn, waiter: Arc<dyn LogWaiter>) {
        self.wal.notify_when_durable(lsn, waiter);
    }

    /// The entries in `range` that are here, if they are in memory: about `limit` bytes of them and at least one.
    pub(crate) fn recent(&self, range: Range<u64>, limit: usize) -> Option<Vec<Entry>> {
        match self.log.lock().find(range, limit) {
            Found::Recent(entries) => Some(entries),
            Found::Older(_) => None,
        }
    }

    /// The entries in `range` that are here: about `limit` bytes of them and at least one. May read files.
    pub(crate) fn read(
        &self,
        range: Range<u64>,
        limit: usize,
        bookmark: &mut Bookmark,
    ) -> io::Result<Vec<Entry>> {
        loop {
            let mut older = match self.log.lock().find(range.clone(), limit) {
                Found::Recent(entries) => return Ok(entries),
                Found::Older(older) => older,
            };
            let from = older.from;
            let take = &mut |_, head, body: &[u8]| older.take(head, body);
            let read = self.wal.read_back(self.group, from, bookmark, take);
            if read.as_ref().is_err_and(StorageError::is_out_of_files) {
                // An error would stop the replica.
                std::thread::sleep(DESCRIPTOR_PAUSE);
            } else if self.log.lock().is_current(&older) {
                read.map_err(io::Error::other)?;
                if older.entries.is_empty() {
                    let (group, index) = (self.group, older.first);
                    return Err(io::Error::other(format!(
                        "entry {index} of group {group} is not in its log file"
                    )));
                }
                return Ok(older.entries);
            }
            // The log was purged or truncated meanwhile, and its files may have been used again.
        }
    }
}
