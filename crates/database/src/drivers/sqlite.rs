//! An SQLite file, which applications may have open at the same time.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rusqlite::config::DbConfig;
use rusqlite::types::ValueRef;
use rusqlite::{ErrorCode, OpenFlags};

use super::sqlite_files::{File, Files, Losses};
use super::sqlite_seal::damaged;
use crate::copies::LastUse;
use crate::error::{Error, Kind, Result};
use crate::sql::{Access, Connection, EachRow, Row, Statement, Value};

/// How long an application may keep its write lock before that is a problem.
const BUSY_TIME: Duration = Duration::from_secs(2);

/// The log is cut back to this size after a large transaction.
const LOG_BYTES: i64 = 16 << 20;

pub(crate) struct Sqlite {
    connection: rusqlite::Connection,
    files: Files,
    is_writing: bool,
}

impl From<rusqlite::Error> for Error {
    fn from(error: rusqlite::Error) -> Self {
        if matches!(error.sqlite_error_code(), Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase)) {
            return damaged();
        }
        // Reading the tables again mends nothing else, and would repeat the rows of the outbox each time.
        let signs = ["UNIQUE constraint failed: posthouse_messages.", "no such table: posthouse_owner"];
        let is_diverged = signs.iter().any(|sign| error.to_string().starts_with(sign));
        Self::new(if is_diverged { Kind::Diverged } else { Kind::Unavailable }, error)
    }
}

impl Sqlite {
    /// Opens a file, and creates it if it is missing, unless the last connection has lost it.
    pub(crate) fn open(path: &Path, losses: &Arc<Losses>) -> Result<Self> {
        Self::open_sealed(path, losses).inspect_err(|error| {
            if *error == damaged() {
                losses.doubt_pages();
            }
        })
    }

    fn open_sealed(path: &Path, losses: &Arc<Losses>) -> Result<Self> {
        let path = std::path::absolute(path).map_err(Error::unavailable)?;
        losses.check_over(&path)?;
        let named = File::at(path.clone());
        let connection = connect(&path)?;
        connection.set_prepared_statement_cache_capacity(32);
        let mode: String =
            connection.pragma_update_and_check(None, "journal_mode", "WAL", |row| row.get(0))?;
        if mode != "wal" {
            return Err(Error::unavailable(format!("expected the journal mode WAL, got {mode}")));
        }
        connection.pragma_update(None, "synchronous", "FULL")?;
        connection.pragma_update(None, "journal_size_limit", LOG_BYTES)?;
        // The first read creates the log of a new database.
        connection.query_row("PRAGMA schema_version", [], |_| Ok(()))?;
        let files = Files::of(named, losses.clone())?;
        losses.seal(&connection, &path)?;
        Ok(Self { connection, files, is_writing: false })
    }
}

/// Opens a connection whose end does not write the log into the file, which may be damaged.
fn connect(path: &Path) -> Result<rusqlite::Connection> {
    let flags = OpenFlags::default().difference(OpenFlags::SQLITE_OPEN_URI);
    // An absolute path is never read as a URI, however SQLite was built.
    let path = std::path::absolute(path).map_err(Error::unavailable)?;
    let connection = rusqlite::Connection::open_with_flags(path, flags)?;
    connection.busy_timeout(BUSY_TIME)?;
    // On macOS a plain sync leaves the data in the cache of the drive.
    connection.pragma_update(None, "fullfsync", true)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    Ok(connection)
}

impl Drop for Sqlite {
    fn drop(&mut self) {
        self.files.close(&self.connection);
    }
}

/// Writes a new file with what a database has at one moment, while others go on changing that.
pub(crate) fn copy(from: &Path, to: &Path) -> Result<()> {
    let to = std::path::absolute(to).map_err(Error::unavailable)?;
    let to = to.to_str().ok_or_else(|| Error::unavailable("expected a path in UTF-8"))?;
    connect(from)?.execute("VACUUM INTO ?1", [to])?;
    Ok(())
}

impl Connection for Sqlite {
    fn begin(&mut self, access: Access) -> Result<()> {
        self.files.check(&self.connection)?;
        self.is_writing = access == Access::Write;
        // A transaction that takes its write lock later would fail instead of waiting.
        Ok(self.connection.execute_batch(if self.is_writing { "BEGIN IMMEDIATE" } else { "BEGIN" })?)
    }

    fn run(&mut self, statements: &[Statement<'_>], each: EachRow<'_>) -> Result<()> {
        for statement @ Statement { sql, values, .. } in statements {
            let mut prepared = self.connection.prepare_cached(&sql.replace('$', "?"))?;
            for place in 0..values.iter().find_map(length).unwrap_or(1) {
                for (number, value) in (1_usize..).zip(values) {
                    prepared.raw_bind_parameter(number, at(value, place))?;
                }
                let mut rows = prepared.raw_query();
                while let Some(row) = rows.next()? {
                    statement.found(row, each)?;
                }
            }
        }
        Ok(())
    }

    fn commit(&mut self) -> Result<()> {
        if self.is_writing {
            self.files.renew_seal(&self.connection)?;
        }
        self.connection.execute_batch("COMMIT")?;
        self.files.check(&self.connection)
    }

    fn take_doubt(&mut self) -> bool {
        self.files.take_doubt()
    }
}

/// Counts the rows of these tables in a file, at one moment.
pub(crate) fn count_rows(path: &Path, tables: &[&str]) -> Result<u64> {
    let path = std::path::absolute(path).map_err(Error::unavailable)?;
    let connection = rusqlite::Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
    let counts: Vec<_> = tables.iter().map(|table| format!("(SELECT count(*) FROM {table})")).collect();
    let count: i64 = connection.query_row(&format!("SELECT {}", counts.join(" + ")), (), |row| row.get(0))?;
    Ok(count.unsigned_abs())
}

/// See [`crate::copies::last_use`]. A reader may leave an empty log behind, which therefore counts as none.
pub(crate) fn last_use(path: &Path) -> Result<LastUse> {
    // SQLite keeps the log beside the target of a symbolic link.
    let path = path.canonicalize().map_err(Error::unavailable)?;
    let mut log = path.clone().into_os_string();
    log.push("-wal");
    let has_log = std::fs::metadata(log).is_ok_and(|log| log.len() > 0);
    let connection = rusqlite::Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
    if !connection.prepare("SELECT 1 FROM sqlite_master WHERE name = 'posthouse_owner'")?.exists(())? {
        return Ok(LastUse::default());
    }
    Ok(connection.query_row("SELECT epoch, commits, renewed_ms = 0 FROM posthouse_owner", (), |row| {
        Ok(LastUse { epoch: row.get(0)?, commits: row.get(1)?, is_released: row.get(2)?, has_log })
    })?)
}

/// The length of a list.
fn length(value: &Value<'_>) -> Option<usize> {
    match value {
        Value::Int(_) | Value::Text(_) => None,
        Value::Ints(all) => Some(all.len()),
        Value::Texts(all) => Some(all.len()),
        Value::Blobs(all) => Some(all.len()),
    }
}

/// A value, or one place of a list.
fn at<'a>(value: &'a Value<'_>, place: usize) -> ValueRef<'a> {
    match value {
        Value::Int(number) => ValueRef::Integer(*number),
        Value::Text(text) => ValueRef::Text(text.as_bytes()),
        Value::Ints(all) => ValueRef::Integer(all[place]),
        Value::Texts(all) => ValueRef::Text(all[place].as_bytes()),
        Value::Blobs(all) => all[place].map_or(ValueRef::Null, ValueRef::Blob),
    }
}

impl Row for rusqlite::Row<'_> {
    fn int(&self, column: usize) -> i64 {
        match self.get_ref(column) {
            Ok(ValueRef::Integer(number)) => number,
            _ => 0,
        }
    }

    fn bytes(&self, column: usize) -> &[u8] {
        match self.get_ref(column) {
            Ok(ValueRef::Text(bytes) | ValueRef::Blob(bytes)) => bytes,
            _ => &[],
        }
    }
}
