//! The end of the log that recovery has read, but that may not be on disk.
//!
//! Data written by a killed process may exist only in the kernel's memory. The next process reads it and acts on it:
//! delivers messages, stages their settlements, continues at the positions after them. A loss of power would then lose
//! records that later ones depend on. So they are synced before they are used.
//!
//! They are written again and not only synced: after a failed sync the kernel may count the pages as clean and would
//! write nothing. The bytes are the same, so an incomplete write changes nothing.

use std::ops::Range;
use std::path::Path;

use posthouse_model::ids::Lsn;

use super::direct::Part;
use super::log_format::BatchHeader;
use super::read::scan::{Place, Source};
use crate::disk::{Access, Disk, DiskFile};
use crate::error::StorageError;

/// Bytes copied at once.
const RUN: u64 = 1 << 20;

/// Batches that may not be on disk, as recovery finds them, in order.
#[derive(Default)]
pub(super) struct UnsyncedBatches {
    batches: Vec<Batch>,
}

struct Batch {
    place: Place,
    bytes: u64,
    end: Lsn,
    parts: Vec<Part>,
}

impl UnsyncedBatches {
    /// Adds a batch. It proves that all batches below its durable position are on disk, so only those written between
    /// two syncs stay in the list.
    pub(super) fn note(&mut self, place: Place, header: &BatchHeader, parts: Vec<Part>) {
        self.batches.retain(|batch| batch.end > header.durable_before);
        if header.length > 0 {
            self.batches.push(Batch { place, bytes: header.file_bytes(), end: header.end(), parts });
        }
    }

    /// Writes them again and syncs their files, also the segments with their parts. `dir` is that of the log.
    pub(super) fn make_durable(
        &self,
        sources: &[Source],
        disk: &dyn Disk,
        dir: &Path,
    ) -> Result<(), StorageError> {
        let parts: Vec<&Part> = self.batches.iter().flat_map(|batch| &batch.parts).collect();
        for same_file in parts.chunk_by(|one, next| one.place.file == next.place.file) {
            let first = same_file[0].place;
            let Some(file) = first.open(disk, dir, Access::ReadWrite)? else { continue };
            let path = first.path(dir);
            for Part { place, length, .. } in same_file {
                rewrite(&*file, &path, place.extent(*length))?;
            }
            file.sync_data().map_err(|error| StorageError::io("sync", &path, error))?;
        }
        for batch in &self.batches {
            let (file, at) = (&sources[batch.place.source].log_file, batch.place.offset);
            rewrite(&*file.file, &file.path, at..at + batch.bytes)?;
        }
        let mut files: Vec<usize> = self.batches.iter().map(|batch| batch.place.source).collect();
        files.dedup();
        files.into_iter().try_for_each(|source| sources[source].log_file.sync())
    }
}

/// Writes the bytes of a range again, as far as the file has them.
fn rewrite(file: &dyn DiskFile, path: &Path, range: Range<u64>) -> Result<(), StorageError> {
    let mut buffer = vec![0; range.end.saturating_sub(range.start).min(RUN) as usize];
    for at in range.clone().step_by(RUN as usize) {
        let run = &mut buffer[..(range.end - at).min(RUN) as usize];
        let read = file.read_at(run, at).map_err(|error| StorageError::io_at("read", path, at, error))?;
        if read == 0 {
            break;
        }
        file.write_all_at(&run[..read], at).map_err(|error| StorageError::io_at("write", path, at, error))?;
    }
    Ok(())
}
