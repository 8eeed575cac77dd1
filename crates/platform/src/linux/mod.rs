//! Linux.

mod machine;
mod poller;
mod process;

use std::fs::File;
use std::io;
use std::num::NonZero;
use std::ops::Range;
use std::os::fd::AsFd;
use std::path::Path;
use std::time::Duration;

pub use machine::{machine_memory_bytes, machine_threads_max};
pub use poller::Poller;
pub use process::{cpu_time, open_files, own_usage, usage};
use rustix::fs::{Advice, AtFlags, CWD, FallocateFlags, StatxFlags};
use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::time::{ClockId, clock_gettime};

/// Reads a monotonic clock that also runs while the machine is suspended.
#[inline]
pub fn steady_time() -> Duration {
    clock_gettime(ClockId::Boottime).try_into().unwrap_or_default()
}

/// Reserves space for the first `len` bytes of a file, and extends it to at least that length. Returns false, and
/// changes nothing, if the file system has no such operation.
///
/// # Errors
/// There is not enough space, or the disk fails.
pub fn allocate(file: &File, len: u64) -> io::Result<bool> {
    match rustix::fs::fallocate(file, FallocateFlags::empty(), 0, len) {
        Ok(()) => Ok(true),
        Err(Errno::OPNOTSUPP) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Returns the device and the inode that a path leads to, if the system tells.
///
/// It does not ask for the file's times. After that, Linux 6.13 and later give the next write a new time, and so
/// change the inode, which some file systems then write with the next sync.
pub fn identity_of(path: &Path) -> Option<(u64, u64)> {
    let found = rustix::fs::statx(CWD, path, AtFlags::empty(), StatxFlags::INO).ok()?;
    Some((rustix::fs::makedev(found.stx_dev_major, found.stx_dev_minor), found.stx_ino))
}

/// Advises the kernel to drop a file from the page cache.
pub fn drop_cache(file: &File) {
    let _ = rustix::fs::fadvise(file, 0, None, Advice::DontNeed);
}

/// Has the kernel begin to read exactly these bytes into the page cache, and does not wait for the disk. A read that
/// finds its pages there, or on their way, makes the kernel read nothing ahead.
pub fn begin_reading(file: &File, range: Range<u64>) {
    /// The kernel cuts each advice to what it would read ahead, which is at least this much by default.
    const STEP: u64 = 128 << 10;
    const PAGE: u64 = 4 << 10;
    for start in (range.start - range.start % PAGE..range.end).step_by(STEP as usize) {
        let _ = rustix::fs::fadvise(file, start, NonZero::new(STEP.min(range.end - start)), Advice::WillNeed);
    }
}

/// Has the kernel begin to write bytes that were just changed, and does not wait for the disk.
pub fn begin_writeback(file: &File, range: Range<u64>) {
    // rustix lacks `sync_file_range`. This advice begins the same writes, and drops only pages that are clean by then.
    if let Some(bytes) = NonZero::new(range.end.saturating_sub(range.start)) {
        let _ = rustix::fs::fadvise(file, range.start, Some(bytes), Advice::DontNeed);
    }
}

/// Raises the soft limit of open files as far as is allowed.
pub fn raise_files_limit() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
}

/// Turns off transparent huge pages of 2 MiB, which the allocator asks for: with them a freed chunk of messages beside
/// one in use is not returned to the kernel, and a page that is used again is zeroed as a whole. When the call fails,
/// memory use is higher and nothing else happens.
pub fn use_small_pages() {
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// Asks that the calling thread get a tenth of the usual share of a busy processor.
pub fn lower_thread_priority() {
    let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), 10);
}

/// Has the kernel close a TCP connection whose peer accepts none of its output for this long. Other sockets stay as
/// they are.
pub fn limit_stalled_output(socket: &impl AsFd, time: Option<Duration>) {
    let _ = socket2::SockRef::from(socket).set_tcp_user_timeout(time);
}

#[cfg(test)]
mod tests {
    #[test]
    fn huge_pages_are_off() {
        super::use_small_pages();
        assert!(rustix::thread::transparent_huge_pages_are_disabled().unwrap());
    }
}
