//! `checkpoint.spare`, in which a node of a cluster has the bytes of its newest checkpoint a second time. No other node
//! has the states of its classic queues.
//!
//! The spare is replaced before anything that the previous checkpoint needs is given up. So an intact one can be used.

use std::io::ErrorKind;
use std::path::Path;

use super::{FLUSH_BYTES, HEADER, Loaded, file_name, load, read, sealed, write_in_steps};
use crate::corrupt::{corrupt, io, read_exact};
use crate::disk::{Access, Disk};
use crate::error::StorageError;
use crate::fields::u64_at;

pub(super) const FILE: &str = "checkpoint.spare";

/// Copies a checkpoint of this length, durably. Leaves no spare if there is no space for it.
pub(crate) fn keep(disk: &dyn Disk, dir: &Path, number: u64, bytes: u64) -> Result<(), StorageError> {
    let (from, to) = (dir.join(file_name(number)), dir.join(FILE));
    let remove = || match disk.remove(&to) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(io("remove", &to)),
    };
    let copy = || {
        let original = disk.open(&from, Access::Read).map_err(io("open", &from))?;
        let spare = disk.create(&to).map_err(io("create", &to))?;
        for at in (0..bytes).step_by(FLUSH_BYTES) {
            let run = read_exact(&*original, &from, at, (bytes - at).min(FLUSH_BYTES as u64) as usize)?;
            write_in_steps(&*spare, &to, &run, at)?;
        }
        spare.sync_data().map_err(io("sync", &to))
    };
    remove()?;
    match copy() {
        Err(error) if error.is_transient() => remove()?,
        copied => copied?,
    }
    disk.sync_dir(dir).map_err(io("sync", dir))
}

/// Like [`load`], but first puts the spare in the place of a checkpoint that is damaged or missing.
pub(crate) fn load_or_restore(disk: &dyn Disk, dir: &Path) -> Result<Loaded, StorageError> {
    let loaded = load(disk, dir);
    let Some(number) = newer_than(disk, dir, loaded.as_ref().ok()) else { return loaded };
    let (damage, path) = (loaded.err().unwrap_or_else(|| missing(dir, number)), dir.join(FILE));
    disk.rename(&path, &dir.join(file_name(number))).map_err(io("rename", &path))?;
    crate::repairs::report(&damage);
    load(disk, dir)
}

/// Reports a checkpoint of which only the spare is left.
pub(crate) fn find_missing(disk: &dyn Disk, dir: &Path, loaded: &Loaded) -> Option<StorageError> {
    newer_than(disk, dir, Some(loaded)).map(|number| missing(dir, number))
}

fn missing(dir: &Path, number: u64) -> StorageError {
    corrupt(&dir.join(file_name(number)), 0, "checkpoint", "an intact file", "none")
}

/// Returns the number of the spare, if it is intact and newer than what was loaded.
fn newer_than(disk: &dyn Disk, dir: &Path, loaded: Option<&Loaded>) -> Option<u64> {
    let path = dir.join(FILE);
    let head = read_exact(&*disk.open(&path, Access::Read).ok()?, &path, 0, HEADER).ok()?;
    let number = u64_at(&head, if sealed::is_sealed(&head) { sealed::OUTER_HEADER + 8 } else { 8 });
    let found = loaded.and_then(|loaded| loaded.checkpoint.as_ref()).map(|checkpoint| checkpoint.number);
    (found < Some(number) && read(disk, &path, number).is_ok()).then_some(number)
}
