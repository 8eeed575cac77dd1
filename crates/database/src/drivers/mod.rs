//! Connections to the two kinds of database.

pub(crate) mod postgres;
pub(crate) mod sqlite;
pub(crate) mod sqlite_files;
mod sqlite_seal;
