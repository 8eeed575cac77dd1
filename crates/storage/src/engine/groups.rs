//! The interface to replication groups, whose records are interleaved with those of the queues. Only
//! `posthouse-cluster` interprets them.

use posthouse_model::ids::Lsn;
use posthouse_model::queue_record::QueueRecord;

use super::Replay;
use crate::checkpoint::QueueState;
use crate::error::StorageError;
use crate::wal::{Group, LogRecord, RaftHead, ReplayReport};

/// Receives the changes of queues that a group has committed: the records of one entry, as an atomic group has them,
/// and whether the checkpoint has all of them and later ones.
pub type Committed<'a> = &'a mut dyn FnMut(&[u8], bool) -> Result<(), StorageError>;

/// Receives the log records of replication groups when a data directory is opened.
pub trait GroupRecovery {
    /// Inspects a queue's state in the checkpoint. Called before the other methods.
    fn state(&mut self, _: &QueueState) {}

    /// Whether blocks whose files are missing or too short stay in their queues, because other nodes may have the
    /// messages. Checkpoints then name them still, so every start finds the damage again.
    fn keeps_missing_blocks(&self) -> bool {
        false
    }

    /// Whether other nodes rely on what this one has stored. It then keeps spare copies of what they cannot replace.
    fn has_peers(&self) -> bool {
        false
    }

    /// Reports that the log is read from position `start` on.
    fn begin(&mut self, start: Lsn);

    /// Takes the next record of a group, which is at `lsn`. Passes changes on to `committed` in the order of their
    /// entries, once it is certain that the group has committed them and that none before them is missing. They may
    /// repeat what the checkpoint has.
    ///
    /// # Errors
    /// The error that `committed` returned, at once.
    fn record(
        &mut self,
        lsn: Lsn,
        head: RaftHead,
        body: &[u8],
        committed: Committed<'_>,
    ) -> Result<(), StorageError>;

    /// Reports the end of the log; the report lists its unreadable parts.
    fn end(&mut self, report: &ReplayReport);
}

/// The log of a broker that is in no cluster.
pub(crate) struct NoGroups;

impl GroupRecovery for NoGroups {
    fn begin(&mut self, _: Lsn) {}

    fn record(&mut self, _: Lsn, head: RaftHead, _: &[u8], _: Committed<'_>) -> Result<(), StorageError> {
        // Continuing without the groups would lose their messages at the next checkpoint.
        Err(StorageError::Replicated { group: head.group })
    }

    fn end(&mut self, _: &ReplayReport) {}
}

impl Replay {
    /// Applies a record at `lsn`, or gives it to the groups if it is theirs.
    pub(crate) fn apply_or_pass_on(
        &mut self,
        lsn: Lsn,
        record: LogRecord<'_>,
        groups: &mut dyn GroupRecovery,
    ) -> Result<(), StorageError> {
        let LogRecord::Raft { head, body } = record else { return self.apply(record) };
        groups.record(lsn, head, body, &mut |changes, are_known| {
            let changes = Group::parse(changes).ok_or(StorageError::UnknownChanges { group: head.group })?;
            if !are_known {
                return self.apply(LogRecord::Group(changes));
            }
            // For notes the last one wins, and that may be in the checkpoint. Other records are idempotent, and some of
            // them remove messages that the checkpoint still has.
            let is_note = |record: &LogRecord<'_>| {
                matches!(record, LogRecord::Queue { record: QueueRecord::Note { .. }, .. })
            };
            changes.records().filter(|record| !is_note(record)).try_for_each(|record| self.apply(record))
        })
    }
}
