//! Memory, threads and files that the process uses.

use posthouse_platform::{open_files, own_usage};
use posthouse_vhosts::store::Store;

/// Resources in use.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ProcessCounts {
    /// Bytes of memory that are in RAM.
    pub memory_bytes: u64,
    /// Threads.
    pub threads: u64,
    /// Open files and sockets.
    pub files: u64,
    /// Bytes that may still be written to the disk of the data directory.
    pub disk_free_bytes: u64,
}

impl ProcessCounts {
    /// Reads them. Free disk space is 0 without a data directory.
    pub(super) fn now(store: &Store) -> Self {
        let usage = own_usage().unwrap_or_default();
        Self {
            memory_bytes: usage.resident_bytes,
            threads: usage.threads.unwrap_or_default(),
            files: open_files().unwrap_or_default(),
            disk_free_bytes: store.free_space().unwrap_or_default(),
        }
    }
}
