//! Hands the keys and the reserve of a data directory to all who use its disk. The disk itself encrypts nothing: files
//! are reused, so a stream cipher beneath it would repeat its keystream.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::{Access, Disk, DiskFile};
use crate::keys::Keyring;
use crate::reserve::Reserve;

/// Returns a disk whose [`Disk::keys`] are these.
pub fn with_keys(disk: impl Disk + 'static, keys: Option<Keyring>) -> Arc<dyn Disk> {
    match keys {
        Some(_) => Arc::new(WithKeys { disk, keys, reserve: None }),
        None => Arc::new(disk),
    }
}

/// As [`with_keys`], with a [`Disk::reserve`].
pub(crate) fn with_reserve(
    disk: impl Disk + 'static,
    keys: Option<Keyring>,
    reserve: Reserve,
) -> Arc<dyn Disk> {
    Arc::new(WithKeys { disk, keys, reserve: Some(reserve) })
}

struct WithKeys<D> {
    disk: D,
    keys: Option<Keyring>,
    reserve: Option<Reserve>,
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
        self.keys.as_ref()
    }

    fn reserve(&self) -> &Reserve {
        self.reserve.as_ref().unwrap_or_else(|| self.disk.reserve())
    }
}
