//! How the log, the segments and the checkpoints access files: [`Disk`] and [`DiskFile`], with a real
//! ([`real::RealDisk`]) and a simulated (`sim::SimDisk`, for tests) implementation.
//!
//! Positional reads and writes only, no memory mapping: a full or failing disk must cause an [`io::Error`], never a
//! signal. Errors carry no path; the caller knows it and adds it, with the offset.

mod in_memory;
pub mod real;
mod reopening;
#[cfg(any(test, feature = "testing"))]
pub mod sim;
mod with_keys;

use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

pub(crate) use in_memory::InMemory;
pub use with_keys::with_keys;
pub(crate) use with_keys::with_reserve;

use crate::keys::Keyring;
use crate::reserve::{self, Reserve};

/// Bytes that background work writes between two syncs. A sync of the log waits behind them, for 4 ms at 125 MB/s.
/// With fewer, the file system's own records would be a noticeable share of what is written.
pub(crate) const PACE_BYTES: u64 = 512 << 10;

/// The access mode of an opened file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// Reading only; the file is never changed.
    Read,
    /// Reading and writing.
    ReadWrite,
}

/// A file system. Paths are passed on as they are; entries become durable only by [`Disk::sync_dir`].
pub trait Disk: Send + Sync {
    /// Opens an existing file; `NotFound` when there is none.
    fn open(&self, path: &Path, access: Access) -> io::Result<Arc<dyn DiskFile>>;

    /// Makes a new, empty file for reading and writing; `AlreadyExists` when there is one.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// Renames a file, replacing what was at `to`. Atomic; durable after `sync_dir` of its directory.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file. Open handles keep working.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Returns when every creation, rename and removal in `dir` is durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Names of the files (not directories) in `dir`, sorted; names that are not UTF-8 are left out.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Makes `dir` and its parents, durably; no error when they exist.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;

    /// Returns the bytes that an unprivileged process may still allocate on the file system that holds `path`.
    fn free_space(&self, path: &Path) -> io::Result<u64>;

    /// Returns the keys with which its users seal what they write; none if they write in the clear.
    fn keys(&self) -> Option<&Keyring> {
        None
    }

    /// Returns the space that its users may fall back on when it is full.
    fn reserve(&self) -> &Reserve {
        &reserve::NONE
    }
}

/// An open file. Methods take `&self`: positions are arguments, so one handle serves many threads.
pub trait DiskFile: Send + Sync {
    /// Tells the system that it need not keep the file's synced bytes in memory.
    fn drop_cache(&self) {}

    /// Tells the system that these bytes will be read, and not those that follow them, so that it may begin now.
    fn begin_reading(&self, _range: Range<u64>) {}

    /// Tells the system that bytes which were just written will be synced, so that it may begin now.
    fn begin_writeback(&self, _range: Range<u64>) {}

    /// Whether it is known that `path` no longer leads to this file.
    fn has_left(&self, _path: &Path) -> bool {
        false
    }

    /// Fails if the file has left `path`. A sync succeeds even then, although no start will ever find the file.
    fn check_place(&self, path: &Path) -> io::Result<()> {
        match self.has_left(path) {
            true => Err(io::Error::other("the file was deleted, moved or replaced while in use")),
            false => Ok(()),
        }
    }

    /// Returns a handle that takes no file descriptor until the file is changed, if this one takes one. The file must
    /// stay at `path` until then.
    fn without_descriptor(&self, _path: &Path) -> Option<Arc<dyn DiskFile>> {
        None
    }

    /// Writes all bytes of `slices`, in order, starting at `offset`. The slices are consumed. After an error any part
    /// of them may have been written.
    fn write_at(&self, slices: &mut [IoSlice<'_>], offset: u64) -> io::Result<()>;

    /// Reads up to `buf.len()` bytes at `offset`; fewer only at the end of the file, 0 past it.
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize>;

    /// As one [`Self::read_at`] into the two buffers laid end to end.
    fn read_both_at(&self, first: &mut [u8], second: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut both = vec![0; first.len() + second.len()];
        let read = self.read_at(&mut both, offset)?;
        first.copy_from_slice(&both[..first.len()]);
        second.copy_from_slice(&both[first.len()..]);
        Ok(read)
    }

    /// Returns when everything written is durable, and the length with it. After an error it is unknown which writes
    /// are durable, and a later success proves nothing.
    fn sync_data(&self) -> io::Result<()>;

    /// Reserves space for the first `len` bytes and extends the file to at least `len`; new bytes read as zero.
    /// `StorageFull` when there is not enough; the file may then have grown in part.
    fn allocate(&self, len: u64) -> io::Result<()>;

    /// Cuts or extends the file to `len` bytes; new bytes read as zero and are not reserved.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Returns the file's length in bytes.
    fn size(&self) -> io::Result<u64>;

    /// Fills `buf` from `offset`; `UnexpectedEof` when the file ends before.
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        if self.read_at(buf, offset)? == buf.len() {
            Ok(())
        } else {
            Err(io::ErrorKind::UnexpectedEof.into())
        }
    }

    /// Writes one run of bytes at `offset`.
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_at(&mut [IoSlice::new(bytes)], offset)
    }
}
