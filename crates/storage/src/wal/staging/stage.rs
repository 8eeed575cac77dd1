//! Stages records. Callers hold the [`Stage`] while they lock queues, so that the log's order is each queue's order;
//! everything here is therefore a few copies of bytes. Checksums are left to the writer thread.

use bytes::Bytes;
use posthouse_model::ids::{Lsn, QueueId, Seq, backlog_of};
use posthouse_model::message::chunk::Records;
use posthouse_model::queue_record::attempts::AttemptRange;
use posthouse_model::queue_record::delays::DelayRange;
use posthouse_model::queue_record::{Payload, QueueRecord};
use posthouse_model::sync::MutexGuard;

use super::buffer::{SharedBytes, SharedPart};
use super::lock_order::{assert_may_stage, note_staging};
use super::{GROUP_BYTES_MAX, Staging, WHOLE_BYTES_MAX};
use crate::wal::log_format::{
    KIND_ATTEMPTS, KIND_DELAYS, KIND_ENQUEUE, KIND_ENQUEUE_PACKS, KIND_MOVE, KIND_NOTE, KIND_QUEUE_DELETED,
    KIND_SETTLE, RECORD_HEADER_BYTES, RaftHead,
};
use crate::wal::{Content, Wal};

/// Smaller parts of an entry are copied, which costs less than one more buffer for the write.
const SHARED_BYTES_MIN: usize = 4096;

/// The guard of the log's staging lock, through which records are staged. Held while the queues concerned are locked
/// (lock order: stage, then queue), so that log order and queue order agree. Dropping it wakes the writer thread where
/// needed.
///
/// Each method returns the position after its record: when the log is durable up to there, so is the record.
/// Nothing here blocks or fails; callers look at [`Wal::is_congested`] before they take in more.
pub struct Stage<'a> {
    /// The log; none where the records are for an entry of a replication group.
    wal: Option<&'a Wal>,
    /// `None` only within `drop`.
    staging: Option<MutexGuard<'a, Staging>>,
}

impl<'a> Stage<'a> {
    pub(in crate::wal) fn new(wal: &'a Wal) -> Self {
        assert_may_stage();
        let staging = Some(wal.inner.staging.lock());
        note_staging(true);
        Self { wal: Some(wal), staging }
    }

    /// For records of an entry.
    pub(super) fn of_entry(staging: MutexGuard<'a, Staging>) -> Self {
        note_staging(true);
        Self { wal: None, staging: Some(staging) }
    }

    /// Stages a change of one queue's durable state; see the method for its kind.
    ///
    /// # Panics
    /// When the record would reach 4 GiB.
    pub fn record(&mut self, queue: QueueId, record: QueueRecord<'_>) -> Lsn {
        match record {
            QueueRecord::Enqueued { first, count, messages } => {
                self.enqueue(&[(queue, first)], count, messages)
            }
            QueueRecord::Removed(ranges) => self.remove(queue, &ranges),
            QueueRecord::Attempts(attempts) => self.attempts(queue, &attempts),
            QueueRecord::Delays(delays) => self.delays(queue, &delays),
            QueueRecord::Note { key, value } => self.note(queue, &key, &value),
        }
    }

    /// Stages `count` messages that enter each of `targets` (a queue, and its number for the first of them, which also
    /// says the backlog).
    /// `payload` holds their records end to end, deltas from 0 without holes.
    ///
    /// # Panics
    /// When the record would reach 4 GiB.
    pub fn enqueue(&mut self, targets: &[(QueueId, Seq)], count: u32, payload: Payload<'_>) -> Lsn {
        self.put_enqueue(targets, count, payload, false)
    }

    /// The same as [`Self::enqueue`] for messages that need only be written: they are synced up to `sync_delay` later,
    /// unless a waiter requests it.
    ///
    /// # Panics
    /// When the record would reach 4 GiB.
    pub fn enqueue_relaxed(&mut self, targets: &[(QueueId, Seq)], count: u32, payload: Payload<'_>) -> Lsn {
        self.put_enqueue(targets, count, payload, true)
    }

    fn put_enqueue(
        &mut self,
        targets: &[(QueueId, Seq)],
        count: u32,
        payload: Payload<'_>,
        relaxed: bool,
    ) -> Lsn {
        let has_packs = match &payload {
            Payload::Shared(chunk) => chunk.has_packs(),
            Payload::Copy(records) => Records::new(records).any(|record| record.is_packed()),
        };
        let kind = if has_packs { KIND_ENQUEUE_PACKS } else { KIND_ENQUEUE };
        self.stage(|staging| {
            staging.record(kind, 8 + 16 * targets.len() + payload.bytes().len());
            staging.buffer.bytes.extend_from_slice(&count.to_le_bytes());
            staging.buffer.bytes.extend_from_slice(&(targets.len() as u32).to_le_bytes());
            for &(queue, first) in targets {
                staging.numbers([queue.with_backlog_of(first).0, first]);
            }
            match (payload, targets) {
                (Payload::Shared(chunk), &[(queue, first)]) if has_packs => {
                    let (at, bytes) = (staging.buffer.bytes.len(), SharedBytes::Packs(chunk, queue, first));
                    staging.buffer.shared.push(SharedPart { at, bytes });
                }
                (payload, _) => staging.payload(payload),
            }
            staging.buffer.urgent = true;
            staging.buffer.strict |= !relaxed;
            staging.buffer.relaxed |= relaxed;
        })
    }

    /// Stages that `count` messages leave `source`, where they are `ranges` (first, last; inclusive, all of one
    /// backlog), and enter each of `targets`, as [`Self::enqueue`] does.
    ///
    /// # Panics
    /// When the record would reach 4 GiB.
    pub fn move_to(
        &mut self,
        source: QueueId,
        ranges: &[(Seq, Seq)],
        targets: &[(QueueId, Seq)],
        count: u32,
        payload: Payload<'_>,
    ) -> Lsn {
        let source = source.with_backlog_of(ranges.first().map_or(0, |&(first, _)| first));
        self.stage(|staging| {
            staging.record(KIND_MOVE, 24 + 16 * (targets.len() + ranges.len()) + payload.bytes().len());
            for number in [count, targets.len() as u32, ranges.len() as u32, 0] {
                staging.buffer.bytes.extend_from_slice(&number.to_le_bytes());
            }
            staging.buffer.bytes.extend_from_slice(&source.0.to_le_bytes());
            targets
                .iter()
                .for_each(|&(queue, first)| staging.numbers([queue.with_backlog_of(first).0, first]));
            ranges.iter().for_each(|&(first, last)| staging.numbers([first, last]));
            staging.payload(payload);
            staging.buffer.urgent = true;
            staging.buffer.strict = true;
        })
    }

    /// Stages that the messages of `queue` in `ranges` (first, last; inclusive, of one backlog each) are removed, with
    /// a record for each run of ranges of one backlog. May be written up to `settle_delay` later, unless a waiter
    /// requests it.
    ///
    /// # Panics
    /// When the record would reach 4 GiB.
    pub fn remove(&mut self, queue: QueueId, ranges: &[(Seq, Seq)]) -> Lsn {
        self.stage(|staging| {
            for of_backlog in ranges.chunk_by(|a, b| backlog_of(a.0) == backlog_of(b.0)) {
                let queue = queue.with_backlog_of(of_backlog[0].0);
                staging.record(KIND_SETTLE, 8 + 16 * of_backlog.len());
                staging.buffer.bytes.extend_from_slice(&queue.0.to_le_bytes());
                for &(first, last) in of_backlog {
                    staging.numbers([first, last]);
                }
            }
        })
    }

    /// Stages the note `value` of `key` for the owner of `queue`; an empty value deletes it. May be written late, as
    /// [`Self::remove`].
    ///
    /// # Panics
    /// When the record would reach 4 GiB.
    pub fn note(&mut self, queue: QueueId, key: &[u8], value: &[u8]) -> Lsn {
        self.stage(|staging| {
            staging.begin_note(queue, key, value.len());
            staging.buffer.bytes.extend_from_slice(value);
        })
    }

    /// Like [`Self::note`], without a copy of a large value.
    ///
    /// # Panics
    /// When the record would reach 4 GiB.
    pub fn shared_note(&mut self, queue: QueueId, key: &[u8], value: &Bytes) -> Lsn {
        if value.len() < SHARED_BYTES_MIN {
            return self.note(queue, key, value);
        }
        self.stage(|staging| {
            staging.begin_note(queue, key, value.len());
            let at = staging.buffer.bytes.len();
            staging.buffer.shared.push(SharedPart { at, bytes: SharedBytes::Value(value.clone()) });
        })
    }

    /// Stages how often requeued messages of `queue` have been delivered, with a record for each run of ranges of one
    /// backlog. May be written late, as [`Self::remove`].
    ///
    /// # Panics
    /// When a record would reach 4 GiB.
    pub fn attempts(&mut self, queue: QueueId, attempts: &[AttemptRange]) -> Lsn {
        self.stage(|staging| {
            for of_backlog in attempts.chunk_by(|a, b| backlog_of(a.first) == backlog_of(b.first)) {
                let queue = queue.with_backlog_of(of_backlog[0].first);
                staging.record(KIND_ATTEMPTS, 8 + 24 * of_backlog.len());
                staging.buffer.bytes.extend_from_slice(&queue.0.to_le_bytes());
                for range in of_backlog {
                    staging.numbers([range.first, range.last]);
                    staging.buffer.bytes.extend_from_slice(&range.attempts.failed.to_le_bytes());
                    staging.buffer.bytes.extend_from_slice(&range.attempts.acquired.to_le_bytes());
                }
            }
        })
    }

    /// Stages until when requeued messages of `queue` are delayed, as [`Self::attempts`] does. May be written late.
    ///
    /// # Panics
    /// When a record would reach 4 GiB.
    pub fn delays(&mut self, queue: QueueId, delays: &[DelayRange]) -> Lsn {
        self.stage(|staging| {
            for of_backlog in delays.chunk_by(|a, b| backlog_of(a.first) == backlog_of(b.first)) {
                let queue = queue.with_backlog_of(of_backlog[0].first);
                staging.record(KIND_DELAYS, 8 + 24 * of_backlog.len());
                staging.buffer.bytes.extend_from_slice(&queue.0.to_le_bytes());
                for range in of_backlog {
                    staging.numbers([range.first, range.last]);
                    staging.buffer.bytes.extend_from_slice(&range.due_ms.to_le_bytes());
                }
            }
        })
    }

    /// Stages the deletion of `queue`, which is one backlog of a queue.
    pub fn queue_deleted(&mut self, queue: QueueId) -> Lsn {
        self.stage(|staging| {
            staging.record(KIND_QUEUE_DELETED, 8);
            staging.buffer.bytes.extend_from_slice(&queue.0.to_le_bytes());
            staging.buffer.urgent = true;
            staging.buffer.strict = true;
        })
    }

    /// Stages a record of a replication group: `body` followed by `content`, which is not copied when it is large.
    /// Never part of [`Self::atomically`].
    ///
    /// # Panics
    /// When the record would reach 4 GiB.
    pub fn raft(&mut self, head: RaftHead, body: &[u8], content: &Content) -> Lsn {
        self.stage(|staging| {
            staging.record(head.kind_byte(), body.len() + content.len());
            let header_at = staging.buffer.bytes.len() - RECORD_HEADER_BYTES;
            head.put(&mut staging.buffer.bytes[header_at..]);
            staging.buffer.bytes.extend_from_slice(body);
            if content.len() < SHARED_BYTES_MIN {
                staging.buffer.bytes.extend_from_slice(content);
            } else {
                let at = staging.buffer.bytes.len();
                staging.buffer.shared.push(SharedPart { at, bytes: SharedBytes::Entry(content.clone()) });
            }
            staging.buffer.urgent = true;
            staging.buffer.strict = true;
        })
    }

    /// Stages records of which a crash leaves all or none. Several MiB of them are split into as few groups as
    /// possible, of which a crash leaves the first ones. Nested groups are part of the outer one.
    pub fn atomically(&mut self, put: impl FnOnce(&mut Self)) -> Lsn {
        let begins = |staging: &MutexGuard<'_, Staging>| staging.group.is_none() && !staging.is_of_entries;
        let is_outer = self.staging.as_ref().is_some_and(begins);
        if is_outer && let Some(staging) = self.staging.as_mut() {
            staging.open_group(GROUP_BYTES_MAX);
        }
        put(self);
        if is_outer && let Some(staging) = self.staging.as_mut() {
            staging.close_group();
        }
        self.position()
    }

    /// Begins records of the log of which a crash leaves all or none, up to 1 GiB. [`Self::end_whole`] must follow
    /// before the stage is dropped.
    pub fn begin_whole(&mut self) {
        if let Some(staging) = self.staging.as_mut() {
            staging.open_group(WHOLE_BYTES_MAX);
        }
    }

    /// Ends what [`Self::begin_whole`] has begun.
    pub fn end_whole(&mut self) {
        if let Some(staging) = self.staging.as_mut() {
            staging.close_group();
        }
    }

    /// Returns where the next record will be.
    pub fn position(&self) -> Lsn {
        self.staging.as_ref().map_or(0, |staging| staging.position)
    }

    fn stage(&mut self, put: impl FnOnce(&mut Staging)) -> Lsn {
        let Some(staging) = self.staging.as_mut() else { return 0 };
        put(staging);
        if staging.stopped {
            staging.buffer.clear();
        }
        staging.position
    }
}

impl Staging {
    /// Stages a note up to its value.
    fn begin_note(&mut self, queue: QueueId, key: &[u8], value_bytes: usize) {
        self.record(KIND_NOTE, 12 + key.len() + value_bytes);
        self.buffer.bytes.extend_from_slice(&queue.0.to_le_bytes());
        self.buffer.bytes.extend_from_slice(&(key.len() as u32).to_le_bytes());
        self.buffer.bytes.extend_from_slice(key);
    }
}

impl Drop for Stage<'_> {
    fn drop(&mut self) {
        let Some(mut staging) = self.staging.take() else { return };
        if staging.group.is_some() {
            // A panic has interrupted it, and the next records must not become a part of it.
            staging.close_group();
        }
        let Some(wal) = self.wal else {
            drop(staging);
            return note_staging(false);
        };
        let lazy = staging.is_lazy();
        wal.inner.note_appended(staging.position, lazy);
        let wake = staging.must_wake();
        drop(staging);
        note_staging(false);
        if wake {
            wal.inner.staged.notify_one();
        }
    }
}
