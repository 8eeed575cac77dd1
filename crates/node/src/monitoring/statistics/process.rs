//! Memory, threads and files that the process uses, from Linux.

use crate::store::Store;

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
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        Self {
            memory_bytes: field(&status, "VmRSS:") * 1024,
            threads: field(&status, "Threads:"),
            files: open_files(),
            disk_free_bytes: store.free_space().unwrap_or_default(),
        }
    }
}

/// Returns the bytes that the process has in RAM and in swap space; none where that is unknown.
pub(crate) fn held_memory_bytes() -> Option<usize> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let bytes = (field(&status, "VmRSS:") + field(&status, "VmSwap:")) * 1024;
    usize::try_from(bytes).ok().filter(|bytes| *bytes > 0)
}

/// The number in a line of `/proc/self/status`; 0 where there is none.
fn field(status: &str, name: &str) -> u64 {
    let line = status.lines().find_map(|line| line.strip_prefix(name));
    line.and_then(|line| line.split_whitespace().next()?.parse().ok()).unwrap_or_default()
}

/// Linux 6.2 and later report the number of open files as the directory's size; earlier versions need a count.
fn open_files() -> u64 {
    const FILES: &str = "/proc/self/fd";
    match std::fs::metadata(FILES).map(|files| files.len()) {
        Ok(0) => std::fs::read_dir(FILES).map_or(0, |files| files.count() as u64),
        known => known.unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_is_read_by_name() {
        let status = "Name:\tposthouse\nVmHWM:\t   9 kB\nVmRSS:\t  2048 kB\nThreads:\t12\n";
        assert_eq!((field(status, "VmRSS:"), field(status, "Threads:"), field(status, "X:")), (2048, 12, 0));
    }

    #[test]
    fn this_process_has_files() {
        assert!(open_files() > 2);
    }
}
