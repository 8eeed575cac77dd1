//! Tells a copy over an SQLite file from a checkpoint. The log does not fit the copy, yet commits go on succeeding for
//! as long as they touch only pages of the log.
//!
//! The table `posthouse_seal` is always empty, so no checkpoint writes its page. With each commit the broker writes a
//! new number into the unused space of that page, directly into the file. No earlier copy has that number.
//! `VACUUM` and `.restore` remove it too, so a broken seal only means that the pages must be checked.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use posthouse_model::sync::Mutex;
use rusqlite::{Connection, ErrorCode, OptionalExtension};

use crate::error::{Error, Result};

const CREATE: &str = "CREATE TABLE IF NOT EXISTS posthouse_seal (stays_empty INTEGER CHECK (0))";

/// How a table's leaf page without rows begins.
const EMPTY_LEAF: [u8; 5] = [13, 0, 0, 0, 0];

/// The bytes at the start and at the end of a page that SQLite and its extensions may use.
const MARGINS: [u64; 2] = [16, 256];

/// How long a file must rest before a copy over it counts as complete.
const REST_TIME: Duration = Duration::from_millis(100);

/// Closing any descriptor of a file releases all locks that SQLite has on it in this process. So these stay open until
/// their files are deleted.
static DESCRIPTORS: Mutex<Vec<Arc<File>>> = Mutex::new(Vec::new());

fn descriptor(path: &Path) -> io::Result<Arc<File>> {
    let (mut all, wanted) = (DESCRIPTORS.lock(), fs::metadata(path)?);
    all.retain(|file| !file.metadata().is_ok_and(|found| found.nlink() == 0));
    if let Some(file) = all.iter().find(|file| is_same(file, &wanted)) {
        return Ok(file.clone());
    }
    let file = Arc::new(File::options().read(true).write(true).open(path)?);
    all.push(file.clone());
    Ok(file)
}

fn is_same(file: &File, other: &Metadata) -> bool {
    file.metadata().is_ok_and(|found| (found.dev(), found.ino()) == (other.dev(), other.ino()))
}

/// When a file was last changed, which `cp -p` cannot set back, and its size.
type Stamp = Option<(i64, i64, u64)>;

fn stamp_of(file: &File) -> Stamp {
    file.metadata().ok().map(|found| (found.ctime(), found.ctime_nsec(), found.len()))
}

/// Two numbers in the file. They are replaced in turn, so a copy just before a renewal still shows in the other.
struct Mark {
    page: i64,
    offset: u64,
    numbers: [[u8; 8]; 2],
    last: u64,
}

/// Shows that only checkpoints have written a file since its pages were checked.
pub(super) struct Seal {
    file: Arc<File>,
    /// None if a reader has kept the page in the log. Then any write breaks the seal.
    mark: Option<Mark>,
    stamp: Stamp,
}

impl Seal {
    /// Seals a database, and fails if it is damaged. If it `was_written` by another program, that must have ended.
    pub(super) fn new(connection: &Connection, path: &Path, was_written: bool) -> Result<Self> {
        let file = descriptor(path).map_err(Error::unavailable)?;
        let mut seal = Self { file, mark: None, stamp: None };
        seal.place(connection)?;
        if seal.mark.is_none() {
            // Neither the table nor the log may be written into a damaged file.
            seal.check_file(connection, was_written)?;
            connection.execute_batch(CREATE)?;
            connection.query_row("PRAGMA wal_checkpoint(PASSIVE)", [], |_| Ok(()))?;
            seal.place(connection)?;
        }
        seal.check_file(connection, was_written).map(|()| seal)
    }

    /// Writes the mark, if the file has its page.
    fn place(&mut self, connection: &Connection) -> Result<()> {
        // The lock keeps the page from getting another use.
        connection.execute_batch("BEGIN IMMEDIATE")?;
        let number = |sql| connection.query_row(sql, [], |row| row.get(0)).map(i64::unsigned_abs);
        let (size, last) = (number("PRAGMA page_size")?, number("SELECT random()")?);
        if let Some(page) = page_of(connection)? {
            let (start, mut head) = ((page.unsigned_abs() - 1).saturating_mul(size), [0; 5]);
            if self.file.read_exact_at(&mut head, start).is_ok() && head == EMPTY_LEAF {
                // A broker that waits for the same database most likely chooses another place.
                let offset = start + MARGINS[0] + last % (size - MARGINS[0] - MARGINS[1]) / 16 * 16;
                let numbers = [last.to_le_bytes(); 2];
                self.file.write_all_at(numbers.as_flattened(), offset).map_err(Error::unavailable)?;
                self.mark = Some(Mark { page, offset, numbers, last });
            }
        }
        self.stamp = stamp_of(&self.file);
        Ok(connection.execute_batch("ROLLBACK")?)
    }

    fn check_file(&self, connection: &Connection, must_rest: bool) -> Result<()> {
        // Checkpoints do not pass the snapshot of a transaction, so they soon leave the file alone.
        let _snapshot = connection.unchecked_transaction()?;
        for _ in 0..3 {
            let before = stamp_of(&self.file);
            connection.execute_batch("PRAGMA shrink_memory")?;
            check_pages(connection)?;
            if !must_rest {
                return Ok(());
            }
            std::thread::sleep(REST_TIME);
            if stamp_of(&self.file) == before {
                return Ok(());
            }
        }
        Err(Error::unavailable("another program keeps writing the file"))
    }

    pub(super) fn is_of(&self, path: &Path) -> bool {
        fs::metadata(path).is_ok_and(|found| is_same(&self.file, &found))
    }

    pub(super) fn is_intact(&self) -> bool {
        let Some(mark) = &self.mark else { return stamp_of(&self.file) == self.stamp };
        let mut found = [[0; 8]; 2];
        self.file.read_exact_at(found.as_flattened_mut(), mark.offset).is_ok() && found == mark.numbers
    }

    /// Empties the cache if the file was written. A copy that was made since the last commit has the mark, and only
    /// the count of commits in the file shows whether it lacks any.
    pub(super) fn refresh(&self, connection: &Connection) -> Result<()> {
        if stamp_of(&self.file) != self.stamp {
            connection.execute_batch("PRAGMA shrink_memory")?;
        }
        Ok(())
    }

    /// Writes the next number. Returns false if the seal is broken. The connection must have the write lock.
    pub(super) fn renew(&mut self, connection: &Connection) -> Result<bool> {
        let page = page_of(connection)?;
        if self.mark.as_ref().is_some_and(|mark| page != Some(mark.page)) || !self.is_intact() {
            return Ok(false);
        }
        if let Some(mark) = &mut self.mark {
            let next = mark.last + 1;
            let (bytes, turn) = (next.to_le_bytes(), next % 2);
            self.file.write_all_at(&bytes, mark.offset + 8 * turn).map_err(Error::unavailable)?;
            (mark.numbers[turn as usize], mark.last, self.stamp) = (bytes, next, stamp_of(&self.file));
        }
        Ok(true)
    }
}

fn page_of(connection: &Connection) -> Result<Option<i64>> {
    let sql = "SELECT rootpage FROM sqlite_master WHERE name = 'posthouse_seal' AND rootpage > 1";
    Ok(connection.prepare_cached(sql)?.query_row([], |row| row.get(0)).optional()?)
}

/// Fails unless all pages fit together, and the broker's indexes fit its tables.
fn check_pages(connection: &Connection) -> Result<()> {
    let checks = [
        "PRAGMA quick_check",
        "SELECT integrity_check FROM (SELECT name FROM sqlite_master WHERE type = 'table' \
         AND name LIKE 'posthouse%'), pragma_integrity_check(name)",
    ];
    for sql in checks {
        let findings = connection.prepare(sql).and_then(|mut check| {
            check.query_map([], |row| row.get(0))?.collect::<rusqlite::Result<Vec<String>>>()
        });
        match findings {
            Ok(findings) if findings.iter().any(|finding| is_damage(finding)) => return Err(damaged()),
            // The application's tables may need an extension.
            Err(error) if error.sqlite_error_code() != Some(ErrorCode::Unknown) => return Err(error.into()),
            _ => {}
        }
    }
    Ok(())
}

pub(super) fn damaged() -> Error {
    Error::unavailable(
        "the file is damaged or not a database, as after a copy over it while it was in use: close it in all other \
         programs, move it away with its -wal and -shm files, and restore it",
    )
}

/// An application's constraints do not matter, and neither do pages that are only wasted.
fn is_damage(finding: &str) -> bool {
    match finding.starts_with("*** in database") {
        true => finding.lines().skip(1).any(|line| !line.ends_with("never used")),
        false => finding.starts_with("wrong # of entries") || finding.contains("missing from index"),
    }
}
