//! Empties the data directory of a stopped broker.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use crate::datadir::{DataDirError, shown, sync_directory, take_lock};

/// The content of `FORMAT` meanwhile. Every version refuses it and prints it, so none starts with a part of its data.
const UNFINISHED: &str = "reset was interrupted: run posthouse ctl reset again\n";

/// The beginnings of the names of a broker's files.
const FILES: [&str; 6] =
    ["FORMAT.new", "NODE", "meta.redb", "checkpoint", "console-sessions.", "control.sock"];
const DIRECTORIES: [&str; 3] = ["wal", "segments", "spill"];
/// These stay, `FORMAT` until the end.
const KEPT: [&str; 3] = ["FORMAT", "LOCK", "lost+found"];

/// Deletes all data in a directory, which then counts as new. Returns when that is durable.
///
/// # Errors
/// A process uses the directory, it is no data directory, it has files that are not the broker's, or the disk failed.
/// Only in the last case has anything been deleted.
pub fn empty(path: &Path) -> Result<(), DataDirError> {
    let unusable = |action| move |source| DataDirError::Unusable { path: shown(path), action, source };
    let list = || fs::read_dir(path)?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>();
    let is_among = |names: &[&str], name: &std::ffi::OsStr| names.iter().any(|known| name == *known);
    if !path.join("FORMAT").exists() {
        let is_empty = list().map_err(unusable("listing it"))?.iter().all(|name| is_among(&KEPT, name));
        return if is_empty { Ok(()) } else { Err(DataDirError::Missing { path: shown(path) }) };
    }
    let mut lock = File::open(path.join("LOCK")).map_err(unusable("opening LOCK"))?;
    take_lock(path, &mut lock)?;
    let mut names = list().map_err(unusable("listing it"))?;
    names.retain(|name| !is_among(&KEPT, name));
    let is_file = |name: &str| FILES.iter().any(|known| name.starts_with(known));
    if let Some(other) =
        names.iter().find(|name| !is_among(&DIRECTORIES, name) && !name.to_str().is_some_and(is_file))
    {
        return Err(DataDirError::Shared { path: shown(path), found: other.to_string_lossy().into_owned() });
    }
    let delete = || {
        // In place, which needs no space on a full disk.
        let mut format = File::options().write(true).open(path.join("FORMAT"))?;
        format.write_all(UNFINISHED.as_bytes())?;
        format.sync_all()?;
        for name in &names {
            match is_among(&DIRECTORIES, name) {
                true => fs::remove_dir_all(path.join(name))?,
                false => fs::remove_file(path.join(name))?,
            }
        }
        sync_directory(path)?;
        fs::remove_file(path.join("FORMAT"))?;
        sync_directory(path)
    };
    delete().map_err(unusable("deleting its files"))
}
