//! Reads and completes a copy of an SQLite file that no broker has claimed yet.

use std::path::Path;

use posthouse_model::ids::Seq;

use crate::address::Address;
use crate::changes::Changes;
use crate::error::Result;
use crate::script::Script;
use crate::sql::{Access, Statement, Value};
use crate::tables::{Login, Tables};

/// What the original's owner has left in a copy.
#[derive(Default, Debug)]
pub struct OwnerState {
    /// The keys and values of its own notes.
    pub notes: Vec<(Vec<u8>, Vec<u8>)>,
    /// See [`Claim::next_seq`](crate::tables::Claim::next_seq).
    pub next_seq: Seq,
}

fn open(path: &Path) -> Tables {
    Tables::new(Login { address: Address::Sqlite(path.to_owned()), password_file: None }, || false)
}

/// Reads the state of the owner. It is empty if the original had no tables yet.
///
/// # Errors
/// The file cannot be read.
pub fn read_owner(path: &Path) -> Result<OwnerState> {
    open(path).transact(Access::Read, |connection| {
        let tables = Statement::new("SELECT 1 FROM sqlite_master WHERE name = 'posthouse_owner'", []);
        if connection.collect(tables, |_| ())?.is_empty() {
            return Ok(OwnerState::default());
        }
        let notes =
            Statement::new("SELECT key, value FROM posthouse_notes WHERE vhost = '' AND queue = ''", []);
        let notes = connection.collect(notes, |row| (row.bytes(0).to_vec(), row.bytes(1).to_vec()))?;
        let next_seq = Statement::new("SELECT next_seq FROM posthouse_owner", []);
        let next_seq = connection.collect(next_seq, |row| row.int(0).unsigned_abs())?.pop().unwrap_or(0);
        Ok(OwnerState { notes, next_seq })
    })
}

/// Makes all of these changes or none, as that owner would have.
///
/// # Errors
/// The file cannot be written.
pub fn amend(path: &Path, changes: &Changes<'_>) -> Result<()> {
    let mut tables = open(path);
    let mut script = Script::new(tables.dialect(), false);
    let next_seq = Value::Int(changes.next_seq() as i64);
    script.push(Statement::new("UPDATE posthouse_owner SET next_seq = max(next_seq, $1)", [next_seq]));
    changes.add_statements(&mut script);
    tables.transact(Access::Write, |connection| connection.execute(&script.statements))
}

/// How the last owner has left a file.
#[derive(Clone, Copy, Default, Debug)]
pub struct LastUse {
    /// The epoch of the last claim; 0 if there was none.
    pub epoch: u32,
    /// The commits since that claim.
    pub commits: i64,
    /// Whether the owner has [released](Tables::release) that claim, after which it commits nothing.
    pub is_released: bool,
    /// Whether a `-wal` file with content lies beside the file.
    pub has_log: bool,
}

/// Reads how the last owner has left a file, and changes neither the file nor its log.
///
/// # Errors
/// The file cannot be read.
#[cfg_attr(not(feature = "drivers"), expect(unused_variables, reason = "only a driver reads"))]
pub fn last_use(path: &Path) -> Result<LastUse> {
    #[cfg(feature = "drivers")]
    return crate::drivers::sqlite::last_use(path);
    #[cfg(not(feature = "drivers"))]
    Err(crate::error::Error::unavailable(crate::NOT_BUILT))
}
