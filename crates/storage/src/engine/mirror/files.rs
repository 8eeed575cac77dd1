//! Files that a standby copies as a whole. Each copy is `NAME.NUMBER`, and a [commit](Mirror::commit) of its number
//! makes it the one that counts.

use std::io::ErrorKind;
use std::path::PathBuf;

use super::Mirror;
use crate::corrupt::io;
use crate::engine::restoring::{Result, write_file};

impl Mirror {
    fn path_of_copy(&self, name: &str, number: u64) -> PathBuf {
        self.store.dir.join(format!("{name}.{number}"))
    }

    /// Writes a copy of a file in a subdirectory, whose pieces `read` passes to its sink.
    ///
    /// # Errors
    /// `read` fails, or the file cannot be written.
    pub fn write_copy(
        &self,
        (name, number): (&str, u64),
        read: impl FnOnce(&mut dyn FnMut(&[u8]) -> Result<()>) -> Result<()>,
    ) -> Result<()> {
        write_file(&self.path_of_copy(name, number), read)
    }

    /// Deletes the copies of a file, but for one.
    ///
    /// # Errors
    /// The disk has failed.
    pub fn delete_copies(&self, name: &str, kept: Option<u64>) -> Result<()> {
        let (disk, file) = (&self.store.disk, self.store.dir.join(name));
        let Some(dir) = file.parent().filter(|dir| dir.exists()) else { return Ok(()) };
        for path in disk.list(dir).map_err(io("list", dir))?.iter().map(|name| dir.join(name)) {
            if path.with_extension("") == file
                && kept.is_none_or(|kept| path != self.path_of_copy(name, kept))
            {
                disk.remove(&path).map_err(io("remove", &path))?;
            }
        }
        Ok(())
    }

    /// Makes a copy the file itself, unless an interrupted promotion has done that.
    ///
    /// # Errors
    /// The disk has failed.
    pub fn take_copy(&self, name: &str, number: u64) -> Result<()> {
        let (disk, path) = (&self.store.disk, self.store.dir.join(name));
        match disk.rename(&self.path_of_copy(name, number), &path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(io("replace", &path)(error).into()),
            _ => Ok(disk.sync_dir(path.parent().unwrap_or(&path)).map_err(io("sync", &path))?),
        }
    }
}
