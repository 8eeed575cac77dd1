//! The file `DURABLE` beside the log's directory, which says how far the log was on disk. A log that has lost its end
//! would otherwise look like one whose last write a crash has interrupted. Little-endian:
//!
//! ```text
//! | magic "PHDU" | crc32c of the other bytes u32 | durable position u64 |
//! | durable position at the last checkpoint u64, or all ones |
//! | number of the file in use u64, or 0 | its length u64 |
//! ```
//!
//! The position is written after each sync of the log, and before anybody learns of that sync. No confirm waits for a
//! sync of the mark, unless that is to be [exact](Wal::set_exact_mark). A power cut may therefore leave an earlier
//! mark, but never one that claims too much. A mark that cannot be read claims nothing.
//!
//! Those writes go to a second mark at offset 512, of which only the position counts. So a power cut that tears one
//! leaves the first mark, which is synced whenever it changes. They cover the whole page, which then need not be read.
//!
//! A mark that names a file is followed by [copies of the last writes](super::last_write), which take the place of an
//! exact mark for small writes. Copies from another file than the named one are ignored.

use std::io::{self, ErrorKind, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use posthouse_model::ids::Lsn;
use posthouse_model::sync::Mutex;

use super::Wal;
use super::files::log_file::{LogFile, LogFileFactory};
use super::files::open_file::PAGE_BYTES;
use super::last_write::{LastWrite, SLOT_BYTES, SLOTS_AT};
use crate::corrupt::io;
use crate::disk::{Access, Disk, DiskFile};
use crate::error::StorageError;
use crate::fields::{crc_around, put, seal, u32_at, u64_at};

const FILE: &str = "DURABLE";
const MAGIC: [u8; 4] = *b"PHDU";
const BYTES: usize = 40;
const CRC_AT: usize = 4;
const UNSYNCED_AT: usize = 512;
const FILE_BYTES_MAX: usize = SLOTS_AT[1] + SLOT_BYTES;

/// What a log records about its end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Marking {
    /// Nothing: it has no data directory around it.
    Off,
    /// Its durable position.
    Position,
    /// Also the file in use, so that its loss or truncation shows even after a power cut. It takes two syncs a file.
    PositionAndFile,
}

/// The content of the file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Mark {
    /// Everything below was on disk.
    pub(crate) durable: Lsn,
    /// No checkpoint reflects records from here on; `None` before the first checkpoint.
    pub(crate) checkpointed: Option<Lsn>,
    /// The number and the length of the file that was being written.
    pub(crate) file: Option<(u64, u64)>,
}

impl Mark {
    /// Reads the mark of the log in `dir`, if it has an intact one, and the intact copies of the last writes, the
    /// older one first.
    pub(super) fn read_all(
        disk: &dyn Disk,
        dir: &Path,
    ) -> Result<(Option<Self>, Vec<LastWrite>), StorageError> {
        let (path, mut bytes) = (dir.with_file_name(FILE), Vec::new());
        let read = |file: Arc<dyn DiskFile>| {
            bytes.resize(file.size()?.clamp(PAGE_BYTES as u64, FILE_BYTES_MAX as u64) as usize, 0);
            file.read_at(&mut bytes, 0)
        };
        match disk.open(&path, Access::Read).and_then(read) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok((None, Vec::new())),
            read => read.map_err(io("read", &path))?,
        };
        let first = Self::decode(&bytes);
        let is_current = |last_write: &LastWrite| {
            first.is_none_or(|mark| mark.file.is_some_and(|(number, _)| number == last_write.file.number))
        };
        let slots = SLOTS_AT.iter().filter_map(|&at| LastWrite::decode(bytes.get(at..at + SLOT_BYTES)?));
        let mut last_writes: Vec<LastWrite> = slots.filter(is_current).collect();
        if last_writes.first().map(|copy| copy.end) > last_writes.last().map(|copy| copy.end) {
            last_writes.reverse();
        }
        let second = Self::decode(&bytes[UNSYNCED_AT..]).map(|mark| mark.durable);
        let latest = last_writes.iter().map(|last_write| last_write.end).chain(second).max();
        let mark = match first {
            Some(mark) => Some(Self { durable: mark.durable.max(latest.unwrap_or(0)), ..mark }),
            None => latest.map(|durable| Self { durable, checkpointed: latest, file: None }),
        };
        Ok((mark, last_writes))
    }

    fn encode(&self) -> [u8; BYTES] {
        let (mut bytes, (number, length)) = ([0; BYTES], self.file.unwrap_or_default());
        put(&mut bytes, 0, MAGIC);
        put(&mut bytes, 8, self.durable.to_le_bytes());
        put(&mut bytes, 16, self.checkpointed.unwrap_or(Lsn::MAX).to_le_bytes());
        put(&mut bytes, 24, number.to_le_bytes());
        put(&mut bytes, 32, length.to_le_bytes());
        seal(&mut bytes, CRC_AT);
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let bytes = bytes.first_chunk::<BYTES>()?;
        (bytes.starts_with(&MAGIC) && u32_at(bytes, CRC_AT) == crc_around(bytes, CRC_AT)).then(|| Self {
            durable: u64_at(bytes, 8),
            checkpointed: Some(u64_at(bytes, 16)).filter(|lsn| *lsn != Lsn::MAX),
            file: Some((u64_at(bytes, 24), u64_at(bytes, 32))).filter(|(number, _)| *number != 0),
        })
    }
}

/// Writes the mark. The log does without one while there is no space or file descriptor for it.
pub(super) struct Marker {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    marking: Marking,
    /// Not held during a sync.
    state: Mutex<State>,
}

struct State {
    mark: Mark,
    /// The first mark, as it is in the file.
    stored: [u8; BYTES],
    file: Option<Arc<dyn DiskFile>>,
    /// The slot for the next copy, if the file has space for copies.
    next_slot: Option<usize>,
    is_unsynced: bool,
    is_exact: bool,
}

impl State {
    /// Writes the second mark.
    fn write_page(&self, file: &dyn DiskFile) -> io::Result<()> {
        let mut page = [0; PAGE_BYTES];
        put(&mut page, 0, self.stored);
        put(&mut page, UNSYNCED_AT, self.mark.encode());
        file.write_at(&mut [IoSlice::new(&page)], 0)
    }
}

impl Marker {
    /// Continues the mark of a log that was read up to `end`. Any of its files may be reused once this returns.
    pub(super) fn open(
        LogFileFactory { disk, dir, .. }: &LogFileFactory,
        marking: Marking,
        found: Mark,
        end: Lsn,
    ) -> Result<Self, StorageError> {
        let state = Mutex::new(State {
            mark: found,
            stored: [0; BYTES],
            file: None,
            next_slot: None,
            is_unsynced: false,
            is_exact: false,
        });
        let marker = Self { disk: Arc::clone(disk), path: dir.with_file_name(FILE), marking, state };
        marker.store(|mark| (mark.durable, mark.file) = (end, None))?;
        marker.renew_slots(true)?;
        Ok(marker)
    }

    /// Records that the log is on disk up to a position.
    pub(super) fn advance(&self, durable: Lsn) -> Result<(), StorageError> {
        let mut state = self.state.lock();
        (state.mark.durable, state.is_unsynced) = (durable, true);
        let Some(file) = &state.file else { return Ok(()) };
        match state.write_page(&**file).map_err(io("write", &self.path)) {
            Err(error) if error.is_transient() => Ok(()),
            Ok(()) if state.is_exact => {
                let file = Arc::clone(file);
                state.is_unsynced = false;
                drop(state);
                file.sync_data().map_err(io("sync", &self.path))
            }
            written => written,
        }
    }

    /// Copies a part of a log file, whose records end at `end`, if the mark is exact and a slot has space. Returns
    /// whether it has. Then [`Self::sync_copy`] and [`Self::advance_copied`] take the place of [`Self::advance`].
    pub(super) fn copy(&self, of: &LogFile, part: Range<u64>, end: Lsn) -> Result<bool, StorageError> {
        let mut state = self.state.lock();
        let (Some(file), Some(slot), true) = (&state.file, state.next_slot, state.is_exact) else {
            return Ok(false);
        };
        let Some(last_write) = LastWrite::of(of, part, end)? else { return Ok(false) };
        match file.write_all_at(&last_write.encode(), SLOTS_AT[slot] as u64).map_err(io("write", &self.path))
        {
            Err(error) if error.is_transient() => return Ok(false),
            written => written?,
        }
        state.next_slot = Some(1 - slot);
        Ok(true)
    }

    /// Makes the last copy durable.
    pub(super) fn sync_copy(&self) -> Result<(), StorageError> {
        let file = self.state.lock().file.clone();
        file.map_or(Ok(()), |file| file.sync_data().map_err(io("sync", &self.path)))
    }

    /// Notes that the log and its copy are on disk up to a position.
    pub(super) fn advance_copied(&self, durable: Lsn) {
        let mut state = self.state.lock();
        (state.mark.durable, state.is_unsynced) = (durable, state.file.is_none());
    }

    /// Makes the slots if they are missing. With `erases`, also removes their copies, which may be under an older key
    /// or under none. No log file may be in use.
    pub(super) fn renew_slots(&self, erases: bool) -> Result<(), StorageError> {
        let mut state = self.state.lock();
        let Some(file) = state.file.clone().filter(|_| erases || state.next_slot.is_none()) else {
            return Ok(());
        };
        let has_slots = self.marking == Marking::PositionAndFile;
        let size = file.size().map_err(io("measure", &self.path))?;
        if !has_slots && size <= PAGE_BYTES as u64 {
            return Ok(());
        }
        // The second mark takes over the position from the copies, in case a later write tears the first.
        let zeroes = vec![0; FILE_BYTES_MAX - PAGE_BYTES];
        let written = state.write_page(&*file).and_then(|()| file.write_all_at(&zeroes, PAGE_BYTES as u64));
        state.next_slot = match written.map_err(io("write", &self.path)) {
            Ok(()) => has_slots.then_some(0),
            Err(error) if error.is_transient() => None,
            Err(error) => return Err(error),
        };
        if state.next_slot.is_none() {
            file.set_len(size.min(PAGE_BYTES as u64)).map_err(io("truncate", &self.path))?;
        }
        drop(state);
        file.sync_data().map_err(io("sync", &self.path))
    }

    /// Names a file before it gets records, and none before that one can be released.
    pub(super) fn use_file(&self, file: Option<&LogFile>) -> Result<(), StorageError> {
        if self.marking != Marking::PositionAndFile {
            return Ok(());
        }
        self.store(|mark| mark.file = file.map(|file| (file.header.number, file.bytes)))
    }

    /// Changes the mark, and returns when no crash can bring back the earlier one.
    fn store(&self, change: impl FnOnce(&mut Mark)) -> Result<(), StorageError> {
        if self.marking == Marking::Off {
            return Ok(());
        }
        let mut state = self.state.lock();
        change(&mut state.mark);
        state.is_unsynced = false;
        match self.write(&mut state).map_err(io("write", &self.path)) {
            Ok(file) => {
                drop(state);
                file.sync_data().map_err(io("sync", &self.path))
            }
            Err(error) if error.is_transient() => match self.disk.remove(&self.path) {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                removed => removed.and_then(|()| self.sync_dir()).map_err(io("remove", &self.path)),
            },
            Err(error) => Err(error),
        }
    }

    /// Closes the file after an error.
    fn write(&self, state: &mut State) -> io::Result<Arc<dyn DiskFile>> {
        let open = || match self.disk.open(&self.path, Access::ReadWrite) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                self.disk.create(&self.path).and_then(|file| self.sync_dir().map(|()| file))
            }
            opened => opened,
        };
        let (next_slot, file) = (state.next_slot.take(), state.file.take().map_or_else(open, Ok)?);
        file.write_all_at(&state.mark.encode(), 0)?;
        (state.stored, state.next_slot) = (state.mark.encode(), next_slot);
        Ok(Arc::clone(state.file.insert(file)))
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.disk.sync_dir(self.path.parent().unwrap_or(Path::new(".")))
    }
}

impl Wal {
    /// Sets whether records count as durable only when the mark, or their copy, is too. That takes a second sync each
    /// time. Damage to them then never passes for an interrupted write.
    pub fn set_exact_mark(&self, is_exact: bool) {
        self.inner.marker.state.lock().is_exact = is_exact;
    }

    /// Whether [`Self::sync_mark`] has anything to do.
    pub fn has_unsynced_mark(&self) -> bool {
        self.inner.marker.state.lock().is_unsynced
    }

    /// Makes the loss of any record that is durable now show even after a power cut. Blocks for one sync, but does not
    /// hold up the log. An error stops the log.
    pub fn sync_mark(&self) {
        if let Err(error) = self.inner.marker.store(|_| {}) {
            self.inner.stop(error);
        }
    }

    /// Records that a checkpoint may reflect everything that is durable now.
    pub(crate) fn mark_checkpoint(&self) -> Result<(), StorageError> {
        self.inner.marker.store(|mark| mark.checkpointed = Some(mark.durable))
    }
}

/// Reads the input as a mark, and as the copy of a write, with the right checksum.
#[cfg(feature = "fuzzing")]
pub fn fuzz(input: &[u8]) {
    super::last_write::fuzz(input);
    if let Some(mut bytes) = input.first_chunk::<BYTES>().copied() {
        seal(&mut bytes, CRC_AT);
        posthouse_model::fuzzing::round_trip(&bytes, Mark::decode, Mark::encode);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_is_stable_and_checked() {
        let mark = Mark { durable: 7, checkpointed: None, file: Some((3, 4096)) };
        let mut bytes = mark.encode();
        assert_eq!(bytes[8..], *[7, u64::MAX, 3, 4096].map(u64::to_le_bytes).as_flattened());
        assert_eq!(Mark::decode(&bytes), Some(mark));
        bytes[9] ^= 1;
        assert_eq!(Mark::decode(&bytes), None);
    }
}
