//! Notices that the files of an SQLite connection were deleted or replaced. In WAL mode SQLite itself goes on
//! committing into files that nobody will open again.
//!
//! Nothing here opens a file: closing it would release SQLite's locks.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant, SystemTime};

use rusqlite::config::DbConfig;
use rusqlite::{Connection, ErrorCode};
use tracing::warn;

use super::sqlite_copies::{CHECKPOINT_TIME, Checkpoints, check_pages, shrinks_by_itself};
use crate::error::{Error, Result};

/// What the last connection has lost, for the next one.
#[derive(Default)]
pub(crate) struct Losses {
    database: AtomicBool,
    log: AtomicBool,
    /// Whether another file may have been copied over the database.
    pages: AtomicBool,
}

impl Losses {
    /// Fails while opening the database again would damage it.
    pub(super) fn check_over(&self, path: &Path) -> Result<()> {
        let name = path.display();
        // A new file would be in the way of the one that is being restored.
        let is_awaited = self.database.load(Relaxed) || self.pages.load(Relaxed);
        if is_awaited && !fs::metadata(path).is_ok_and(|found| found.len() > 0) {
            return Err(Error::unavailable(format!(
                "{name} was deleted or moved: put it back, or restart the broker to begin with an empty one"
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

    /// Fails while a database that may have been overwritten is damaged.
    pub(super) fn check_pages(&self, connection: &Connection, path: &Path) -> Result<()> {
        if self.pages.load(Relaxed) {
            self.doubt_pages(connection, true)?;
            check_pages(connection, path)?;
            self.doubt_pages(connection, false)?;
        }
        Ok(())
    }

    /// While they are in doubt, closing the connection does not write the log into the file.
    fn doubt_pages(&self, connection: &Connection, is_doubted: bool) -> Result<()> {
        self.pages.store(is_doubted, Relaxed);
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, is_doubted)?;
        Ok(())
    }
}

/// Whether another connection has a database open.
fn is_in_use(path: &Path) -> Result<bool> {
    let connection = Connection::open(path)?;
    connection.busy_timeout(Duration::ZERO)?;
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

    /// When it was last written, and its size.
    fn modified(&self) -> Option<(SystemTime, u64)> {
        fs::metadata(&self.path).and_then(|found| Ok((found.modified()?, found.len()))).ok()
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
    /// When the database was last written, as of the last successful check.
    modified: Option<(SystemTime, u64)>,
    checkpoints: Checkpoints,
    losses: Arc<Losses>,
}

impl Files {
    /// Finds those of a connection that has read something. `named` is from before it was opened.
    pub(super) fn of(connection: &Connection, named: File, losses: Arc<Losses>) -> Result<Self> {
        let identity = named.identity.or_else(|| identity_of(&named.path));
        let database = File { path: fs::canonicalize(&named.path).map_err(Error::unavailable)?, identity };
        let [log, index] = ["-wal", "-shm"].map(|suffix| File::at(database.beside(suffix)));
        Ok(Self {
            named: File { identity, ..named },
            checkpoints: Checkpoints::of(connection)?,
            modified: database.modified(),
            database,
            log,
            index,
            losses,
        })
    }

    /// Fails unless all are in their places.
    fn check_places(&self) -> Result<()> {
        match [&self.named, &self.log, &self.index].into_iter().find(|file| !file.is_in_place()) {
            Some(file) => Err(Error::unavailable(format!("{} was deleted or replaced", file.path.display()))),
            None => Ok(()),
        }
    }

    /// Fails if a file is lost, or a copy over the database has damaged it. No transaction may be open.
    pub(super) fn check(&mut self, connection: &Connection) -> Result<()> {
        // In this order, so that all writes of a checkpoint are seen with it.
        let (checkpoints, modified) = (Checkpoints::of(connection), self.database.modified());
        self.check_places()?;
        if modified == self.modified {
            self.checkpoints = checkpoints?;
            return Ok(());
        }
        self.losses.doubt_pages(connection, true)?;
        // Cached pages would conceal a copy.
        connection.execute_batch("PRAGMA shrink_memory")?;
        let until = Instant::now() + CHECKPOINT_TIME;
        loop {
            let (checkpoints, modified) = (Checkpoints::of(connection)?, self.database.modified());
            self.check_places()?;
            let has_shrunk = modified.zip(self.modified).is_some_and(|((_, now), (_, before))| now < before);
            if has_shrunk && !shrinks_by_itself(connection)? || Instant::now() > until {
                check_pages(connection, &self.named.path)?;
            } else if !checkpoints.explain_write(self.checkpoints) {
                std::thread::sleep(Duration::from_millis(1));
                continue;
            }
            (self.checkpoints, self.modified) = (checkpoints, modified);
            return self.losses.doubt_pages(connection, false);
        }
    }

    /// Prepares for the end of the connection. If a file is lost, it saves the commits that only the log has, and keeps
    /// that log from being applied to another database.
    pub(super) fn close(&mut self, connection: &Connection) {
        let _ = connection.execute_batch("ROLLBACK");
        if !self.losses.pages.load(Relaxed) {
            // A copy may be why a transaction has failed.
            let _ = self.check(connection);
        }
        let Err(problem) = self.check_places() else { return };
        warn!("{problem} while the database was in use");
        let is_in_place = self.database.is_in_place();
        self.losses.database.store(true, Relaxed);
        self.losses.log.store(self.named.is_in_place(), Relaxed);
        // Whatever fails here, the next connection finds out from the count of commits whether any are lost.
        if is_in_place && !self.log.is_in_place() && self.database.modified() != self.modified {
            // A backup may have been copied over it.
            let _ = connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true);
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
