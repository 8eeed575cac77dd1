//! Tells a copy over an SQLite file from a checkpoint, which is SQLite's only reason to write that file. The log does
//! not fit the copy, yet commits go on succeeding for as long as they touch only pages of the log.
//!
//! The signs are cheap and may mislead, so they only decide whether SQLite checks the whole file.

use std::path::Path;
use std::time::Duration;

use rusqlite::{Connection, ErrorCode};

use crate::error::{Error, Result};

/// How long another program's checkpoint may take. It shows only when it has ended.
pub(super) const CHECKPOINT_TIME: Duration = Duration::from_secs(2);

/// What a connection sees of checkpoints.
#[derive(Clone, Copy)]
pub(super) struct Checkpoints {
    /// The frames of the log, and those of them that the database's file has.
    frames: i64,
    saved: i64,
    /// Changes when others commit or empty the log.
    version: i64,
}

impl Checkpoints {
    pub(super) fn of(connection: &Connection) -> Result<Self> {
        let mut counts = connection.prepare_cached("PRAGMA wal_checkpoint(NOOP)")?;
        let (frames, saved) = counts.query_row([], |row| Ok((row.get(1)?, row.get(2)?)))?;
        let version = connection.prepare_cached("PRAGMA data_version")?.query_row([], |row| row.get(0))?;
        Ok(Self { frames, saved, version })
    }

    /// Whether one may have written the file since `before`.
    pub(super) fn explain_write(self, before: Self) -> bool {
        let has_saved = self.saved == self.frames || self.saved != 0 && self.saved != before.saved;
        // The log begins anew only when all of it is saved.
        let has_restarted = self.frames < before.frames && before.saved < before.frames;
        has_saved || has_restarted || self.version != before.version
    }
}

/// Whether the file also shrinks without `VACUUM`.
pub(super) fn shrinks_by_itself(connection: &Connection) -> Result<bool> {
    Ok(connection.query_row("PRAGMA auto_vacuum", [], |row| row.get(0))?)
}

/// Fails if the pages of a database do not fit together. An application's constraints and extensions do not matter.
pub(super) fn check_pages(connection: &Connection, path: &Path) -> Result<()> {
    let is_damaged = match connection.query_row("PRAGMA quick_check(1)", [], |row| row.get::<_, String>(0)) {
        Ok(finding) => finding.starts_with("*** in database"),
        Err(error) => match error.sqlite_error_code() {
            Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase) => true,
            Some(ErrorCode::Unknown) => false,
            _ => return Err(error.into()),
        },
    };
    if is_damaged {
        return Err(Error::unavailable(format!(
            "{} was overwritten while in use, and is damaged: close it in all other programs, delete it with its \
             -wal and -shm files, and restore it",
            path.display()
        )));
    }
    Ok(())
}
