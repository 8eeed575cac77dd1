//! Finds log files and the batches in them.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use posthouse_model::ids::Lsn;
use posthouse_model::support::sort::ColdSort;

use crate::corrupt::find_key;
use crate::disk::{Access, Disk, DiskFile};
use crate::error::StorageError;
use crate::wal::direct::Joined;
use crate::wal::files::log_file::LogFile;
use crate::wal::log_format::{
    BATCH_ALIGN, BATCH_HEADER_BYTES, BatchHeader, FILE_HEADER_BYTES, FIRST_BATCH_AT, FLAG_CLOSED, FileHeader,
    HEADER_COPY_AT, ReadHeader, VERSION, looks_like_batch,
};
use crate::wal::mark::Mark;
use crate::wal::read::log_reader::is_whole;

/// Bytes read ahead at once.
const WINDOW_BYTES: usize = 1024 * 1024;

/// The number of the first file that a log ever has.
const FIRST_FILE: u64 = 1;

/// A log file found at start.
pub(in crate::wal) struct Source {
    pub(in crate::wal) log_file: LogFile,
    /// Position of its first record, where its first batch header is readable.
    pub(in crate::wal) first: Option<Lsn>,
    /// No batch was ever synced into it.
    pub(in crate::wal) untouched: bool,
}

/// A file with a log file's name and no readable header.
pub(in crate::wal) struct HeaderlessFile {
    pub(in crate::wal) path: PathBuf,
    pub(in crate::wal) bytes: u64,
    /// It contains batches, so it was in use.
    pub(in crate::wal) used: bool,
    pub(in crate::wal) number: u64,
}

/// All files with a log file's name, in order of use.
pub(in crate::wal) struct Survey {
    pub(in crate::wal) sources: Vec<Source>,
    pub(in crate::wal) headless: Vec<HeaderlessFile>,
    /// Larger than every file's number.
    pub(in crate::wal) next_number: u64,
    pub(in crate::wal) mark: Option<Mark>,
}

impl Survey {
    /// Also [restores](crate::wal::last_write) the last writes from their copies.
    pub(in crate::wal) fn of(disk: &dyn Disk, dir: &Path, access: Access) -> Result<Self, StorageError> {
        let (mark, last_writes) = Mark::read_all(disk, dir)?;
        let mut survey = Self { sources: Vec::new(), headless: Vec::new(), next_number: FIRST_FILE, mark };
        for name in disk.list(dir).map_err(|error| StorageError::io("list", dir, error))? {
            let Some(number) = number_of(&name) else { continue };
            survey.next_number = survey.next_number.max(number + 1);
            let path = dir.join(name);
            let mut file =
                disk.open(&path, access).map_err(|error| StorageError::io("open", &path, error))?;
            let bytes = file.size().map_err(|error| StorageError::io("measure", &path, error))?;
            let mut window = Window::new(Arc::clone(&file), path.clone(), bytes);
            let header = read_header(&mut window)?;
            for last_write in last_writes.iter().filter(|last_write| Some(last_write.file) == header) {
                let before = Window::new(Arc::clone(&file), path.clone(), bytes);
                if last_write.differs_from(&*file, &path)?
                    && before.has_intact_batch_before(last_write.offset, last_write.file.salt, disk)?
                {
                    file = last_write.restore(file, &path, access)?;
                    window = Window::new(Arc::clone(&file), path.clone(), bytes);
                }
            }
            let first_sector = window.get(FIRST_BATCH_AT, BATCH_ALIGN)?;
            let untouched = first_sector.iter().all(|&byte| byte == 0);
            let used = looks_like_batch(first_sector);
            let Some(header) = header else {
                survey.headless.push(HeaderlessFile { path, bytes, used, number });
                continue;
            };
            survey.next_number = survey.next_number.max(header.number + 1);
            let first = window.batch_at(FIRST_BATCH_AT, header.salt)?.map(|batch| batch.first);
            let log_file = LogFile { path, header, bytes, created_as: 0, filled_bytes: 0, file }
                .kept_after(survey.sources.len());
            survey.sources.push(Source { log_file, first, untouched });
        }
        survey.sources.cold_sort_by_key(|source| source.log_file.header.number);
        Ok(survey)
    }

    /// Whether the file of this number and length is gone, or was cut where it may have had records.
    pub(in crate::wal) fn lacks(&self, (number, bytes): (u64, u64)) -> Result<bool, StorageError> {
        let mut files = self.sources.iter().map(|source| &source.log_file);
        let Some(file) = files.find(|file| file.header.number == number) else { return Ok(true) };
        if file.bytes >= bytes {
            return Ok(false);
        }
        let (mut window, mut at) = (Window::of(file), FIRST_BATCH_AT);
        while at + BATCH_ALIGN <= file.bytes {
            match BatchHeader::decode(window.get(at, BATCH_ALIGN)?, file.header.salt) {
                Some(header) if header.flags & FLAG_CLOSED == 0 => at += header.file_bytes(),
                _ => return Ok(false),
            }
        }
        Ok(true)
    }
}

/// The files of a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LogCensus {
    /// Files.
    pub(crate) files: usize,
    /// Files with records, written after the file was made or reused.
    pub(crate) used_files: usize,
    /// Nothing was released yet: the log's first file exists, or its mark knows of no checkpoint.
    pub(crate) from_the_beginning: bool,
}

/// Counts the files of the log in `dir`. Changes nothing.
///
/// # Errors
/// When they cannot be read, or have a newer format.
pub(crate) fn census(disk: &dyn Disk, dir: &Path) -> Result<LogCensus, StorageError> {
    let survey = Survey::of(disk, dir, Access::Read)?;
    let used = survey.sources.iter().filter(|source| !source.untouched);
    let headless = survey.headless.iter().filter(|headless| headless.used);
    // A reused file gets another number, so the number 1 shows that nothing was released.
    let first_file = used.clone().any(|source| source.log_file.header.number == FIRST_FILE)
        || headless.clone().any(|headless| headless.number == FIRST_FILE);
    let is_unreleased = survey.mark.is_some_and(|mark| mark.checkpointed.is_none());
    Ok(LogCensus {
        files: survey.sources.len() + survey.headless.len(),
        used_files: used.clone().count() + headless.count(),
        from_the_beginning: is_unreleased || first_file || used.clone().any(|source| source.first == Some(0)),
    })
}

fn number_of(name: &str) -> Option<u64> {
    let stem = name.strip_suffix(".log")?;
    let number = stem.bytes().all(|byte| byte.is_ascii_digit()).then(|| stem.parse().ok())?;
    number.filter(|&number| number < u64::MAX)
}

fn read_header(window: &mut Window) -> Result<Option<FileHeader>, StorageError> {
    for at in [0, HEADER_COPY_AT] {
        let bytes = window.get(at, FILE_HEADER_BYTES as u64)?;
        let Some(bytes) = bytes.first_chunk() else { continue };
        match FileHeader::decode(bytes) {
            ReadHeader::Valid(header) => return Ok(Some(header)),
            ReadHeader::Version(got) => {
                let path = window.path.clone();
                return Err(StorageError::UnsupportedVersion { path, expected: VERSION, got });
            }
            ReadHeader::Invalid => {}
        }
    }
    Ok(None)
}

/// Reads a file through a buffer, for small steps forward.
pub(in crate::wal) struct Window {
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    /// The file's length.
    bytes: u64,
    buffer: Vec<u8>,
    /// Where in the file `buffer` starts.
    start: u64,
    /// Bytes read at once.
    ahead: usize,
    /// The batch that was opened last, with the offset of its records, if it has parts.
    joined: Option<(u64, Joined)>,
}

impl Window {
    pub(in crate::wal) fn new(file: Arc<dyn DiskFile>, path: PathBuf, bytes: u64) -> Self {
        Self { file, path, bytes, buffer: Vec::new(), start: 0, ahead: WINDOW_BYTES, joined: None }
    }

    pub(in crate::wal) fn of(file: &LogFile) -> Self {
        Self::new(Arc::clone(&file.file), file.path.clone(), file.bytes)
    }

    /// Reads this many bytes at once.
    pub(in crate::wal) fn with_ahead(self, bytes: usize) -> Self {
        Self { ahead: bytes, ..self }
    }

    /// Returns the bytes from `offset` to `offset + length`, or to the file's end.
    pub(in crate::wal) fn get(&mut self, offset: u64, length: u64) -> Result<&[u8], StorageError> {
        let length = length.min(self.bytes.saturating_sub(offset));
        let inside = offset >= self.start && offset + length <= self.start + self.buffer.len() as u64;
        if !inside {
            self.load(offset, length)?;
        }
        let at = (offset - self.start) as usize;
        Ok(&self.buffer[at..at + length as usize])
    }

    fn load(&mut self, offset: u64, length: u64) -> Result<(), StorageError> {
        // The first read of a file is for its header only.
        let ahead = if offset <= FIRST_BATCH_AT { 2 * FIRST_BATCH_AT as usize } else { self.ahead };
        let wanted = (length as usize).max(ahead).min(self.bytes.saturating_sub(offset) as usize);
        self.buffer.resize(wanted, 0);
        self.start = offset;
        self.file
            .read_exact_at(&mut self.buffer, offset)
            .map_err(|error| StorageError::io_at("read", &self.path, offset, error))
    }

    /// Returns the batch header at `offset`, if one of this file is there and its records fit into the file.
    pub(in crate::wal) fn batch_at(
        &mut self,
        offset: u64,
        salt: u64,
    ) -> Result<Option<BatchHeader>, StorageError> {
        let file_bytes = self.bytes;
        let header = BatchHeader::decode(self.get(offset, BATCH_HEADER_BYTES as u64)?, salt);
        Ok(header.filter(|header| header.file_bytes() <= file_bytes.saturating_sub(offset)))
    }

    /// As [`Self::get`], for records of the batch that was [opened](Self::open_batch) last.
    pub(in crate::wal) fn records(&mut self, offset: u64, length: u64) -> Result<&[u8], StorageError> {
        if self.joined.is_none() {
            return self.get(offset, length);
        }
        let rest = self.joined.as_ref().and_then(|(start, it)| it.records.get((offset - start) as usize..));
        Ok(rest.map_or(&[], |rest| &rest[..rest.len().min(length as usize)]))
    }

    /// Takes the batch that was opened last, if it has parts.
    pub(in crate::wal) fn take_joined(&mut self) -> Option<Joined> {
        self.joined.take().map(|(_, joined)| joined)
    }

    /// Decrypts the records of the batch at `offset` if they are sealed, or reads its parts. [`Self::records`] then
    /// returns them, until the window is asked for something else. Returns false if sealed records are damaged.
    pub(in crate::wal) fn open_batch(
        &mut self,
        offset: u64,
        header: &BatchHeader,
        disk: &dyn Disk,
    ) -> Result<bool, StorageError> {
        let at = offset + BATCH_HEADER_BYTES as u64;
        self.joined = None;
        if header.has_parts() {
            let dir = self.path.parent().unwrap_or(Path::new("")).to_owned();
            self.joined = Some((at, Joined::read(disk, &dir, header, self.get(at, header.stored_bytes())?)?));
        }
        let Some(key) = header.key else { return Ok(true) };
        let key = find_key(disk.keys(), key, &self.path)?;
        let length = self.get(at, header.stored_bytes())?.len();
        let unit = &mut self.buffer[(at - self.start) as usize..][..length];
        Ok(key.open(&header.encode(), unit).is_some())
    }

    /// Returns whether the file's batches lead up to `end`, and the last of them is intact. Without its key it is not.
    fn has_intact_batch_before(mut self, end: u64, salt: u64, disk: &dyn Disk) -> Result<bool, StorageError> {
        let mut at = FIRST_BATCH_AT;
        while at < end {
            let Some(header) = self.batch_at(at, salt)? else { return Ok(false) };
            if at + header.file_bytes() == end {
                if header.has_parts() {
                    // They may have been deleted after a checkpoint.
                    return Ok(true);
                }
                let has_key = header.key.is_none_or(|key| find_key(disk.keys(), key, &self.path).is_ok());
                return Ok(has_key
                    && self.open_batch(at, &header, disk)?
                    && is_whole(self.get(at + BATCH_HEADER_BYTES as u64, header.length.into())?, &header));
            }
            at += header.file_bytes();
        }
        Ok(at == end)
    }

    /// Returns the first batch header at or after `offset`.
    pub(in crate::wal) fn next_batch(
        &mut self,
        offset: u64,
        salt: u64,
    ) -> Result<Option<(u64, BatchHeader)>, StorageError> {
        let mut at = offset;
        while at < self.bytes {
            if let Some(header) = self.batch_at(at, salt)? {
                return Ok(Some((at, header)));
            }
            at += BATCH_ALIGN;
        }
        Ok(None)
    }
}

/// The place of a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::wal) struct Place {
    /// Index into the sources.
    pub(in crate::wal) source: usize,
    pub(in crate::wal) offset: u64,
}

/// The bytes after a place where the log cannot be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::wal) enum Beyond {
    /// The log continues here without a gap: an earlier recovery truncated the batches between.
    Resumes(Place),
    /// Durable records are missing; the next readable batch and its first position.
    Gap(Place, Lsn),
    /// Nothing that was durable.
    Nothing {
        /// Whether there are batches that were not durable.
        leftovers: bool,
    },
}

/// Searches from `place` on for the continuation of the log after position `at`. With `exact` it must start at exactly
/// that position, otherwise there or before. The log is known to have been durable up to `marked`.
pub(in crate::wal) fn find_continuation(
    sources: &[Source],
    place: Place,
    at: Lsn,
    exact: bool,
    marked: Lsn,
) -> Result<Beyond, StorageError> {
    let mut candidate: Option<(Place, Lsn)> = None;
    let mut end = 0;
    for (index, source) in sources.iter().enumerate().skip(place.source) {
        if index > place.source && source.untouched {
            continue;
        }
        let mut offset = if index == place.source { place.offset } else { FIRST_BATCH_AT };
        let mut window = Window::of(&source.log_file);
        while let Some((found, header)) = window.next_batch(offset, source.log_file.header.salt)? {
            let here = Place { source: index, offset: found };
            if header.first == at || (!exact && header.first < at) {
                return Ok(Beyond::Resumes(here));
            }
            if header.first > at {
                // Lower positions belong to a later run of the broker, which had truncated the batches before.
                if candidate.is_none() || header.first < end {
                    candidate = Some((here, header.first));
                }
                end = header.end();
                if header.durable_before > at
                    && let Some((place, first)) = candidate
                {
                    return Ok(Beyond::Gap(place, first));
                }
            }
            offset = found + header.file_bytes();
        }
    }
    Ok(match candidate {
        Some((place, first)) if marked > at => Beyond::Gap(place, first),
        _ => Beyond::Nothing { leftovers: candidate.is_some() },
    })
}
