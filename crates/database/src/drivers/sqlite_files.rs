//! Notices that the files of an SQLite connection were deleted or replaced. In WAL mode SQLite itself goes on
//! committing into files that nobody will open again.
//!
//! Nothing here opens a file: closing it would release SQLite's locks.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use posthouse_model::sync::Mutex;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, ErrorCode};
use tracing::warn;

use super::sqlite_seal::Seal;
use crate::error::{Error, Result};

/// What the last connection has lost, for the next one.
#[derive(Default)]
pub(crate) struct Losses {
    database: AtomicBool,
    log: AtomicBool,
    /// Whether another file may have been copied over the database.
    pages: AtomicBool,
    /// None until the pages are checked.
    seal: Mutex<Option<Seal>>,
    /// Whether the seal is newer than the owner's knowledge of the tables.
    rows: AtomicBool,
}

impl Losses {
    /// Fails while opening the database again would damage it.
    pub(super) fn check_over(&self, path: &Path) -> Result<()> {
        let name = path.display();
        // A new file would be in the way of the one that is being restored.
        let is_awaited = self.database.load(Relaxed) || self.pages.load(Relaxed);
        if is_awaited && !fs::metadata(path).is_ok_and(|found| found.len() > 0) {
            return Err(Error::unavailable(format!(
                "{name} was deleted or moved: put it back; to give it up, restart the broker first"
            )));
        }
        // Other programs still write to the former log.
        if self.log.load(Relaxed) && is_in_use(path)? {
            return Err(Error::unavailable(format!(
                "the -wal or -shm file of {name} was deleted or replaced: close the database in all other programs"
            )));
        }
        self.database.store(false, Relaxed);
        self.log.store(false, Relaxed);
        Ok(())
    }

    /// Makes the next connection check the pages, and keeps it from creating a file.
    pub(super) fn doubt_pages(&self) {
        *self.seal.lock() = None;
        self.pages.store(true, Relaxed);
    }

    /// Seals a database unless it is sealed. Fails while it is damaged.
    pub(super) fn seal(&self, connection: &Connection, path: &Path) -> Result<()> {
        let mut seal = self.seal.lock();
        if !seal.as_ref().is_some_and(|seal| seal.is_of(path)) {
            *seal = Some(Seal::new(connection, path, self.pages.load(Relaxed))?);
            self.pages.store(false, Relaxed);
            self.rows.store(true, Relaxed);
        }
        Ok(())
    }
}

/// Whether another connection has a database open.
fn is_in_use(path: &Path) -> Result<bool> {
    let connection = Connection::open(path)?;
    connection.busy_timeout(Duration::ZERO)?;
    connection.pragma_update(None, "fullfsync", true)?;
    connection.pragma_update(None, "locking_mode", "EXCLUSIVE")?;
    match connection.execute_batch("BEGIN EXCLUSIVE; COMMIT") {
        Err(error) if error.sqlite_error_code() == Some(ErrorCode::DatabaseBusy) => Ok(true),
        locked => Ok(locked.map(|()| false)?),
    }
}

/// A path, and the device and inode that it has led to.
pub(super) struct File {
    path: PathBuf,
    identity: Option<(u64, u64)>,
}

impl File {
    pub(super) fn at(path: PathBuf) -> Self {
        Self { identity: identity_of(&path), path }
    }

    fn is_in_place(&self) -> bool {
        self.identity.is_some() && identity_of(&self.path) == self.identity
    }

    fn beside(&self, suffix: &str) -> PathBuf {
        let mut path = self.path.clone().into_os_string();
        path.push(suffix);
        path.into()
    }
}

fn identity_of(path: &Path) -> Option<(u64, u64)> {
    fs::metadata(path).ok().map(|found| (found.dev(), found.ino()))
}

/// The files that a connection has open.
pub(super) struct Files {
    /// The database as the settings name it, which may be through links.
    named: File,
    database: File,
    log: File,
    index: File,
    losses: Arc<Losses>,
}

impl Files {
    /// Finds those of a connection that has read something. `named` is from before it was opened.
    pub(super) fn of(named: File, losses: Arc<Losses>) -> Result<Self> {
        let identity = named.identity.or_else(|| identity_of(&named.path));
        let database = File { path: fs::canonicalize(&named.path).map_err(Error::unavailable)?, identity };
        let [log, index] = ["-wal", "-shm"].map(|suffix| File::at(database.beside(suffix)));
        Ok(Self { named: File { identity, ..named }, database, log, index, losses })
    }

    /// Fails unless all are in their places.
    fn check_places(&self) -> Result<()> {
        match [&self.named, &self.log, &self.index].into_iter().find(|file| !file.is_in_place()) {
            Some(file) => Err(Error::unavailable(format!("{} was deleted or replaced", file.path.display()))),
            None => Ok(()),
        }
    }

    /// Fails, and gives the seal up, unless it `holds`.
    fn check_seal(&self, holds: impl FnOnce(&mut Seal) -> Result<bool>) -> Result<()> {
        if self.losses.seal.lock().as_mut().map_or(Ok(false), holds)? {
            return Ok(());
        }
        self.losses.doubt_pages();
        let name = self.named.path.display();
        Err(Error::unavailable(format!("{name} was rewritten, as by VACUUM or a copy, and is being checked")))
    }

    /// Fails if a file is lost, or may have been overwritten. No transaction may be open.
    pub(super) fn check(&self, connection: &Connection) -> Result<()> {
        self.check_places()?;
        self.check_seal(|seal| seal.refresh(connection).map(|()| seal.is_intact()))
    }

    /// Makes the file differ from all copies so far. The connection must have the write lock.
    pub(super) fn renew_seal(&self, connection: &Connection) -> Result<()> {
        self.check_seal(|seal| seal.renew(connection))
    }

    /// Whether the file was sealed anew since the last call.
    pub(super) fn take_doubt(&self) -> bool {
        self.losses.rows.swap(false, Relaxed)
    }

    /// Prepares for the end of the connection. If a file is lost, it saves the commits that only the log has, and keeps
    /// that log from being applied to another database.
    pub(super) fn close(&self, connection: &Connection) {
        let _ = connection.execute_batch("ROLLBACK");
        // The log must not be written into a copy.
        let is_sealed = self.check_seal(|seal| Ok(seal.is_intact())).is_ok();
        let _ = connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, !is_sealed);
        let Err(problem) = self.check_places() else { return };
        warn!("{problem} while the database was in use");
        let is_in_place = self.database.is_in_place();
        self.losses.database.store(true, Relaxed);
        self.losses.log.store(self.named.is_in_place(), Relaxed);
        // Whatever fails here, the next connection finds out from the count of commits whether any are lost.
        if is_in_place && !is_sealed {
            return;
        }
        let is_busy = connection.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |row| row.get(0));
        if !is_in_place && self.log.is_in_place() {
            let _ = match is_busy {
                Ok(false) => fs::remove_file(&self.log.path),
                _ => fs::rename(&self.log.path, self.log.beside(".former")),
            };
        }
        if !is_in_place && self.index.is_in_place() {
            let _ = fs::remove_file(&self.index.path);
        }
    }
}
