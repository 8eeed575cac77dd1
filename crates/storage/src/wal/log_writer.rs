//! The log's one writing thread: writes staged records, syncs them and notifies the waiters.
//!
//! No timer collects batches: a batch consists of the records staged while the one before was synced. Only settlements,
//! when nothing else is staged and no waiter requests them, are delayed by up to `settle_delay`; and messages that need
//! only be written stay unsynced for up to `sync_delay`, as long as no record that must be synced follows.
//!
//! [Another thread](super::syncer) syncs a large write, so that this one can write the next records meanwhile. A small
//! write is synced here, which saves two hand-overs.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use posthouse_model::ids::Lsn;
use posthouse_model::sync::MutexGuard;

use super::Inner;
use super::direct::Table;
use super::files::log_file::{LogFile, batch_limit, file_bytes_for};
use super::files::open_file::OpenFile;
use super::log_format::{BatchHeader, FLAG_CLOSED, batch_file_bytes};
use super::staging::{Buffer, Cursor, Staging, Writer};
use super::syncer::{Job, LARGE_SYNC_BYTES, Syncer};
use super::waiters::LogWaiter;
use crate::error::StorageError;
use crate::keys::{Key, Keyring, SEAL_BYTES};
use crate::reserve::Purpose;

/// Records that need only be written are synced after this many bytes, so that each sync is short.
const UNSYNCED_BYTES_MAX: u64 = 8 * 1024 * 1024;

/// The writing thread's state.
pub(super) struct LogWriter {
    inner: Arc<Inner>,
    syncer: Syncer,
    buffer: Buffer,
    open: OpenFile,
    /// Position of the file's first record.
    file_first: Lsn,
    /// The log's `retired_below` when the file was taken. Copies of writes are retired with their files.
    retired_below: u64,
    next_batch: u64,
    /// Position after the last record written.
    written: Lsn,
    /// The position up to which the other thread is syncing.
    syncing: Option<Lsn>,
    /// Records were taken that must be synced at once, and no sync has begun since.
    owes_sync: bool,
    /// The time by which unsynced records must be synced.
    sync_at: Option<Instant>,
    due: Vec<Arc<dyn LogWaiter>>,
    /// A sealed copy of the batch's records. Consumers share the originals.
    sealed: Vec<u8>,
}

impl LogWriter {
    pub(super) fn new(
        inner: Arc<Inner>,
        syncer: Syncer,
        file: LogFile,
        position: Lsn,
        next_batch: u64,
    ) -> Self {
        Self {
            inner,
            syncer,
            buffer: Buffer::default(),
            open: OpenFile::new(file),
            file_first: position,
            retired_below: 0,
            next_batch,
            written: position,
            syncing: None,
            owes_sync: false,
            sync_at: None,
            due: Vec::new(),
            sealed: Vec::new(),
        }
    }

    /// Writes until the log is closed or an error stops it for good.
    pub(super) fn run(mut self) {
        match self.write_all() {
            Ok(()) => {}
            // Another thread's error, which was reported, or the reason for an unclean close: no failure of the disk.
            Err(StorageError::Stopped { reason }) => _ = self.inner.end(reason),
            Err(error) => self.inner.stop(error),
        }
    }

    fn write_all(&mut self) -> Result<(), StorageError> {
        while self.next_buffer() {
            self.write_buffer()?;
            if self.postpone_sync() {
                continue;
            }
            if self.open.unsynced_bytes() < LARGE_SYNC_BYTES {
                self.sync()?;
            } else {
                self.begin_sync_beside();
                self.write_during_sync()?;
            }
        }
        self.sync()?;
        self.write_end()
    }

    /// Writes staged records whenever they are many, until the other thread's sync has ended.
    fn write_during_sync(&mut self) -> Result<(), StorageError> {
        let inner = Arc::clone(&self.inner);
        loop {
            self.buffer.clear();
            let mut staging = inner.staging.lock();
            while staging.is_syncing && !staging.stopped && !staging.is_large() {
                staging.writer = Writer::AwaitingSync;
                staging = inner.staged.wait(staging);
            }
            staging.writer = Writer::Awake;
            if !staging.is_syncing || staging.stopped {
                drop(staging);
                return self.finish_sync_beside();
            }
            self.take_buffer(staging);
            self.write_buffer()?;
        }
    }

    /// Syncs what is written, or else writes what is staged. Never waits.
    pub(super) fn turn(&mut self) -> Result<(), StorageError> {
        if self.is_unsynced() {
            return self.sync();
        }
        if self.inner.staging.lock().buffer.is_empty() {
            return Ok(());
        }
        self.inner.hurry();
        self.next_buffer();
        self.write_buffer()
    }

    /// Waits for staged records and takes them, or none when written ones must be synced. Returns `false` when the log
    /// is closed and everything is written.
    fn next_buffer(&mut self) -> bool {
        self.buffer.clear();
        let inner = Arc::clone(&self.inner);
        let mut staging = inner.staging.lock();
        let mut deadline = None;
        // What was written during a sync is still to be synced, or to get its `sync_at`.
        while !self.owes_sync && (self.sync_at.is_some() || !staging.unsynced) {
            if staging.buffer.is_empty() {
                if staging.closing {
                    return false;
                }
                let Some(sync_at) = self.sync_at else {
                    staging.writer = Writer::Idle;
                    staging = inner.staged.wait(staging);
                    continue;
                };
                let left = sync_at.saturating_duration_since(Instant::now());
                if left.is_zero() || staging.sync_wanted {
                    break;
                }
                staging.writer = Writer::Idle;
                staging = inner.staged.wait_timeout(staging, left);
                continue;
            }
            if staging.is_urgent() {
                break;
            }
            let now = Instant::now();
            let settle_at = *deadline.get_or_insert(now + self.inner.options.settle_delay);
            let until = self.sync_at.map_or(settle_at, |sync_at| sync_at.min(settle_at));
            if now >= until {
                break;
            }
            staging.writer = Writer::Dozing;
            staging = inner.staged.wait_timeout(staging, until - now);
        }
        self.take_buffer(staging);
        true
    }

    fn take_buffer(&mut self, mut staging: MutexGuard<'_, Staging>) {
        staging.writer = Writer::Awake;
        std::mem::swap(&mut self.buffer, &mut staging.buffer);
        staging.buffer.first = staging.position;
        self.owes_sync |= !self.buffer.may_stay_unsynced(staging.unsynced);
        staging.unsynced = !self.owes_sync;
        staging.sync_wanted &= !self.owes_sync;
        self.inner.lazy.store(staging.is_lazy(), Ordering::Relaxed);
    }

    /// Leaves the records just written for a later sync, if they may wait. Returns whether they do.
    fn postpone_sync(&mut self) -> bool {
        if self.owes_sync {
            return false;
        }
        let mut staging = self.inner.staging.lock();
        let bytes = self.written - self.inner.durable.position();
        let now = Instant::now();
        let sync_at = *self.sync_at.get_or_insert(now + self.inner.options.sync_delay);
        let may = !staging.sync_wanted && bytes <= UNSYNCED_BYTES_MAX && now < sync_at;
        if !may {
            // From here on the sync is under way and need not be requested.
            (staging.unsynced, staging.sync_wanted) = (false, false);
            self.inner.lazy.store(staging.is_lazy(), Ordering::Relaxed);
        }
        may
    }

    fn is_unsynced(&self) -> bool {
        self.written > self.inner.durable.position()
    }

    fn write_buffer(&mut self) -> Result<(), StorageError> {
        self.inner.check_running()?;
        // Records that fit into an ordinary file together are not made into a batch that does not.
        let file_bytes = self.inner.largest_file.load(Ordering::Relaxed);
        let limit = self.inner.options.batch_bytes.min(batch_limit(file_bytes));
        let mut from = self.buffer.start();
        while from.at < self.buffer.bytes.len() {
            let to = self.buffer.advance(from, limit);
            let seal_bytes = self.inner.maker.disk.keys().map_or(0, |_| SEAL_BYTES as u64);
            self.change_file_for(to.lsn - from.lsn + seal_bytes)?;
            // After the file is chosen: one that is made for a new key gets nothing of an older one.
            let key = self.inner.maker.disk.keys().map(Keyring::newest);
            self.buffer.seal(from, to, self.open.file.header.salt);
            let table = self.inner.write_direct(&self.buffer, (from, to), self.open.file.header.salt);
            let header = BatchHeader {
                direct: table.size(),
                length: (to.lsn - from.lsn) as u32, // `batch_bytes` and one record are below 4 GiB
                records: to.records,
                flags: 0,
                key: key.as_deref().map(Key::id),
                salt: self.open.file.header.salt,
                number: self.next_batch,
                first: from.lsn,
                durable_before: self.inner.durable.position(),
            };
            if let Some(key) = key {
                self.sealed.clear();
                self.sealed.reserve_exact(header.stored_bytes() as usize);
                self.buffer.pieces(from, to).for_each(|piece| self.sealed.extend_from_slice(piece));
                key.seal(&header.encode(), &mut self.sealed, 0);
            }
            self.write_batch(&header, &table, (from, to))?;
            from = to;
        }
        if self.sealed.capacity() as u64 > 2 * limit {
            self.sealed = Vec::new();
        }
        // Before the positions advance: whoever waits for them then finds the records in the journal.
        self.inner.journals.each(|journal| journal.append(self.buffer.of_queues()));
        self.inner.written.raise(self.written, &mut self.due);
        Ok(())
    }

    fn write_batch(
        &mut self,
        header: &BatchHeader,
        table: &Table,
        (from, to): (Cursor, Cursor),
    ) -> Result<(), StorageError> {
        let head = header.encode();
        self.open.count_direct(header.direct.bytes.into());
        let (mut was_full, mut may_fill) = (false, true);
        loop {
            let written = match header.key {
                Some(_) => self.open.append([&head[..], &self.sealed].into_iter(), may_fill),
                None if header.has_parts() => {
                    let stored = table.stored(self.buffer.pieces(from, to));
                    self.open.append([&head[..]].into_iter().chain(stored), may_fill)
                }
                None => {
                    self.open.append([&head[..]].into_iter().chain(self.buffer.pieces(from, to)), may_fill)
                }
            };
            match written {
                Err(error) if error.is_disk_full() => may_fill = false,
                written => break written?,
            }
            // Copy-on-write file systems need free space even to write into reserved space. Nothing of this batch was
            // synced yet, so writing the same bytes again is sound.
            self.finish_sync_beside()?;
            if !self.inner.maker.disk.reserve().draw(Purpose::Log, header.file_bytes()) {
                was_full = true;
                self.inner.wait_for_space()?;
            }
        }
        if was_full {
            self.inner.note_space();
        }
        self.inner.counter.wrote(header.file_bytes(), header.records.into());
        self.next_batch += 1;
        self.written = to.lsn;
        Ok(())
    }

    /// Continues in the next file when a batch with `length` bytes of records does not fit into this one, or this
    /// one is retired or too large for the disk.
    fn change_file_for(&mut self, length: u64) -> Result<(), StorageError> {
        let is_retired = self.inner.is_retired(&self.open.file);
        if self.open.has_room(batch_file_bytes(length)) && !is_retired && !self.inner.leaves_large_file() {
            return Ok(());
        }
        // The rest of the buffer owes the same as before.
        let owes_sync = self.owes_sync;
        self.sync()?;
        self.owes_sync = owes_sync;
        self.inner.marker.use_file(None)?;
        // Before waiting for the next: on a full disk this one may be what a checkpoint releases to become the next.
        self.inner.seal_file(self.open.file.clone(), self.file_first, self.written);
        self.open.replace(self.inner.take_file(file_bytes_for(length))?);
        let retired_below = self.inner.retired_below.load(Ordering::Acquire);
        self.inner
            .marker
            .renew_slots(std::mem::replace(&mut self.retired_below, retired_below) < retired_below)?;
        self.inner.marker.use_file(Some(&self.open.file))?;
        self.file_first = self.written;
        Ok(())
    }

    /// Makes everything durable that is written.
    fn sync(&mut self) -> Result<(), StorageError> {
        self.finish_sync_beside()?;
        (self.sync_at, self.owes_sync) = (None, false);
        if !self.is_unsynced() {
            return Ok(());
        }
        let (part, marker) = (self.open.begin_sync(), &self.inner.marker);
        if part.map_or(Ok(false), |part| marker.copy(&self.open.file, part, self.written))? {
            self.syncer.begin(Job::Copy);
            self.inner.sync_file(&self.open.file).and(self.syncer.finish())?;
            marker.advance_copied(self.written);
        } else {
            self.inner.sync_file(&self.open.file)?;
            marker.advance(self.written)?;
        }
        self.inner.advance_durable(self.written, &mut self.due);
        Ok(())
    }

    /// Has the other thread sync what is written now. What is written later does not become durable by that sync.
    fn begin_sync_beside(&mut self) {
        (self.syncing, self.sync_at, self.owes_sync) = (Some(self.written), None, false);
        self.open.begin_sync();
        self.inner.staging.lock().is_syncing = true;
        self.syncer.begin(Job::Log(self.open.file.clone(), self.written));
    }

    /// Waits for the other thread's sync, if there is one, and announces its position.
    fn finish_sync_beside(&mut self) -> Result<(), StorageError> {
        if let Some(end) = self.syncing.take() {
            self.syncer.finish()?;
            self.inner.advance_durable(end, &mut self.due);
        }
        Ok(())
    }

    /// Marks the end of the log on disk, so that recovery need not search for more.
    fn write_end(&mut self) -> Result<(), StorageError> {
        if !self.open.has_room(batch_file_bytes(0)) {
            return Ok(());
        }
        let header = BatchHeader {
            flags: FLAG_CLOSED,
            salt: self.open.file.header.salt,
            number: self.next_batch,
            first: self.written,
            durable_before: self.written,
            ..BatchHeader::default()
        };
        match self.open.append([&header.encode()[..]].into_iter(), false) {
            // All records are durable: without the mark the next start only takes a little longer.
            Err(error) if error.is_disk_full() => Ok(()),
            Err(error) => Err(error),
            Ok(()) => self.open.file.sync(),
        }
    }
}
