//! Files that a standby copies as a whole. The next copy is written beside the last, and later takes its place.

use std::io::ErrorKind;
use std::path::PathBuf;

use super::Mirror;
use crate::corrupt::io;
use crate::engine::restoring::{Result, write_file};

impl Mirror {
    fn new_path(&self, name: &str) -> PathBuf {
        self.store.dir.join(format!("{name}.new"))
    }

    /// Writes the next copy of a file in a subdirectory, whose pieces `read` passes to its sink.
    ///
    /// # Errors
    /// `read` fails, or the file cannot be written.
    pub fn write_new_file(
        &self,
        name: &str,
        read: impl FnOnce(&mut dyn FnMut(&[u8]) -> Result<()>) -> Result<()>,
    ) -> Result<()> {
        write_file(&self.new_path(name), read)
    }

    /// Makes the next copy the file.
    ///
    /// # Errors
    /// The disk has failed.
    pub fn take_new_file(&self, name: &str) -> Result<()> {
        let (disk, path) = (&self.store.disk, self.store.dir.join(name));
        let renamed = disk.rename(&self.new_path(name), &path);
        Ok(renamed
            .and_then(|()| disk.sync_dir(path.parent().unwrap_or(&path)))
            .map_err(io("replace", &path))?)
    }

    /// Deletes the next copy, if there is one.
    ///
    /// # Errors
    /// The disk has failed.
    pub fn discard_new_file(&self, name: &str) -> Result<()> {
        let path = self.new_path(name);
        match self.store.disk.remove(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(io("remove", &path)(error).into()),
            _ => Ok(()),
        }
    }
}
