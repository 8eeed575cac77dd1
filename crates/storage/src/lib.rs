//! All files in the data directory: the log, the segments, checkpoints, the metadata store.

pub mod check;
pub mod checkpoint;
mod corrupt;
pub mod datadir;
pub mod disk;
pub mod encryption;
pub mod engine;
pub mod error;
mod fields;
mod format_spare;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub mod journal;
pub mod keys;
pub mod meta;
pub mod repairs;
pub mod reserve;
pub mod reset;
pub mod segment;
mod varint;
pub mod wal;

pub use error::StorageError;
