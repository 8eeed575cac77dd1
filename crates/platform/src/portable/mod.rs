//! The fallbacks for macOS and other Unix systems.

mod poller;

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

pub use poller::Poller;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::time::{ClockId, clock_gettime};
use sysinfo::{Pid, Process, ProcessRefreshKind, ProcessesToUpdate, System};

use crate::Usage;

/// The limit of open files that macOS always grants. Its hard limit is "unlimited", which it does not honour.
const OPEN_MAX: u64 = 10_240;

/// Reads the monotonic clock. On macOS it also runs while the machine is suspended.
pub fn steady_time() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().unwrap_or_default()
}

/// Returns false: the caller must write zeroes. The usual imitation of `fallocate` on macOS truncates a longer file.
pub fn allocate(_file: &File, _len: u64) -> io::Result<bool> {
    Ok(false)
}

/// Returns the device and the inode that a path leads to, if the system tells.
pub fn identity_of(path: &Path) -> Option<(u64, u64)> {
    path.metadata().ok().map(|found| (found.dev(), found.ino()))
}

/// Leaves the page cache to the kernel.
pub fn drop_cache(_file: &File) {}

/// Leaves reading ahead to the kernel.
pub fn begin_reading(_file: &File, _range: Range<u64>) {}

/// Leaves the time of writing to the kernel.
pub fn begin_writeback(_file: &File, _range: Range<u64>) {}

/// Raises the soft limit of open files as far as is allowed.
pub fn raise_files_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let current = current.map(|files| files.max(maximum.unwrap_or(OPEN_MAX)));
    let _ = setrlimit(Resource::Nofile, Rlimit { current, maximum });
}

/// Does nothing, as there are no transparent huge pages to turn off.
pub fn use_small_pages() {}

/// Does nothing, as a priority would concern the whole process.
pub fn lower_thread_priority() {}

/// Leaves a stalled connection to the timeouts of the system.
pub fn limit_stalled_output(_socket: &impl AsFd, _time: Option<Duration>) {}

/// Returns the bytes of RAM.
pub fn machine_memory_bytes() -> Option<u64> {
    let mut system = System::new().ok()?;
    system.refresh_memory();
    Some(system.total_memory()).filter(|bytes| *bytes > 0)
}

/// Returns none: only the limit of the process is known.
pub fn machine_threads_max() -> Option<u64> {
    None
}

/// Returns what this process holds.
pub fn own_usage() -> Option<Usage> {
    usage(std::process::id())
}

/// Returns what a process holds; none if it does not run.
pub fn usage(pid: u32) -> Option<Usage> {
    Some(Usage { resident_bytes: measure(pid, Process::memory)?, swapped_bytes: None, threads: None })
}

/// Returns the user and system time of all threads of a process.
pub fn cpu_time(pid: u32) -> Option<Duration> {
    measure(pid, Process::accumulated_cpu_time).map(Duration::from_millis)
}

/// Returns the number of files and sockets that this process has open.
pub fn open_files() -> Option<u64> {
    Some(std::fs::read_dir("/dev/fd").ok()?.count() as u64)
}

fn measure(pid: u32, figure: fn(&Process) -> u64) -> Option<u64> {
    let (mut system, pid) = (System::new().ok()?, Pid::from_u32(pid));
    let wanted = ProcessRefreshKind::nothing().without_tasks().with_memory().with_cpu();
    system.refresh_processes_specifics(ProcessesToUpdate::Some(&[pid]), false, wanted);
    system.process(pid).map(figure)
}
