//! The log's one writing thread: writes staged records, syncs them and notifies the waiters.
//!
//! No timer collects batches: a batch consists of the records staged while the one before was synced. Only settlements,
//! when nothing else is staged and no waiter requests them, are delayed by up to `settle_delay`; and messages that need
//! only be written stay unsynced for up to `sync_delay`, as long as no record that must be synced follows.

use std::io::IoSlice;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use posthouse_model::fail_points;
use posthouse_model::ids::Lsn;

use super::Inner;
use super::files::log_file::{LogFile, batch_limit, file_bytes_for};
use super::log_format::{
    BATCH_ALIGN, BATCH_HEADER_BYTES, BatchHeader, FIRST_BATCH_AT, FLAG_CLOSED, batch_file_bytes,
};
use super::staging::{Buffer, Cursor, Writer};
use super::waiters::LogWaiter;
use crate::error::StorageError;
use crate::keys::{Key, Keyring, SEAL_BYTES};
use crate::reserve::Purpose;

static ZEROES: [u8; BATCH_ALIGN as usize] = [0; BATCH_ALIGN as usize];

/// Records that need only be written are synced after this many bytes, so that each sync is short.
const UNSYNCED_BYTES_MAX: u64 = 8 * 1024 * 1024;

/// The writing thread's state.
pub(super) struct LogWriter {
    inner: Arc<Inner>,
    buffer: Buffer,
    file: LogFile,
    /// Position of the file's first record.
    file_first: Lsn,
    /// Where in the file the next batch goes.
    at: u64,
    next_batch: u64,
    /// Position after the last record written.
    written: Lsn,
    /// Nothing in `buffer` must be synced at once.
    relaxed: bool,
    /// The time by which unsynced records must be synced.
    sync_at: Option<Instant>,
    due: Vec<Arc<dyn LogWaiter>>,
    /// A sealed copy of the batch's records. Consumers share the originals.
    sealed: Vec<u8>,
}

impl LogWriter {
    pub(super) fn new(inner: Arc<Inner>, file: LogFile, position: Lsn, next_batch: u64) -> Self {
        Self {
            inner,
            buffer: Buffer::default(),
            file,
            file_first: position,
            at: FIRST_BATCH_AT,
            next_batch,
            written: position,
            relaxed: false,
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
            if !self.postpone_sync() {
                self.sync()?;
            }
        }
        if self.is_unsynced() {
            self.sync()?;
        }
        self.write_end()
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
        let mut staging = self.inner.staging.lock();
        let mut deadline = None;
        loop {
            if staging.buffer.is_empty() {
                if staging.closing {
                    return false;
                }
                let Some(sync_at) = self.sync_at else {
                    staging.writer = Writer::Idle;
                    staging = self.inner.staged.wait(staging);
                    continue;
                };
                let left = sync_at.saturating_duration_since(Instant::now());
                if left.is_zero() || staging.sync_wanted {
                    break;
                }
                staging.writer = Writer::Idle;
                staging = self.inner.staged.wait_timeout(staging, left);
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
            staging = self.inner.staged.wait_timeout(staging, until - now);
        }
        staging.writer = Writer::Awake;
        std::mem::swap(&mut self.buffer, &mut staging.buffer);
        staging.buffer.first = staging.position;
        self.relaxed = self.buffer.may_stay_unsynced(staging.unsynced);
        staging.unsynced = self.relaxed;
        staging.sync_wanted &= self.relaxed;
        self.inner.lazy.store(staging.is_lazy(), Ordering::Relaxed);
        true
    }

    /// Leaves the records just written for a later sync, if they may wait. Returns whether they do.
    fn postpone_sync(&mut self) -> bool {
        if !self.relaxed {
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
            self.buffer.seal(from, to, self.file.header.salt);
            let header = BatchHeader {
                length: (to.lsn - from.lsn) as u32, // `batch_bytes` and one record are below 4 GiB
                records: to.records,
                flags: 0,
                key: key.as_deref().map(Key::id),
                salt: self.file.header.salt,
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
            self.write_batch(&header, from, to)?;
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

    fn write_batch(&mut self, header: &BatchHeader, from: Cursor, to: Cursor) -> Result<(), StorageError> {
        let head = header.encode();
        let padding = header.file_bytes() as usize - BATCH_HEADER_BYTES - header.stored_bytes() as usize;
        let mut was_full = false;
        loop {
            let mut slices = Vec::with_capacity(2 * (to.shared - from.shared) + 3);
            slices.push(IoSlice::new(&head));
            match header.key {
                Some(_) => slices.push(IoSlice::new(&self.sealed)),
                None => slices.extend(self.buffer.pieces(from, to).map(IoSlice::new)),
            }
            slices.push(IoSlice::new(&ZEROES[..padding]));
            match self.file.file.write_at(&mut slices, self.at) {
                Ok(()) => break,
                Err(error) => {
                    let error = StorageError::io_at("write", &self.file.path, self.at, error);
                    if !error.is_disk_full() {
                        return Err(error);
                    }
                    // Copy-on-write file systems need free space even to write into reserved space. Nothing was synced
                    // yet, so writing the same bytes again is sound.
                    if !self.inner.maker.disk.reserve().draw(Purpose::Log, header.file_bytes()) {
                        was_full = true;
                        self.inner.wait_for_space()?;
                    }
                }
            }
        }
        if was_full {
            self.inner.note_space();
        }
        self.inner.counter.wrote(header.file_bytes(), header.records.into());
        self.at += header.file_bytes();
        self.next_batch += 1;
        self.written = to.lsn;
        Ok(())
    }

    /// Continues in the next file when a batch with `length` bytes of records does not fit into this one, or this
    /// one is retired or too large for the disk.
    fn change_file_for(&mut self, length: u64) -> Result<(), StorageError> {
        if self.at + batch_file_bytes(length) <= self.file.bytes
            && !self.inner.is_retired(&self.file)
            && !self.inner.leaves_large_file()
        {
            return Ok(());
        }
        if self.is_unsynced() {
            self.sync()?;
        }
        self.inner.marker.use_file(None)?;
        // Before waiting for the next: on a full disk this one may be what a checkpoint releases to become the next.
        self.inner.seal_file(self.file.clone(), self.file_first, self.written);
        self.file = self.inner.take_file(file_bytes_for(length))?;
        self.inner.marker.use_file(Some(&self.file))?;
        self.file_first = self.written;
        self.at = FIRST_BATCH_AT;
        Ok(())
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        if !fail_points::skips("fault.sync") {
            self.inner.counter.time_sync(|| self.file.sync())?;
        }
        // A sync succeeds even if no start will ever find the file.
        if self.file.file.has_left(&self.file.path) {
            let gone = std::io::Error::other("the file was deleted, moved or replaced while in use");
            return Err(StorageError::io("sync", &self.file.path, gone));
        }
        self.sync_at = None;
        self.inner.marker.advance(self.written)?;
        self.inner.advance_durable(self.written, &mut self.due);
        Ok(())
    }

    /// Marks the end of the log on disk, so that recovery need not search for more.
    fn write_end(&mut self) -> Result<(), StorageError> {
        if self.at + batch_file_bytes(0) > self.file.bytes {
            return Ok(());
        }
        let header = BatchHeader {
            length: 0,
            records: 0,
            flags: FLAG_CLOSED,
            key: None,
            salt: self.file.header.salt,
            number: self.next_batch,
            first: self.written,
            durable_before: self.written,
        };
        let head = header.encode();
        let mut slices = [IoSlice::new(&head), IoSlice::new(&ZEROES[head.len()..])];
        let written = self.file.file.write_at(&mut slices, self.at);
        match written.map_err(|error| StorageError::io_at("write", &self.file.path, self.at, error)) {
            // All records are durable: without the mark the next start only takes a little longer.
            Err(error) if error.is_disk_full() => Ok(()),
            Err(error) => Err(error),
            Ok(()) => self.file.sync(),
        }
    }
}
