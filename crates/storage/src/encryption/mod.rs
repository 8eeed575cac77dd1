//! Which keys a data directory needs. The file `ENCRYPTION` lists them, so that a start without one of them is refused
//! before anything changes:
//!
//! ```text
//! posthouse encryption, format 1
//! clear
//! key 1a2b3c4d
//! ```
//!
//! A key is listed before anything is sealed with it, and stays until a rotation has replaced all its data. `clear`
//! stands for data from before the encryption. The last line names the key of new data.

mod small_file;

use std::io::ErrorKind;
use std::path::Path;

pub use small_file::SmallFile;

use crate::corrupt::{corrupt, find_key, io, read_exact};
use crate::datadir;
use crate::disk::real::RealDisk;
use crate::disk::{Access, Disk};
use crate::error::StorageError;
use crate::keys::{KeyId, Keyring};
use crate::meta::{self, MetaError};

const FILE: &str = "ENCRYPTION";
const TEMPORARY: &str = "ENCRYPTION.new";
const TITLE: &str = "posthouse encryption, format 1";
const CLEAR: &str = "clear";

/// Checks that these keys open a data directory, which need not exist. Changes nothing.
///
/// # Errors
/// A key is missing.
pub fn check_keys(dir: &Path, keys: Option<&Keyring>) -> Result<(), StorageError> {
    if !datadir::is_encrypted(dir) {
        return Ok(());
    }
    let keys = keys.ok_or_else(|| StorageError::NoKeys { dir: dir.to_owned() })?;
    if let Some(in_use) = KeysInUse::read(&RealDisk, dir)? {
        return in_use.check(keys, dir);
    }
    // A start would write a new list, which would name a wrong key for good. Other faults are the start's to report.
    match meta::inspect(&dir.join("meta.redb"), Some(keys)) {
        Err(MetaError::MissingKey { key, .. }) => {
            KeyId::parse(&key).map_or(Ok(()), |key| find_key(Some(keys), key, dir).map(drop))
        }
        _ => Ok(()),
    }
}

/// The content of the file, oldest first. `None` is data in the clear.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct KeysInUse(pub(crate) Vec<Option<KeyId>>);

impl KeysInUse {
    /// Checks that `keys` has all keys of the directory, and lists its newest. Returns when that is durable.
    pub(crate) fn admit(disk: &dyn Disk, dir: &Path, keys: &Keyring) -> Result<Self, StorageError> {
        let listed = Self::read(disk, dir)?;
        let has_data = || {
            let has_log = disk.list(&dir.join("wal")).is_ok_and(|names| !names.is_empty());
            Ok::<_, StorageError>(
                has_log || disk.list(dir).map_err(io("list", dir))?.iter().any(|name| name == "meta.redb"),
            )
        };
        let mut in_use = match &listed {
            Some(listed) => listed.clone(),
            None => Self(has_data()?.then_some(None).into_iter().collect()),
        };
        in_use.check(keys, dir)?;
        let newest = Some(keys.newest().id());
        in_use.0.retain(|key| *key != newest);
        in_use.0.push(newest);
        match listed.as_ref() == Some(&in_use) {
            // A killed process may have renamed the file without syncing the directory.
            true => disk.sync_dir(dir).map_err(io("sync", dir))?,
            false => in_use.write(disk, dir)?,
        }
        Ok(in_use)
    }

    /// Whether some data may not be sealed with the newest key yet.
    pub(crate) fn is_rotating(&self) -> bool {
        self.0.len() > 1
    }

    fn check(&self, keys: &Keyring, dir: &Path) -> Result<(), StorageError> {
        self.0.iter().flatten().try_for_each(|&key| find_key(Some(keys), key, dir).map(drop))
    }

    fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<Self>, StorageError> {
        let path = dir.join(FILE);
        let file = match disk.open(&path, Access::Read) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(io("open", &path))?,
        };
        let bytes =
            read_exact(&*file, &path, 0, file.size().map_err(io("read", &path))?.min(1 << 20) as usize)?;
        let parsed = Self::parse(&String::from_utf8_lossy(&bytes));
        parsed.map(Some).ok_or_else(|| corrupt(&path, 0, "list of keys", TITLE, "other bytes"))
    }

    fn parse(text: &str) -> Option<Self> {
        let entry = |line: &str| match line {
            CLEAR => Some(None),
            _ => KeyId::parse(line.strip_prefix("key ")?).map(Some),
        };
        text.strip_prefix(TITLE)?.trim().lines().map(entry).collect::<Option<_>>().map(Self)
    }

    /// Replaces the file, durably.
    pub(crate) fn write(&self, disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
        let lines = self.0.iter().map(|key| key.map_or(CLEAR.to_owned(), |key| format!("key {key}")));
        let text = format!("{TITLE}\n{}\n", lines.collect::<Vec<_>>().join("\n"));
        let path = dir.join(TEMPORARY);
        // If an earlier one stays, creating it fails.
        let _ = disk.remove(&path);
        let file = disk.create(&path).map_err(io("create", &path))?;
        file.write_all_at(text.as_bytes(), 0).and_then(|()| file.sync_data()).map_err(io("write", &path))?;
        disk.rename(&path, &dir.join(FILE)).map_err(io("rename", &path))?;
        disk.sync_dir(dir).map_err(io("sync", dir))
    }
}
