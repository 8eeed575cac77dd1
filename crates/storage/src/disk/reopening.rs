//! A handle of a real file that takes no file descriptor while it is only read, now and then.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use super::real::RealDisk;
use super::{Access, Disk, DiskFile};

/// Opens its file for each read. From the first change on it stays open, so that a sync reports every failed write.
pub(super) struct Reopening {
    path: PathBuf,
    written: OnceLock<Arc<dyn DiskFile>>,
}

impl Reopening {
    pub(super) fn at(path: &Path) -> Arc<dyn DiskFile> {
        Arc::new(Self { path: path.to_owned(), written: OnceLock::new() })
    }

    fn for_reading(&self) -> io::Result<Arc<dyn DiskFile>> {
        self.written.get().cloned().map_or_else(|| RealDisk.open(&self.path, Access::Read), Ok)
    }

    fn for_writing(&self) -> io::Result<&Arc<dyn DiskFile>> {
        if let Some(file) = self.written.get() {
            return Ok(file);
        }
        let file = RealDisk.open(&self.path, Access::ReadWrite)?;
        Ok(self.written.get_or_init(|| file))
    }
}

impl DiskFile for Reopening {
    fn has_left(&self, path: &Path) -> bool {
        self.written.get().is_some_and(|file| file.has_left(path))
    }

    fn without_descriptor(&self, path: &Path) -> Option<Arc<dyn DiskFile>> {
        Some(Self::at(path))
    }

    fn write_at(&self, slices: &mut [IoSlice<'_>], offset: u64) -> io::Result<()> {
        self.for_writing()?.write_at(slices, offset)
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.for_reading()?.read_at(buf, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.for_writing()?.sync_data()
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.for_writing()?.allocate(len)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.for_writing()?.set_len(len)
    }

    fn size(&self) -> io::Result<u64> {
        self.for_reading()?.size()
    }
}
