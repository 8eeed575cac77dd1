//! Hands the keys of a data directory to all who use its disk. The disk itself encrypts nothing: files are reused, so
//! a stream cipher beneath it would repeat its keystream.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::{Access, Disk, DiskFile};
use crate::keys::Keyring;

/// Returns a disk whose [`Disk::keys`] are these.
pub fn with_keys(disk: impl Disk + 'static, keys: Option<Keyring>) -> Arc<dyn Disk> {
    match keys {
        Some(keys) => Arc::new(WithKeys { disk, keys }),
        None => Arc::new(disk),
    }
}

struct WithKeys<D> {
    disk: D,
    keys: Keyring,
}

impl<D: Disk> Disk for WithKeys<D> {
    fn open(&self, path: &Path, access: Access) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.open(path, access)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.create(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.sync_dir(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.disk.list(dir)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.disk.create_dir_all(dir)
    }

    fn free_space(&self, path: &Path) -> io::Result<u64> {
        self.disk.free_space(path)
    }

    fn keys(&self) -> Option<&Keyring> {
        Some(&self.keys)
    }
}
