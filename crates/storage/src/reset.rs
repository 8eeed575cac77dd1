//! Empties the data directory of a stopped broker.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::checkpoint;
use crate::datadir::{DataDirError, PROMOTED, shown, sync_directory, take_lock};
use crate::disk::real::private;
use crate::{format_spare, meta};

/// The content of `FORMAT` meanwhile. Every version refuses it and prints it, so none starts with a part of its data.
const UNFINISHED: &str = "reset was interrupted: run posthouse ctl reset again\n";

/// The names of a broker's files, besides its checkpoints. An operator's copies of them have other names.
const FILES: [&str; 17] = [
    crate::reserve::FILE,
    PROMOTED,
    "ENCRYPTION",
    "ENCRYPTION.new",
    "meta.redb.new",
    "FORMAT.new",
    "FORMAT.spare",
    "DURABLE",
    "meta.spare",
    "meta.spare.new",
    "NODE.spare",
    "NODE",
    "NODE.new",
    "meta.redb",
    "console-sessions.json",
    "console-sessions.new",
    "control.sock",
];
const DIRECTORIES: [&str; 4] = ["wal", "segments", "spill", "databases"];
/// These stay, `FORMAT` until the end.
const KEPT: [&str; 4] = ["FORMAT", "LOCK", "lost+found", MARKER];

/// The empty file that says that a broker has had data in the directory.
pub const MARKER: &str = "INITIALIZED";

/// Creates the [`MARKER`] durably.
///
/// # Errors
/// The directory is not writable.
pub fn mark_initialized(path: &Path) -> io::Result<()> {
    private().create(true).truncate(false).open(path.join(MARKER))?;
    sync_directory(path)
}

/// Returns whether a directory has the [`MARKER`] and no definitions.
pub fn was_reset(path: &Path) -> bool {
    let definitions = path.join("meta.redb");
    path.join(MARKER).exists() && !meta::exists(&definitions) && !meta::has_spare(&definitions)
}

/// Deletes all data in a directory, which then counts as new. Returns when that is durable.
///
/// # Errors
/// A process uses the directory, it is no data directory, it has files that are not the broker's, or the disk failed.
/// Only in the last case has anything been deleted.
pub fn empty(path: &Path) -> Result<(), DataDirError> {
    let Some((_lock, names)) = lock_and_list(path)? else { return Ok(()) };
    let delete = || {
        format_spare::remove(path)?;
        // In place, which needs no space on a full disk.
        let mut format = File::options().write(true).open(path.join("FORMAT"))?;
        format.write_all(UNFINISHED.as_bytes())?;
        format.sync_all()?;
        for name in names.iter().filter(|name| *name != "FORMAT.spare") {
            match is_among(&DIRECTORIES, name) {
                true => fs::remove_dir_all(path.join(name))?,
                false => fs::remove_file(path.join(name))?,
            }
        }
        sync_directory(path)?;
        fs::remove_file(path.join("FORMAT"))?;
        sync_directory(path)
    };
    delete().map_err(|source| DataDirError::Unusable {
        path: shown(path),
        action: "deleting its files",
        source,
    })
}

/// Returns whether [`empty`] would delete anything.
///
/// # Errors
/// It would refuse the directory.
pub fn has_data(path: &Path) -> Result<bool, DataDirError> {
    Ok(lock_and_list(path)?.is_some())
}

/// Locks a directory and lists what is to be deleted; none if it is empty already.
fn lock_and_list(path: &Path) -> Result<Option<(File, Vec<OsString>)>, DataDirError> {
    let unusable = |action| move |source| DataDirError::Unusable { path: shown(path), action, source };
    let list = || fs::read_dir(path)?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>();
    if !path.join("FORMAT").exists() {
        let is_empty = list().map_err(unusable("listing it"))?.iter().all(|name| is_among(&KEPT, name));
        return if is_empty { Ok(None) } else { Err(DataDirError::Missing { path: shown(path) }) };
    }
    let mut lock = File::open(path.join("LOCK")).map_err(unusable("opening LOCK"))?;
    take_lock(path, &mut lock)?;
    let mut names = list().map_err(unusable("listing it"))?;
    names.retain(|name| !is_among(&KEPT, name));
    let device = path.metadata().map_err(unusable("listing it"))?.dev();
    // Neither a mount point nor what a link leads to would be deleted.
    let is_here =
        |name: &OsStr| path.join(name).symlink_metadata().is_ok_and(|it| it.is_dir() && it.dev() == device);
    let is_own =
        |name: &OsStr| is_among(&DIRECTORIES, name) && is_here(name) || name.to_str().is_some_and(is_file);
    if let Some(other) = names.iter().find(|name| !is_own(name.as_os_str())) {
        return Err(DataDirError::Shared { path: shown(path), found: other.to_string_lossy().into_owned() });
    }
    Ok(Some((lock, names)))
}

fn is_among(names: &[&str], name: &OsStr) -> bool {
    names.iter().any(|known| name == *known)
}

fn is_file(name: &str) -> bool {
    FILES.contains(&name) || checkpoint::is_file_name(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::datadir::DataDir;

    #[test]
    fn copies_of_files_and_links_to_other_disks_are_refused() {
        let (dir, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        drop(DataDir::open(dir.path()).unwrap());
        for name in ["meta.redb.bak", "NODE.orig", "checkpoint-backup.tar", "spill"] {
            let path = dir.path().join(name);
            let _ = fs::remove_dir(&path);
            std::os::unix::fs::symlink(elsewhere.path(), &path).unwrap();
            let refusal = empty(dir.path()).unwrap_err().to_string();
            assert!(refusal.contains(name), "{refusal}");
            fs::remove_file(path).unwrap();
        }
        fs::write(dir.path().join("checkpoint-000000000000002a"), "").unwrap();
        empty(dir.path()).unwrap();
        assert!(!dir.path().join("FORMAT").exists());
    }
}
