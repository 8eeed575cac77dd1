//! The changes of queues while an image is taken: records as the log has them, end to end, without valid checksums.
//!
//! They are in a file of `spill/` that has no name, in units of a fixed size, which are labelled if there are keys.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use posthouse_model::sync::Mutex;

use crate::corrupt::{altered, io, read_exact};
use crate::disk::{Disk, DiskFile};
use crate::error::StorageError;
use crate::keys::{Keyring, LABELLED_BYTES};

const UNIT_BYTES: usize = 1 << 20;

/// A journal. Threads that append never fail: the first problem is kept for those that read.
pub struct Journal {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    keys: Option<Keyring>,
    groups: BTreeSet<u16>,
    tail: Mutex<Tail>,
}

#[derive(Default)]
struct Tail {
    /// Units in the file.
    units: u64,
    /// The unit after them.
    bytes: Vec<u8>,
    problem: Option<String>,
}

impl Journal {
    /// Creates an empty journal in a data directory, which takes the changes of these replication groups too.
    pub(crate) fn create(disk: &dyn Disk, dir: &Path, groups: BTreeSet<u16>) -> Result<Self, StorageError> {
        let path = dir.join("spill/journal");
        let file = disk.create(&path).map_err(io("create", &path))?;
        disk.remove(&path).map_err(io("remove", &path))?;
        Ok(Self { path, file, keys: disk.keys().cloned(), groups, tail: Mutex::default() })
    }

    /// Adds the changes of an entry that a replication group has applied, if the image has that group.
    pub fn append_entry(&self, group: u16, changes: &[u8]) {
        if self.groups.contains(&group) {
            self.append(std::iter::once(changes));
        }
    }

    /// Adds whole records.
    pub(crate) fn append<'a>(&self, pieces: impl Iterator<Item = &'a [u8]>) {
        let mut tail = self.tail.lock();
        for mut piece in pieces {
            while !piece.is_empty() && tail.problem.is_none() {
                let (now, later) = piece.split_at(piece.len().min(UNIT_BYTES - tail.bytes.len()));
                tail.bytes.extend_from_slice(now);
                piece = later;
                if tail.bytes.len() == UNIT_BYTES {
                    tail.problem = self.flush(&mut tail).err().map(|error| error.to_string());
                }
            }
        }
    }

    fn flush(&self, tail: &mut Tail) -> Result<(), StorageError> {
        if let Some(keys) = &self.keys {
            keys.newest().seal_labelled(&tail.units.to_le_bytes(), &mut tail.bytes);
        }
        let written = self.file.write_all_at(&tail.bytes, tail.units * self.stored_bytes() as u64);
        tail.units += 1;
        tail.bytes.clear();
        written.map_err(io("write", &self.path))
    }

    fn stored_bytes(&self) -> usize {
        UNIT_BYTES + self.keys.as_ref().map_or(0, |_| LABELLED_BYTES)
    }

    /// Records that queues have changed in a way that it cannot show.
    pub(crate) fn fail(&self, problem: &str) {
        self.tail.lock().problem.get_or_insert_with(|| problem.to_owned());
    }

    /// Returns the bytes so far, which end with a whole record.
    pub(crate) fn end(&self) -> Result<u64, StorageError> {
        let tail = self.tail.lock();
        match &tail.problem {
            Some(problem) => Err(StorageError::Image(problem.clone())),
            None => Ok(tail.units * UNIT_BYTES as u64 + tail.bytes.len() as u64),
        }
    }

    /// Appends bytes below an [end](Self::end) to `out`.
    pub(crate) fn read(&self, range: Range<u64>, out: &mut Vec<u8>) -> Result<(), StorageError> {
        let mut at = range.start;
        while at < range.end {
            let (unit, from) = (self.unit(at / UNIT_BYTES as u64)?, at as usize % UNIT_BYTES);
            let length = (UNIT_BYTES - from).min((range.end - at) as usize);
            let bytes = unit.get(from..from + length).ok_or_else(|| altered(&self.path, at, "journal"))?;
            out.extend_from_slice(bytes);
            at += length as u64;
        }
        Ok(())
    }

    fn unit(&self, number: u64) -> Result<Vec<u8>, StorageError> {
        let tail = self.tail.lock();
        if number == tail.units {
            return Ok(tail.bytes.clone());
        }
        drop(tail);
        let at = number * self.stored_bytes() as u64;
        let mut unit = read_exact(&*self.file, &self.path, at, self.stored_bytes())?;
        match self.keys.as_ref().is_none_or(|keys| keys.open_labelled(&number.to_le_bytes(), &mut unit)) {
            true => Ok(unit),
            false => Err(altered(&self.path, at, "journal")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::sim::SimDisk;
    use crate::disk::with_keys;
    use crate::keys::ring_of;

    #[test]
    fn any_range_is_read_as_it_was_appended() {
        for keys in [None, Some(ring_of([1]))] {
            let disk = with_keys(SimDisk::new(1), keys);
            disk.create_dir_all(Path::new("/data/spill")).unwrap();
            let journal = Journal::create(&*disk, Path::new("/data"), [3].into()).unwrap();
            let all: Vec<u8> = (0..2 * UNIT_BYTES + 9).map(|at| (at % 251) as u8).collect();
            journal.append(all[..5].chunks(2));
            journal.append_entry(4, b"of another node");
            journal.append_entry(3, &all[5..]);
            assert_eq!(journal.end().unwrap(), all.len() as u64);
            for range in [0..all.len(), 7..7, UNIT_BYTES - 1..2 * UNIT_BYTES + 1] {
                let mut read = Vec::new();
                journal.read(range.start as u64..range.end as u64, &mut read).unwrap();
                assert!(read == all[range]);
            }
        }
    }
}
