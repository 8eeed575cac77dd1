//! Checkpoint files: the state of every queue at a log position, so that replay starts there.
//!
//! `checkpoint-<n>` (n in 16 hexadecimal digits) in the data directory; the newest valid one counts. It is written to
//! `checkpoint.new`, synced and renamed; then the one before becomes the next `checkpoint.new`, with its space. On a
//! full disk only a checkpoint frees space, so it must not need any: both files are larger than their content, and
//! never shrink in between. Little-endian, `v` is a LEB128 varint, versions 8 and 9:
//!
//! ```text
//! header:   magic "PHCK" u32 | version u16 | flags u16 (1 = clean stop) | number u64 | log position u64 |
//!           length of header, queues and trailer u64 | crc32c of everything before u32 | zero u32
//! end:      log position at which an orderly stop ended the log u64, in version 9 only
//! queue:    id v | next_seq v | next_seq-floor v | next_seq-covered v | next_seq-delivered_below v |
//!           blocks v | block... | notes v | note... | ranges v | range... | delays v | delay... |
//!           delivery times v | delay...
//! block:    first seq less the end of the block before (of 0 for the first) v |
//!           span<<4 + has publishers<<3 + is shared<<2 + may expire<<1 + has bitmap v |
//!           span less the block's records v | file number, zigzag difference to the block before v | offset v |
//!           length v | received first, ms since the Unix epoch, zigzag difference to the block before v |
//!           last less first v | [publishers] | [bitmap, see SeqBitmap]
//! publishers: count v | user number v, if it is one; user number v and bytes v of each, if there are several
//! note:     key length v | key | value length v | value
//! range:    first seq less the end of the range before (of 0 for the first) v | last seq less first v |
//!           failed v | acquired v
//! delay:    first seq and last seq as in a range |
//!           due, ms since the Unix epoch, zigzag difference to the delay before v
//! trailer:  queues u64 | crc32c of the number as u64, end, queues, and the count before it u32 | "KCHP" u32
//! file:     header | [end] | queue | queue | ... | trailer | what an earlier checkpoint has left
//! ```
//!
//! Version 9 is written by an orderly stop after which records follow the checkpoint's position: those that replication
//! groups need. In version 8 an orderly stop ended the log at that position.
//!
//! Up to version 2 the header had no length and no checksum, the trailer's checksum was of everything before, and the
//! file ended with it; blocks had no times and no `may expire` bit: `span<<1 + has bitmap`, and after the length the
//! bitmap. They are read as received at any time, and no message of theirs expires. Version 1 had no notes either. Up
//! to version 3 there were no ranges, which hold the delivery attempts of requeued messages. Up to version 4 no block
//! was shared, and there was no bit for it: `span<<2 + may expire<<1 + has bitmap`. Up to version 5 publishers were not
//! recorded, and there was no bit for that either. Up to version 6 there were no delays, and up to version 7 no
//! delivery times.
//!
//! An idle queue takes about ten bytes.
//!
//! With encryption, version 10 wraps a checkpoint of version 8 or 9: see `sealed.rs`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use posthouse_model::ids::Lsn;
use posthouse_model::support::sort::ColdSort;
use posthouse_queue::durable;

use crate::corrupt::{bad_crc, corrupt, io, read_exact};
use crate::disk::{Access, Disk, DiskFile, PACE_BYTES};
use crate::error::StorageError;
use crate::fields::{u16_at, u32_at, u64_at};
use crate::keys::{Key, Keyring};
use crate::segment::Location;
use queue_state::{VERSION_OF_TIMES, decode_queue, encode_queue};

mod queue_state;
mod sealed;
pub(crate) mod spare;

const VERSION: u16 = 8;
/// The version with an end.
const VERSION_OF_END: u16 = 9;
/// The first version whose header contains the length.
const VERSION_OF_LENGTH: u16 = 3;
const MAGIC: [u8; 4] = *b"PHCK";
const END_MAGIC: [u8; 4] = *b"KCHP";
const HEADER: usize = 40;
/// Size of the header before [`VERSION_OF_LENGTH`].
const SHORT_HEADER: usize = 24;
const TRAILER: usize = 16;
const FLAG_CLEAN: u16 = 1;
const TEMPORARY: &str = "checkpoint.new";
/// Space reserved for the next checkpoint, at least.
const RESERVED_MIN: u64 = 1 << 20;
/// Bytes encoded before they are written out.
const FLUSH_BYTES: usize = 1 << 20;

/// One block of a queue in a durable segment.
pub type BlockRef = durable::BlockRef<Location>;

/// The state of one queue in a checkpoint.
pub type QueueState = durable::QueueState<Location>;

/// A whole checkpoint.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Checkpoint {
    /// Its number.
    pub number: u64,
    /// Replay the log from here.
    pub lsn: Lsn,
    /// Where an orderly stop ended the log; `None` if the broker kept running.
    pub stopped_at: Option<Lsn>,
    /// Every queue's state.
    pub queues: Vec<QueueState>,
}

/// The result of [`load`].
#[derive(Debug, Default)]
pub struct Loaded {
    /// The newest valid checkpoint; `None` in a new directory.
    pub checkpoint: Option<Checkpoint>,
    /// Its size in bytes.
    pub bytes: u64,
    /// Newer ones that are damaged.
    pub damages: Vec<StorageError>,
    /// The number of the next checkpoint.
    pub next_number: u64,
}

/// Appends a queue's state in checkpoint format, preceded by the checkpoint's version as u16. For another node, which
/// ignores the locations of blocks.
pub fn encode_state(state: &QueueState, out: &mut Vec<u8>) {
    out.extend_from_slice(&VERSION.to_le_bytes());
    encode_queue(state, out);
}

/// Reads such a state; `None` when it is truncated, invalid, or of a newer version.
pub fn decode_state(bytes: &[u8]) -> Option<QueueState> {
    let (version, mut rest) = bytes.split_first_chunk()?;
    let version = u16::from_le_bytes(*version);
    let state = decode_queue(&mut rest, version).filter(|_| rest.is_empty());
    state.filter(|_| (VERSION_OF_LENGTH..=VERSION).contains(&version))
}

/// Loads the newest valid checkpoint of `dir`. Changes nothing.
///
/// # Errors
/// When files cannot be read, when the newest is of a newer format, or when there are checkpoints and none is valid:
/// without one, settled messages would return, and those that are no longer in the log would be lost.
pub fn load(disk: &dyn Disk, dir: &Path) -> Result<Loaded, StorageError> {
    let mut numbers = list(disk, dir)?;
    numbers.cold_sort_by(|a, b| b.cmp(a));
    let mut loaded = Loaded { next_number: numbers.first().map_or(0, |n| n + 1), ..Loaded::default() };
    for number in numbers {
        let path = dir.join(file_name(number));
        match read(disk, &path, number) {
            Ok((checkpoint, bytes)) => {
                (loaded.checkpoint, loaded.bytes) = (Some(checkpoint), bytes);
                return Ok(loaded);
            }
            Err(damage @ StorageError::Corrupt { .. }) => loaded.damages.push(damage),
            Err(error) => return Err(error),
        }
    }
    match loaded.damages.pop() {
        None => Ok(loaded),
        Some(damage) => Err(damage),
    }
}

/// Writes a checkpoint step by step in bounded memory.
pub struct CheckpointWriter<'a> {
    disk: &'a dyn Disk,
    dir: PathBuf,
    file: Arc<dyn DiskFile>,
    number: u64,
    /// The header, but for its length and checksum.
    header: Vec<u8>,
    buffer: Vec<u8>,
    written: u64,
    key: Option<Arc<Key>>,
    /// Bytes of the file so far, which are more than those written if it is sealed.
    stored: u64,
    crc: u32,
    queues: u64,
}

impl<'a> CheckpointWriter<'a> {
    /// Begins the temporary file of checkpoint `number`, in the file that [`reserve`] made, if there is one.
    ///
    /// # Errors
    /// When it can neither be opened nor created.
    pub fn begin(
        disk: &'a dyn Disk,
        dir: &Path,
        number: u64,
        lsn: Lsn,
        stopped_at: Option<Lsn>,
    ) -> Result<Self, StorageError> {
        let path = dir.join(TEMPORARY);
        let file = open_or_create(disk, &path)?;
        let end = stopped_at.filter(|&end| end != lsn);
        let version = if end.is_some() { VERSION_OF_END } else { VERSION };
        let mut header = Vec::with_capacity(HEADER);
        header.extend_from_slice(&MAGIC);
        header.extend_from_slice(&version.to_le_bytes());
        header.extend_from_slice(&(if stopped_at.is_some() { FLAG_CLEAN } else { 0 }).to_le_bytes());
        header.extend_from_slice(&number.to_le_bytes());
        header.extend_from_slice(&lsn.to_le_bytes());
        let mut buffer = Vec::with_capacity(FLUSH_BYTES + FLUSH_BYTES / 4);
        if let Some(end) = end {
            buffer.extend_from_slice(&end.to_le_bytes());
        }
        let (written, crc) = (HEADER as u64, crc32c::crc32c(&number.to_le_bytes()));
        let (dir, key) = (dir.to_owned(), disk.keys().map(Keyring::newest));
        let stored = if key.is_some() { sealed::FIRST_PIECE_AT } else { written };
        Ok(Self { disk, dir, file, number, header, buffer, written, key, stored, crc, queues: 0 })
    }

    /// Adds a queue.
    ///
    /// # Errors
    /// When a write fails.
    pub fn add(&mut self, state: &QueueState) -> Result<(), StorageError> {
        encode_queue(state, &mut self.buffer);
        self.queues += 1;
        if self.buffer.len() >= FLUSH_BYTES { self.flush() } else { Ok(()) }
    }

    /// Makes this the valid checkpoint, durably, and returns its length. `before_sync` runs after the last queue was
    /// added and before anything becomes durable, to sync the blocks that the states refer to.
    ///
    /// # Errors
    /// When anything fails. Then the previous checkpoint is still valid; after a failed directory sync, either may be.
    pub fn finish(
        mut self,
        before_sync: impl FnOnce() -> Result<(), StorageError>,
    ) -> Result<u64, StorageError> {
        self.buffer.extend_from_slice(&self.queues.to_le_bytes());
        let crc = crc32c::crc32c_append(self.crc, &self.buffer);
        self.buffer.extend_from_slice(&crc.to_le_bytes());
        self.buffer.extend_from_slice(&END_MAGIC);
        self.flush()?;
        let path = self.dir.join(TEMPORARY);
        self.header.extend_from_slice(&self.written.to_le_bytes());
        let crc = crc32c::crc32c(&self.header);
        self.header.extend_from_slice(&crc.to_le_bytes());
        self.header.resize(HEADER, 0);
        if let Some(key) = &self.key {
            self.header = sealed::headers(&self.header, key.id(), self.stored);
        }
        self.file.write_all_at(&self.header, 0).map_err(io("write", &path))?;
        before_sync()?;
        self.file.sync_data().map_err(io("sync", &path))?;
        let target = self.dir.join(file_name(self.number));
        self.disk.rename(&path, &target).map_err(io("rename", &path))?;
        self.disk.sync_dir(&self.dir).map_err(io("sync", &self.dir))?;
        Ok(self.stored)
    }

    fn flush(&mut self) -> Result<(), StorageError> {
        let path = self.dir.join(TEMPORARY);
        let offset = self.stored;
        self.crc = crc32c::crc32c_append(self.crc, &self.buffer);
        self.written += self.buffer.len() as u64;
        if let Some(key) = &self.key {
            sealed::make_piece(&mut self.buffer, key, self.number, offset);
        }
        write_in_steps(&*self.file, &path, &self.buffer, offset)?;
        self.stored += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }
}

/// Writes the next bytes of a checkpoint, and syncs the file whenever it has grown by one step. Otherwise the log's
/// syncs would wait behind all of a large checkpoint.
fn write_in_steps(
    file: &dyn DiskFile,
    path: &Path,
    mut bytes: &[u8],
    mut at: u64,
) -> Result<(), StorageError> {
    while !bytes.is_empty() {
        let step;
        (step, bytes) = bytes.split_at(bytes.len().min((PACE_BYTES - at % PACE_BYTES) as usize));
        file.write_all_at(step, at).map_err(|error| StorageError::io_at("write", path, at, error))?;
        at += step.len() as u64;
        if at.is_multiple_of(PACE_BYTES) {
            file.sync_data().map_err(io("sync", path))?;
        }
    }
    Ok(())
}

/// Reserves space for the next checkpoint, given the length of the last one. On a full disk, the space reserved before
/// must do.
///
/// # Errors
/// When the file cannot be made for another reason than a full disk.
pub fn reserve(disk: &dyn Disk, dir: &Path, last_bytes: u64) -> Result<(), StorageError> {
    let path = dir.join(TEMPORARY);
    let wanted = last_bytes.saturating_mul(2).max(RESERVED_MIN);
    let reserved = open_or_create(disk, &path).and_then(|file| {
        let bytes = file.size().map_err(io("measure", &path))?;
        if bytes > wanted.saturating_mul(4) {
            return file.set_len(wanted).map_err(io("cut", &path));
        }
        file.allocate(wanted).map_err(io("allocate", &path))
    });
    match reserved {
        Err(error) if error.is_transient() => Ok(()),
        reserved => reserved,
    }
}

/// Overwrites what an earlier checkpoint has left in the reserved space, durably.
pub(crate) fn wipe_reserved(disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
    let (path, zeroes) = (dir.join(TEMPORARY), vec![0; FLUSH_BYTES]);
    let file = open_or_create(disk, &path)?;
    let size = file.size().map_err(io("measure", &path))?;
    for at in (0..size).step_by(FLUSH_BYTES) {
        file.write_all_at(&zeroes[..FLUSH_BYTES.min((size - at) as usize)], at)
            .map_err(io("write", &path))?;
    }
    file.sync_data().map_err(io("sync", &path))
}

fn open_or_create(disk: &dyn Disk, path: &Path) -> Result<Arc<dyn DiskFile>, StorageError> {
    match disk.open(path, Access::ReadWrite) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            disk.create(path).map_err(io("create", path))
        }
        opened => opened.map_err(io("open", path)),
    }
}

/// Removes checkpoints with a number below `number`, durably. The newest of them becomes the file that the next
/// checkpoint is written to.
///
/// # Errors
/// When that fails.
pub fn recycle_older(disk: &dyn Disk, dir: &Path, number: u64) -> Result<(), StorageError> {
    let mut older: Vec<_> = list(disk, dir)?.into_iter().filter(|n| *n < number).collect();
    older.sort_unstable();
    let Some(newest) = older.pop() else { return Ok(()) };
    let path = dir.join(file_name(newest));
    disk.rename(&path, &dir.join(TEMPORARY)).map_err(io("rename", &path))?;
    for old in older {
        let path = dir.join(file_name(old));
        disk.remove(&path).map_err(io("delete", &path))?;
    }
    disk.sync_dir(dir).map_err(io("sync", dir))
}

/// The numbers of all checkpoints in `dir`, valid or not.
///
/// # Errors
/// When the directory cannot be listed.
pub(crate) fn list(disk: &dyn Disk, dir: &Path) -> Result<Vec<u64>, StorageError> {
    let names = disk.list(dir).map_err(io("list", dir))?;
    Ok(names.iter().filter_map(|name| number_in(name)).collect())
}

/// Whether a file of this name is a checkpoint, finished or not.
pub(crate) fn is_file_name(name: &str) -> bool {
    name == TEMPORARY || name == spare::FILE || number_in(name).is_some()
}

fn number_in(name: &str) -> Option<u64> {
    let digits = name.strip_prefix("checkpoint-").filter(|digits| digits.len() == 16)?;
    u64::from_str_radix(digits, 16).ok()
}

fn file_name(number: u64) -> String {
    format!("checkpoint-{number:016x}")
}

/// Returns the checkpoint in a file, and its length.
fn read(disk: &dyn Disk, path: &Path, number: u64) -> Result<(Checkpoint, u64), StorageError> {
    let file = disk.open(path, Access::Read).map_err(io("open", path))?;
    let size = file.size().map_err(io("read", path))?;
    let bytes = match usize::try_from(size) {
        Ok(size) if size >= SHORT_HEADER + TRAILER => read_exact(&*file, path, 0, size)?,
        _ => {
            let expected = format!("at least {} bytes", SHORT_HEADER + TRAILER);
            return Err(corrupt(path, 0, "checkpoint length", expected, size));
        }
    };
    if sealed::is_sealed(&bytes) {
        let (bytes, length) = sealed::open(bytes, path, number, disk.keys())?;
        return Ok((parse(&bytes, path, number)?.0, length));
    }
    let (checkpoint, length) = parse(&bytes, path, number)?;
    Ok((checkpoint, length as u64))
}

fn parse(bytes: &[u8], path: &Path, number: u64) -> Result<(Checkpoint, usize), StorageError> {
    if bytes[..4] != MAGIC {
        return Err(corrupt(path, 0, "checkpoint magic", "PHCK", bytes[..4].escape_ascii()));
    }
    let version = u16_at(bytes, 4);
    if version > VERSION_OF_END {
        let (path, expected, got) = (path.to_owned(), sealed::VERSION.into(), version.into());
        return Err(StorageError::UnsupportedVersion { path, expected, got });
    }
    let (header, length, seed) = if version < VERSION_OF_LENGTH {
        (SHORT_HEADER, bytes.len(), crc32c::crc32c(&bytes[..SHORT_HEADER]))
    } else {
        (HEADER, length_in_header(bytes, path)?, crc32c::crc32c(&number.to_le_bytes()))
    };
    let got = u64_at(bytes, 8);
    if got != number {
        return Err(corrupt(path, 8, "checkpoint number", number, got));
    }
    let (content, trailer) = bytes[..length].split_at(length - TRAILER);
    if trailer[12..] != END_MAGIC {
        let got = trailer[12..].escape_ascii();
        return Err(corrupt(path, (length - 4) as u64, "checkpoint end", "KCHP", got));
    }
    let crc = crc32c::crc32c_append(seed, &bytes[header..length - 8]);
    let expected = u32_at(trailer, 8);
    if crc != expected {
        return Err(bad_crc(path, 0, "checkpoint checksum", expected, crc));
    }
    let (mut content, count) = (&content[header..], u64_at(trailer, 0));
    let lsn = u64_at(bytes, 16);
    let mut end = lsn;
    if version == VERSION_OF_END {
        let Some((field, queues)) = content.split_first_chunk() else {
            return Err(corrupt(path, header as u64, "checkpoint", "the log's end", "no more bytes"));
        };
        (end, content) = (u64::from_le_bytes(*field), queues);
    }
    let queues = decode_queues(content, version, count);
    if version == VERSION_OF_TIMES
        && let Ok(without_times) = decode_queues(content, VERSION_OF_TIMES - 1, count)
        && queues.as_ref() != Ok(&without_times)
    {
        return Err(StorageError::Unreleased {
            path: path.to_owned(),
            version: version.into(),
            problem: "its blocks have no times",
        });
    }
    let queues = queues.map_err(|(left, expected, got)| {
        corrupt(path, (length - TRAILER - left) as u64, "checkpoint", expected, got)
    })?;
    let is_clean = u16_at(bytes, 6) & FLAG_CLEAN != 0;
    Ok((Checkpoint { number, lsn, stopped_at: is_clean.then_some(end), queues }, length))
}

/// Reads and checks the length in a header: at least that of header and trailer, at most the file's.
fn length_in_header(bytes: &[u8], path: &Path) -> Result<usize, StorageError> {
    if bytes.len() < HEADER + TRAILER {
        let expected = format!("at least {} bytes", HEADER + TRAILER);
        return Err(corrupt(path, 0, "checkpoint length", expected, bytes.len()));
    }
    let (crc, expected) = (crc32c::crc32c(&bytes[..32]), u32_at(bytes, 32));
    if crc != expected || bytes[36..HEADER] != [0; 4] {
        return Err(bad_crc(path, 0, "checkpoint header checksum", expected, crc));
    }
    let length = u64_at(bytes, 24);
    let fits = |length: &usize| (HEADER + TRAILER..=bytes.len()).contains(length);
    usize::try_from(length).ok().filter(fits).ok_or_else(|| {
        corrupt(path, 24, "checkpoint length", format_args!("at most {} bytes", bytes.len()), length)
    })
}

/// Returns the queues; or, for damage, the number of bytes after it, what was expected there, and what was found.
fn decode_queues(
    mut rest: &[u8],
    version: u16,
    count: u64,
) -> Result<Vec<QueueState>, (usize, &'static str, String)> {
    let mut queues = Vec::new();
    for _ in 0..count {
        let left = rest.len();
        let state = decode_queue(&mut rest, version);
        queues.push(state.ok_or_else(|| (left, "a queue's state", "other bytes".to_owned()))?);
    }
    match rest.len() {
        0 => Ok(queues),
        more => Err((more, "its end", format!("{more} more bytes"))),
    }
}

/// Reads the input as a file, and as the version, the number of queues and the content of one with right checksums.
#[cfg(feature = "fuzzing")]
pub fn fuzz(input: &[u8]) {
    let path = Path::new("checkpoint");
    if input.len() >= SHORT_HEADER + TRAILER {
        drop(parse(input, path, u64_at(input, 8)));
        drop(sealed::open(input.to_vec(), path, 0, None));
    }
    let &[version, count, ref content @ ..] = input else { return };
    let mut file = [&MAGIC[..], &[version, 0, 1, 0], &[0; 16]].concat();
    let mut seed = crc32c::crc32c(&file);
    if u16::from(version) >= VERSION_OF_LENGTH {
        file.extend(((HEADER + content.len() + TRAILER) as u64).to_le_bytes());
        file.extend(u64::from(crc32c::crc32c(&file)).to_le_bytes());
        seed = crc32c::crc32c(&[0; 8]);
    }
    let checked = [content, &u64::from(count).to_le_bytes()].concat();
    let crc = crc32c::crc32c_append(seed, &checked).to_le_bytes();
    drop(parse(&[&file[..], &checked, &crc, &END_MAGIC].concat(), path, 0));
}

#[cfg(test)]
mod tests;
