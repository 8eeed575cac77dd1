//! The file that the log is writing, and how its batches get there.
//!
//! Every write covers whole pages, so that the kernel never reads one that its cache has lost. The bytes before a batch
//! in its first page are written again as they were, and zeroes follow it.
//!
//! The first sync of reserved space also changes the file system's metadata, which more than doubles its time. So a
//! write that reaches such space brings enough zeroes for the next syncs. A reused file needs none. Larger syncs get
//! none either, because their zeroes would be more bytes than the metadata.

use std::io::IoSlice;
use std::ops::Range;

use super::log_file::LogFile;
use crate::disk::PACE_BYTES;
use crate::error::StorageError;
use crate::wal::log_format::{BATCH_ALIGN, FIRST_BATCH_AT};

/// The unit in which file systems read and write.
pub(in crate::wal) const PAGE_BYTES: usize = 4096;

/// About what a file system writes to its journal for a sync that changes metadata.
const METADATA_BYTES: u64 = 16 << 10;

static ZEROES: [u8; PAGE_BYTES] = [0; PAGE_BYTES];

/// A log file with the place of its next batch.
pub(in crate::wal) struct OpenFile {
    pub(in crate::wal) file: LogFile,
    /// Where the next batch goes.
    at: u64,
    /// Where the batches begin for which no sync has begun.
    unsynced_at: u64,
    /// The bytes of its batches that are [in segments](crate::wal::direct). They fill the file too, so that checkpoints
    /// come as often as without them, and a start has no more to replay.
    direct_bytes: u64,
    /// Those of them for which no sync has begun.
    unsynced_direct_bytes: u64,
    /// The bytes before `at` in its page.
    page: Vec<u8>,
    /// Memory for the next `page`.
    next_page: Vec<u8>,
    /// A moving average of the bytes that a sync covers.
    sync_bytes: u64,
}

impl OpenFile {
    pub(in crate::wal) fn new(file: LogFile) -> Self {
        let (page, next_page) = (Vec::new(), Vec::new());
        let (at, direct_bytes, unsynced_direct_bytes) = (FIRST_BATCH_AT, 0, 0);
        Self {
            file,
            at,
            unsynced_at: at,
            direct_bytes,
            unsynced_direct_bytes,
            page,
            next_page,
            sync_bytes: 0,
        }
    }

    /// Continues at the beginning of another file.
    pub(in crate::wal) fn replace(&mut self, file: LogFile) {
        *self = Self { sync_bytes: self.sync_bytes, ..Self::new(file) };
    }

    /// Returns whether a batch fits that takes so many bytes.
    pub(in crate::wal) fn has_room(&self, bytes: u64) -> bool {
        self.at + self.direct_bytes + bytes <= self.file.bytes
    }

    /// Returns the bytes for which no sync has begun.
    pub(in crate::wal) fn unsynced_bytes(&self) -> u64 {
        self.at - self.unsynced_at + self.unsynced_direct_bytes
    }

    /// Counts the bytes that the next batch has in segments.
    pub(in crate::wal) fn count_direct(&mut self, bytes: u64) {
        self.direct_bytes += bytes;
        self.unsynced_direct_bytes += bytes;
    }

    /// Notes that a sync begins, and returns the part of the file that is new to it; `None` if that refers to
    /// segments.
    pub(in crate::wal) fn begin_sync(&mut self) -> Option<Range<u64>> {
        self.sync_bytes = (7 * self.sync_bytes + self.unsynced_bytes()) / 8;
        let part = std::mem::replace(&mut self.unsynced_at, self.at)..self.at;
        if std::mem::take(&mut self.unsynced_direct_bytes) == 0 {
            return Some(part);
        }
        // The segments are synced first, and the disk can write this meanwhile.
        self.file.file.begin_writeback(part);
        None
    }

    /// Writes a batch that consists of `pieces`, and with `may_fill` the zeroes that are due. After an error, the same
    /// batch may be written again.
    pub(in crate::wal) fn append<'a>(
        &mut self,
        pieces: impl Iterator<Item = &'a [u8]>,
        may_fill: bool,
    ) -> Result<(), StorageError> {
        let start = self.at - self.page.len() as u64;
        let mut slices = Vec::with_capacity(pieces.size_hint().0 + 4);
        slices.push(IoSlice::new(&self.page));
        pieces.for_each(|piece| slices.push(IoSlice::new(piece)));
        let bytes_end = start + slices.iter().map(|slice| slice.len() as u64).sum::<u64>();
        let batch_end = bytes_end.next_multiple_of(BATCH_ALIGN);
        let write_end = self.write_end(batch_end, may_fill);
        let zeroes = (bytes_end..write_end).step_by(PAGE_BYTES);
        slices.extend(zeroes.map(|at| IoSlice::new(&ZEROES[..PAGE_BYTES.min((write_end - at) as usize)])));

        let kept = batch_end as usize % PAGE_BYTES;
        let mut skipped = (batch_end - start) as usize - kept;
        self.next_page.clear();
        for slice in &slices {
            let rest = slice.get(skipped..).unwrap_or_default();
            self.next_page.extend_from_slice(&rest[..rest.len().min(kept - self.next_page.len())]);
            skipped = skipped.saturating_sub(slice.len());
        }

        let written = self.file.file.write_at(&mut slices, start);
        written.map_err(|error| StorageError::io_at("write", &self.file.path, self.at, error))?;
        std::mem::swap(&mut self.page, &mut self.next_page);
        self.at = batch_end;
        self.file.filled_bytes = self.file.filled_bytes.max(write_end);
        Ok(())
    }

    /// Returns how far zeroes follow a batch.
    fn write_end(&self, batch_end: u64, may_fill: bool) -> u64 {
        let is_small = self.sync_bytes < METADATA_BYTES && self.unsynced_direct_bytes == 0;
        let fills = may_fill && batch_end > self.file.filled_bytes && is_small;
        let filling = if fills { PACE_BYTES } else { 0 };
        (batch_end + filling).next_multiple_of(PAGE_BYTES as u64).min(self.file.bytes)
    }
}
