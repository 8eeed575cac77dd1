//! The tables in which a database keeps queues and an outbox, in SQLite and PostgreSQL.
//!
//! One broker at a time owns the tables. It [claims](tables::Tables::claim) them, [reads](reading) its queues once, and
//! from then on only [commits](tables::Tables::commit) their [changes] and reads the [outbox]. All calls block.
//!
//! Names and bodies reach the database only as bound parameters.

pub mod address;
pub mod changes;
pub mod copies;
#[cfg(feature = "drivers")]
mod drivers;
pub mod error;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod libpq;
pub mod outbox;
pub mod reading;
pub mod schema;
mod script;
mod sql;
pub mod tables;
#[cfg(test)]
#[cfg(feature = "drivers")]
mod tests;

/// Whether this build can open databases.
pub const IS_BUILT: bool = cfg!(feature = "drivers");

/// What a build without them says.
pub const NOT_BUILT: &str = "this build has no databases";

/// Writes a new SQLite file with what another has at one moment, while that is in use.
///
/// # Errors
/// One of them cannot be read or written.
#[cfg_attr(not(feature = "drivers"), expect(unused_variables, reason = "nothing is copied"))]
pub fn copy_sqlite(from: &std::path::Path, to: &std::path::Path) -> error::Result<()> {
    #[cfg(feature = "drivers")]
    return drivers::sqlite::copy(from, to);
    #[cfg(not(feature = "drivers"))]
    Err(error::Error::unavailable(NOT_BUILT))
}

/// Counts the messages in the queues of an SQLite file, without changing it.
///
/// # Errors
/// It is missing, cannot be read, or lacks the tables.
pub fn count_in_sqlite(path: &std::path::Path) -> error::Result<u64> {
    count_rows(path, &["posthouse_messages"])
}

/// Like [`count_in_sqlite`], but also counts the rows of the outbox and the rejected rows.
///
/// # Errors
/// The file is missing, cannot be read, or lacks the tables.
pub fn count_kept_in_sqlite(path: &std::path::Path) -> error::Result<u64> {
    count_rows(path, &["posthouse_messages", "posthouse_outbox", "posthouse_rejected"])
}

#[cfg_attr(not(feature = "drivers"), expect(unused_variables, reason = "nothing is read"))]
fn count_rows(path: &std::path::Path, tables: &[&str]) -> error::Result<u64> {
    #[cfg(feature = "drivers")]
    return drivers::sqlite::count_rows(path, tables);
    #[cfg(not(feature = "drivers"))]
    Err(error::Error::unavailable(NOT_BUILT))
}
