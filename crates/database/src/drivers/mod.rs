//! Connections to the two kinds of database.

pub(crate) mod postgres;
pub(crate) mod sqlite;
mod sqlite_copies;
pub(crate) mod sqlite_files;
