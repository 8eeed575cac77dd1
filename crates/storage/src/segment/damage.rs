//! Finds damaged blocks in durable files, and remembers them for whoever repairs them.

use std::collections::BTreeSet;

use posthouse_model::ids::{QueueId, Seq};

use super::{Class, Location, SegmentFile, SegmentId, SegmentStore, is_gone};
use crate::disk::Access;
use crate::error::StorageError;

/// Returns whether a failed read of a live block means damage. Otherwise the system lacks something, such as file
/// descriptors.
pub fn is_damage(error: &StorageError) -> bool {
    /// The error of a disk that cannot read a sector.
    const EIO: i32 = 5;
    match error {
        StorageError::Io { source, .. } => is_gone(error) || source.raw_os_error() == Some(EIO),
        _ => true,
    }
}

impl SegmentStore {
    /// Checks a block as the next start would find it. An open file would hide a damaged header, or its own deletion.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn verify(&self, location: &Location, queue: QueueId, first_seq: Seq) -> Result<(), StorageError> {
        self.noting_damage(location, || {
            let file = SegmentFile::open(&*self.disk, self.path(location), location.file, location.class)?;
            file.read(location, queue, first_seq)
        })?;
        // It may be that of a damaged file, which an operator has replaced.
        self.handles.lock().forget(location.file);
        Ok(())
    }

    /// Lets the next reads of a durable file reach the disk.
    pub fn drop_cache(&self, file: SegmentId) {
        // Those reads report an error.
        if let Ok(file) = self.disk.open(&self.durable_path(file), Access::Read) {
            file.drop_cache();
        }
    }

    /// Returns the durable files that have live blocks, in ascending order.
    pub fn live_files(&self) -> Vec<SegmentId> {
        self.files.lock().live()
    }

    /// Notes that a durable file may be damaged at an offset, which is 0 if it is not known.
    pub fn suspect(&self, file: SegmentId, offset: u32) {
        // A reader may have come after the file's deletion.
        if self.files.lock().size(file).is_some() {
            self.suspects.lock().insert((file, offset));
        }
    }

    /// Takes the files and offsets that have failed any read since the last call, or were missing at the start.
    pub fn take_suspects(&self) -> BTreeSet<(SegmentId, u32)> {
        std::mem::take(&mut *self.suspects.lock())
    }

    /// [Sets a durable file aside](Self::set_aside), and appends nothing more to it.
    pub fn condemn(&self, file: SegmentId) {
        self.set_aside(file);
        self.appenders.iter().for_each(|appender| appender.lock().leave(self, file));
    }

    pub(super) fn noting_damage<T>(
        &self,
        location: &Location,
        read: impl FnOnce() -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        read().inspect_err(|error| {
            if location.class == Class::Durable && is_damage(error) {
                self.suspect(location.file, location.offset);
            }
        })
    }
}
