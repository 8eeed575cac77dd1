//! Memory, threads and files of the process: usage and limits.

use posthouse_statistics::history::History;
use posthouse_statistics::process::ProcessCounts;
use rustix::process::{Resource, getrlimit};
use serde_json::{Map, Value};

use crate::measures::{self, Measure};
use crate::series::Series;

/// The kernel's limit of open files, used when the process has none.
const FILES_MAX: u64 = 1 << 20;

/// The resources of the process.
pub(crate) const MEASURES: &[Measure<ProcessCounts>] = &[
    ("mem_used", |counts| counts.memory_bytes),
    ("proc_used", |counts| counts.threads),
    ("fd_used", |counts| counts.files),
    ("disk_free", |counts| counts.disk_free_bytes),
];

/// Adds the fields of a node in `nodes`: usage with rates, and limits.
pub(crate) fn put(object: &mut Map<String, Value>, history: &History<ProcessCounts>, series: Option<Series>) {
    measures::put(object, std::iter::once(history), MEASURES, series);
    object.insert("fd_total".to_owned(), files_max().into());
    object.insert("proc_total".to_owned(), threads_max().into());
}

/// Returns the limit of open files.
pub(crate) fn files_max() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(FILES_MAX)
}

/// Returns the limit of threads.
pub(crate) fn threads_max() -> u64 {
    let machine = posthouse_platform::machine_threads_max().unwrap_or(u64::from(u32::MAX));
    getrlimit(Resource::Nproc).current.unwrap_or(machine).min(machine)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_has_limits_of_files_and_threads() {
        assert!(files_max() > 2 && threads_max() > 1);
    }
}
