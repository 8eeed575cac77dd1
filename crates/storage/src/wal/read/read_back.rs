//! Reads records of one replication group back from the files of the running log, for followers that are behind.
//!
//! There is no index of records. A reader begins at the head of the file that has the position, walks from batch to
//! batch and passes over the bodies of other records. [`Bookmark`] lets the next call continue where the last one
//! ended.

use std::ops::ControlFlow;
use std::path::Path;

use posthouse_model::ids::Lsn;

use super::scan::Window;
use crate::corrupt::{altered, corrupt};
use crate::error::StorageError;
use crate::wal::Wal;
use crate::wal::direct::Part;
use crate::wal::files::log_file::LogFile;
use crate::wal::files::ring::Ring;
use crate::wal::log_format::{
    BATCH_HEADER_BYTES, BatchHeader, FIRST_BATCH_AT, LogRecord, RECORD_HEADER_BYTES, RaftHead,
    record_is_intact, record_length,
};

/// Bytes read at once: other records are passed over without being read when they are larger.
const READ_BYTES: usize = 8 * 1024;

/// Receives records with their positions, until it returns [`ControlFlow::Break`].
type Visit<'a> = &'a mut dyn FnMut(Lsn, RaftHead, &[u8]) -> ControlFlow<()>;

/// The batch that a reader has come to.
#[derive(Clone, Copy, Default, Debug)]
pub struct Bookmark {
    /// Number of its file.
    file: u64,
    offset: u64,
    first: Lsn,
}

impl Bookmark {
    /// Returns where to begin in `file` to find position `at`.
    fn offset_in(&self, file: &LogFile, at: Lsn) -> u64 {
        let is_before = self.file == file.header.number && self.first <= at;
        if is_before { self.offset } else { FIRST_BATCH_AT }
    }
}

impl Wal {
    /// Passes the records of a replication group from position `from` on to `visit`, in order, until it has enough or
    /// has got everything written so far. `from` must be the position of a record that was not released.
    ///
    /// # Errors
    /// Reading fails, or the file is damaged or was used again, because the log was released meanwhile.
    pub fn read_back(
        &self,
        group: u16,
        from: Lsn,
        bookmark: &mut Bookmark,
        visit: Visit<'_>,
    ) -> Result<(), StorageError> {
        // Before the file is looked up: all up to here is in that file or in later ones.
        let written = self.written();
        let mut at = from;
        while at < written {
            let (file, end) =
                self.inner.ring.lock().file_with(at).ok_or(StorageError::Released { lsn: at })?;
            let mut window = Window::of(&file).with_ahead(READ_BYTES);
            let mut offset = bookmark.offset_in(&file, at);
            while at < written.min(end) {
                let found = window.batch_at(offset, file.header.salt)?.filter(|batch| batch.first <= at);
                let batch = found.ok_or_else(|| {
                    corrupt(&file.path, offset, "log batch header", format_args!("position {at}"), "none")
                })?;
                if batch.end() > at {
                    *bookmark = Bookmark { file: file.header.number, offset, first: batch.first };
                    if !window.open_batch(offset, &batch, &*self.inner.maker.disk)? {
                        return Err(altered(&file.path, offset, "log batch"));
                    }
                    let mut records = BatchRecords { path: &file.path, window: &mut window, offset, batch };
                    if records.visit(group, at, visit)?.is_break() {
                        return Ok(());
                    }
                    at = batch.end();
                }
                offset += batch.file_bytes();
            }
        }
        Ok(())
    }
}

impl Ring {
    /// Returns the file that has position `lsn`, and the position at its end; none for the file being written.
    fn file_with(&self, lsn: Lsn) -> Option<(LogFile, Lsn)> {
        let after = self.sealed.partition_point(|sealed| sealed.end <= lsn);
        match self.sealed.get(after) {
            Some(sealed) => (sealed.first <= lsn).then(|| (sealed.file.clone(), sealed.end)),
            None => self.current.clone().map(|file| (file, Lsn::MAX)),
        }
    }
}

struct BatchRecords<'a> {
    path: &'a Path,
    window: &'a mut Window,
    offset: u64,
    batch: BatchHeader,
}

impl BatchRecords<'_> {
    fn visit(&mut self, group: u16, from: Lsn, visit: Visit<'_>) -> Result<ControlFlow<()>, StorageError> {
        let mut at = self.offset + BATCH_HEADER_BYTES as u64;
        let mut lsn = self.batch.first;
        while lsn < self.batch.end() {
            let damaged = |what| {
                corrupt(self.path, at, what, format_args!("a record at position {lsn}"), "other bytes")
            };
            let header = self.window.records(at, RECORD_HEADER_BYTES as u64)?;
            let header = header.first_chunk().ok_or_else(|| damaged("log record header"))?;
            let length = record_length(header, 0) as u64;
            if length < RECORD_HEADER_BYTES as u64 || lsn + length > self.batch.end() {
                return Err(damaged("log record length"));
            }
            if lsn >= from && RaftHead::decode(header).is_some_and(|head| head.group == group) {
                let record = self.window.records(at, length)?;
                if !record_is_intact(record, self.batch.salt, lsn) {
                    let (start, dir) =
                        ((lsn - self.batch.first) as usize, self.path.parent().unwrap_or(self.path));
                    let broken = self
                        .window
                        .take_joined()
                        .and_then(|it| it.broken_within(&(start..start + length as usize)));
                    let Some(Part { place, .. }) = broken else { return Err(damaged("log record")) };
                    return Err(corrupt(
                        &place.path(dir),
                        place.prefix_at.into(),
                        "block",
                        "its packs",
                        "other bytes",
                    ));
                }
                if let Some(LogRecord::Raft { head, body }) = LogRecord::parse(record)
                    && visit(lsn, head, body).is_break()
                {
                    return Ok(ControlFlow::Break(()));
                }
            }
            at += length;
            lsn += length;
        }
        Ok(ControlFlow::Continue(()))
    }
}
