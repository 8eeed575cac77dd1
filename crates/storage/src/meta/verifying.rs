//! Finds damage in the store's file, and replaces it from its [spare](super::spare). redb serves what it reads without
//! looking at its checksums, and gives a damaged page a new checksum when it changes it.

use std::io::ErrorKind;
use std::path::Path;

use bytes::Bytes;
use redb::backends::InMemoryBackend;
use redb::{Database, ReadableDatabase, ReadableTable, StorageBackend, TableError};

use super::redb_store::{AnyError, definition, exists, failed, guarded, unfinished_file};
use super::spare::{self, Entries, commits_of};
use super::{MetaError, MetaTable};
use crate::disk::real::RealDisk;
use crate::disk::{Access, Disk};

/// Bytes read at once, and of pages that redb may keep meanwhile.
const RUN: usize = 256 << 10;

/// The result of [`MetaStore::verify`](super::MetaStore::verify).
#[derive(Debug, Default)]
pub struct Verified {
    /// Bytes of the store's file.
    pub bytes: u64,
    /// The damage that was found and repaired.
    pub repaired: Option<String>,
}

/// Opens a copy of the file in memory, and verifies all its checksums.
pub(super) fn open_verified(path: &Path) -> Result<Database, MetaError> {
    let name = path.display().to_string();
    let damaged = |text: String| MetaError::Damaged { path: name.clone(), text };
    if !exists(path) {
        return Err(damaged("it is empty or missing".to_owned()));
    }
    let copy = read_into_memory(path).map_err(|error| failed(&name, &error))?;
    guarded(&name, || {
        let opened = Database::builder().set_cache_size(RUN).create_with_backend(copy);
        let mut database = opened.map_err(|error| damaged(error.to_string()))?;
        // Commits have two phases, so a wrong checksum is an error. `false` is about pages that a crash has leaked.
        database.check_integrity().map_err(|error| damaged(error.to_string()))?;
        Ok(database)
    })
}

fn read_into_memory(path: &Path) -> std::io::Result<InMemoryBackend> {
    let (file, copy, mut buffer) = (RealDisk.open(path, Access::Read)?, InMemoryBackend::new(), vec![0; RUN]);
    let bytes = file.size()?;
    copy.set_len(bytes)?;
    for at in (0..bytes).step_by(RUN) {
        let run = &mut buffer[..(bytes - at).min(RUN as u64) as usize];
        file.read_exact_at(run, at)?;
        copy.write(at, run)?;
    }
    Ok(copy)
}

/// Makes the next reading of both files go to the disk. Returns the length of the store's.
pub(super) fn drop_caches(path: &Path) -> u64 {
    let open = |path: &Path| RealDisk.open(path, Access::Read).inspect(|file| file.drop_cache());
    // The reading reports errors.
    drop(open(&spare::path_of(path)));
    open(path).and_then(|file| file.size()).unwrap_or(0)
}

/// Returns all entries as they are stored.
pub(super) fn entries_of(database: &Database) -> Result<Entries, AnyError> {
    let (transaction, mut entries) = (database.begin_read()?, Entries::new());
    for table in MetaTable::ALL {
        let open = match transaction.open_table(definition(table)) {
            Err(TableError::TableDoesNotExist(_)) => continue,
            other => other?,
        };
        for entry in open.iter()? {
            let (key, value) = entry?;
            entries
                .insert((table, Bytes::copy_from_slice(key.value())), Bytes::copy_from_slice(value.value()));
        }
    }
    Ok(entries)
}

/// How the store's file and its spare relate.
pub(super) enum Finding {
    Equal,
    /// There is no spare, or a crash has come between the two halves of a commit.
    SpareBehind,
    SpareDamaged(MetaError),
    StoreDamaged(MetaError),
}

/// Reads both files, and returns the right entries. Changes nothing.
pub(super) fn compare(path: &Path) -> Result<(Entries, Finding), MetaError> {
    let (name, spare) = (path.display().to_string(), spare::path_of(path));
    let stored = guarded(&name, || entries_of(&open_verified(path)?).map_err(|error| failed(&name, &*error)));
    Ok(match (stored, spare::read(&spare)) {
        (Ok(stored), Ok(spare)) if stored == spare => (stored, Finding::Equal),
        (Ok(stored), Ok(spare)) if commits_of(&stored) > commits_of(&spare) => (stored, Finding::SpareBehind),
        (Ok(stored), Err(error)) if error.kind() == ErrorKind::NotFound => (stored, Finding::SpareBehind),
        (Ok(stored), Err(error)) => {
            (stored, Finding::SpareDamaged(failed(&spare.display().to_string(), &error)))
        }
        (Ok(_), Ok(spare)) => {
            let text = "it lacks what was committed".to_owned();
            (spare, Finding::StoreDamaged(MetaError::Damaged { path: name, text }))
        }
        (Err(damage), Ok(spare)) => (spare, Finding::StoreDamaged(damage)),
        (Err(damage), Err(_)) => return Err(damage),
    })
}

impl Finding {
    pub(super) fn damage(self) -> Option<MetaError> {
        match self {
            Self::Equal | Self::SpareBehind => None,
            Self::SpareDamaged(damage) | Self::StoreDamaged(damage) => Some(damage),
        }
    }

    /// Logs and returns the damage, which has been repaired.
    pub(super) fn log_repair(self) -> Option<String> {
        match &self {
            Self::Equal | Self::SpareBehind => {}
            Self::SpareDamaged(damage) => tracing::error!(%damage, "damaged spare copy written again"),
            Self::StoreDamaged(damage) => crate::repairs::report(damage),
        }
        self.damage().map(|damage| damage.to_string())
    }
}

/// Whether the store in this file has a spare.
pub(crate) fn has_spare(path: &Path) -> bool {
    spare::path_of(path).exists()
}

/// Returns what is wrong with a store that has a spare, or with the spare.
pub(crate) fn find_damage(path: &Path) -> Option<MetaError> {
    compare(path).map_or_else(Some, |(_, finding)| finding.damage())
}

/// Writes the file that is to replace the store's, durably.
pub(super) fn write_unfinished(path: &Path, entries: &Entries) -> Result<(), AnyError> {
    let database = Database::builder().set_cache_size(RUN).create_with_backend(unfinished_file(path)?)?;
    let mut transaction = database.begin_write()?;
    transaction.set_quick_repair(true);
    for table in MetaTable::ALL {
        let mut open = transaction.open_table(definition(table))?;
        for ((_, key), value) in entries.iter().filter(|((of, _), _)| *of == table) {
            open.insert(&key[..], &value[..])?;
        }
    }
    Ok(transaction.commit()?)
}
