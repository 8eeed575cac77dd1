//! The directory of a log. Each file is named `audit-NUMBER.jsonl` after its first record, with 20 digits, and only
//! the last one is appended to.

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use posthouse_model::support::sort::ColdSort;
use tracing::{error, warn};

use crate::keys::{PublicKey, SigningKey};
use crate::record::{self, Head, LINE_BYTES_MAX, Record};

/// The size from which a new file is begun. A search reads a file at once.
pub(crate) const FILE_BYTES: u64 = 8 << 20;

/// More bytes than any file has, with its last batch.
pub(crate) const FILE_BYTES_MAX: u64 = 4 * FILE_BYTES;

/// A file of the log.
#[derive(Clone, Debug)]
pub(crate) struct LogFile {
    /// The number in its name.
    pub(crate) first: u64,
    pub(crate) path: PathBuf,
}

/// Lists the files of a log, the oldest first. Other files are ignored.
pub(crate) fn list(dir: &Path) -> io::Result<Vec<LogFile>> {
    let number = |path: &Path| {
        path.file_name()?.to_str()?.strip_prefix("audit-")?.strip_suffix(".jsonl")?.parse().ok()
    };
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        files.extend(number(&path).map(|first| LogFile { first, path }));
    }
    files.cold_sort_by_key(|file| file.first);
    Ok(files)
}

impl LogFile {
    /// Reads at most so many bytes from its end.
    pub(crate) fn tail(&self, bytes: u64) -> io::Result<Vec<u8>> {
        let (mut file, mut tail) = (File::open(&self.path)?, Vec::new());
        file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(bytes)))?;
        file.take(bytes).read_to_end(&mut tail)?;
        Ok(tail)
    }

    /// Returns the time of its first record, if that can be read.
    pub(crate) fn first_time(&self) -> Option<String> {
        let mut start = Vec::new();
        File::open(&self.path).ok()?.take(LINE_BYTES_MAX).read_to_end(&mut start).ok()?;
        Some(record::parse(start.split(|byte| *byte == b'\n').next()?)?.record.time)
    }

    /// Reads all records, because a clock that was set back makes the last one seem older than others.
    fn has_record_since(&self, time: &str) -> io::Result<bool> {
        let all = self.tail(FILE_BYTES_MAX)?;
        Ok(all.rsplit(|byte| *byte == b'\n').filter_map(record::parse).any(|it| *it.record.time >= *time))
    }

    /// Returns the last record among so many bytes, and its line.
    fn last_record(&self, bytes: u64) -> io::Result<Option<(Record, Vec<u8>)>> {
        let tail = self.tail(bytes)?;
        Ok(tail
            .rsplit(|byte| *byte == b'\n')
            .find_map(|line| Some((record::parse(line)?.record, line.to_vec()))))
    }
}

/// The file that is appended to.
#[derive(Debug)]
struct Current {
    file: File,
    path: PathBuf,
    /// Bytes of its whole records.
    bytes: u64,
    /// Whether a failed write may have left more.
    is_torn: bool,
    /// The time of its first record.
    begun: String,
}

impl Current {
    /// Whether its name still leads to it, and nobody else has written it. Writes to a deleted file would succeed.
    fn is_in_place(&self) -> io::Result<bool> {
        let own = self.file.metadata()?;
        Ok(fs::metadata(&self.path).is_ok_and(|named| (named.ino(), named.len()) == (own.ino(), self.bytes)))
    }
}

/// What a start has found.
#[derive(Debug, Default)]
pub(crate) struct Found {
    pub(crate) last: Option<Record>,
    /// Bytes of an unfinished record, which were removed.
    pub(crate) torn_bytes: u64,
}

/// Appends records to a directory that no other process writes.
#[derive(Debug)]
pub(crate) struct Appender {
    dir: PathBuf,
    _lock: File,
    key: SigningKey,
    current: Option<Current>,
    /// The last record on disk.
    pub(crate) head: Head,
}

impl Appender {
    /// Continues the chain of a directory, which is made if it is missing.
    pub(crate) fn open(dir: &Path, key: SigningKey) -> io::Result<(Self, Found)> {
        DirBuilder::new().recursive(true).mode(0o750).create(dir)?;
        File::open(dir.join(".."))?.sync_all()?;
        let lock = File::open(dir)?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => {
                io::Error::other("another broker writes there; give each node its own directory")
            }
            TryLockError::Error(error) => error,
        })?;
        let (files, mut found, mut head) = (list(dir)?, Found::default(), Head::default());
        let current = files.last().map(|last| reopen(last, &mut found)).transpose()?;
        for file in files.iter().rev() {
            let Some((last, line)) = file.last_record(FILE_BYTES_MAX)? else { continue };
            if !record::is_signed(&line, &[key.public()]) {
                warn!(
                    record = last.number,
                    "the last audit record was signed with another key, or was altered"
                );
            }
            head = Head { number: last.number, hash: record::hash(&line) };
            found.last = Some(last);
            break;
        }
        // The numbers of records that are gone are not used again, so that the gap shows.
        head.number = head.number.max(files.last().map_or(0, |last| last.first.saturating_sub(1)));
        if head.number > u64::MAX / 2 {
            return Err(io::Error::other(format!("expected a record's number, got {}", head.number)));
        }
        Ok((Self { dir: dir.to_owned(), _lock: lock, key, current, head }, found))
    }

    /// Signs, writes and syncs the records that follow the head. A file that was begun before the time `stale` is
    /// not continued. After an error, the same records must be given again.
    pub(crate) fn append(&mut self, records: &[Record], stale: &str) -> io::Result<()> {
        let Some(first) = records.first() else { return Ok(()) };
        let (mut head, mut lines) = (self.head.clone(), Vec::new());
        for record in records {
            let line = record.seal(&head.hash, &self.key)?;
            head = Head { number: record.number, hash: record::hash(&line) };
            lines.extend(line);
            lines.push(b'\n');
        }
        self.prepare(first, stale)?;
        let current = self.current.as_mut().ok_or(io::ErrorKind::NotFound)?;
        current.is_torn = true;
        current.file.write_all(&lines)?;
        current.file.sync_data()?;
        if current.bytes == 0 {
            File::open(&self.dir)?.sync_all()?;
            current.begun.clone_from(&first.time);
        }
        (current.bytes, current.is_torn) = (current.bytes + lines.len() as u64, false);
        self.head = head;
        Ok(())
    }

    /// Provides the file for the next record.
    fn prepare(&mut self, next: &Record, stale: &str) -> io::Result<()> {
        let mut displaced = None;
        if let Some(current) = &mut self.current {
            if current.is_torn {
                current.file.set_len(current.bytes)?;
                current.is_torn = false;
            }
            if !current.is_in_place()? {
                displaced = Some(current.path.clone());
            } else if current.bytes == 0 || current.bytes < FILE_BYTES && *current.begun >= *stale {
                return Ok(());
            }
        }
        let path = self.dir.join(format!("audit-{:020}.jsonl", next.number));
        let file = OpenOptions::new().append(true).create_new(true).mode(0o640).open(&path)?;
        if let Some(displaced) = displaced {
            error!(file = %displaced.display(), "an audit file was removed or changed; continuing in a new one");
        }
        self.current = Some(Current { file, path, bytes: 0, is_torn: false, begun: String::new() });
        Ok(())
    }

    /// Returns the number of the first record to keep, if files have only records before the time `expiry`. If all
    /// have, the next record begins a new file.
    ///
    /// Only a record that the present key or one of the `earlier` has signed is believed. Otherwise anyone who can
    /// write the directory could have the broker announce that recent records have expired.
    pub(crate) fn find_expired(&mut self, expiry: &str, earlier: &[PublicKey]) -> io::Result<Option<u64>> {
        let (files, keys, mut first_kept) =
            (list(&self.dir)?, [earlier, &[self.key.public()]].concat(), None);
        for file in &files {
            match file.last_record(LINE_BYTES_MAX)? {
                Some((last, _)) if *last.time >= *expiry || file.has_record_since(expiry)? => break,
                Some((last, line)) if record::is_signed(&line, &keys) => {
                    first_kept = first_kept.max(Some(last.number + 1));
                }
                // A damaged file goes with the one after it.
                _ => {}
            }
        }
        if files.last().is_some_and(|last| Some(last.first) < first_kept) {
            self.current = None;
        }
        Ok(first_kept)
    }

    /// Removes the files before a record, the oldest first, so that a kill leaves no gap.
    pub(crate) fn remove_before(&self, first_kept: u64) -> io::Result<()> {
        let files = list(&self.dir)?;
        files
            .iter()
            .take_while(|file| file.first < first_kept)
            .try_for_each(|file| fs::remove_file(&file.path))
    }
}

/// Opens the last file, and removes the part of a record that a kill has left. Whole lines are never removed: if they
/// are damaged, they are evidence.
fn reopen(last: &LogFile, found: &mut Found) -> io::Result<Current> {
    let mut file = OpenOptions::new().append(true).open(&last.path)?;
    let tail = last.tail(FILE_BYTES_MAX)?;
    let unfinished = tail.rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
    if record::parse(unfinished).is_some() {
        file.write_all(b"\n")?;
    } else if !unfinished.is_empty() {
        found.torn_bytes = unfinished.len() as u64;
        file.set_len(file.metadata()?.len() - found.torn_bytes)?;
    }
    // After a kill its records may be in memory only, and the next file must not outlast them.
    file.sync_data()?;
    let (bytes, begun) = (file.metadata()?.len(), last.first_time().unwrap_or_default());
    Ok(Current { file, path: last.path.clone(), bytes, is_torn: false, begun })
}
