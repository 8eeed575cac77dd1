//! The end of the log that recovery has read, but that may not be on disk.
//!
//! Data written by a killed process may exist only in the kernel's memory. The next process reads it and acts on it:
//! delivers messages, stages their settlements, continues at the positions after them. A loss of power would then lose
//! records that later ones depend on. So they are synced before they are used.
//!
//! They are written again and not only synced: after a failed sync the kernel may count the pages as clean and would
//! write nothing. The bytes are the same, so an incomplete write changes nothing.

use posthouse_model::ids::Lsn;

use super::log_format::BatchHeader;
use super::read::scan::{Place, Source};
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
}

impl UnsyncedBatches {
    /// Adds a batch. It proves that all batches below its durable position are on disk, so only those written between
    /// two syncs stay in the list.
    pub(super) fn note(&mut self, place: Place, header: &BatchHeader) {
        self.batches.retain(|batch| batch.end > header.durable_before);
        if header.length > 0 {
            self.batches.push(Batch { place, bytes: header.file_bytes(), end: header.end() });
        }
    }

    /// Writes them again and syncs their files.
    pub(super) fn make_durable(&self, sources: &[Source]) -> Result<(), StorageError> {
        for batch in &self.batches {
            rewrite(&sources[batch.place.source], batch)?;
        }
        let mut files: Vec<usize> = self.batches.iter().map(|batch| batch.place.source).collect();
        files.dedup();
        files.into_iter().try_for_each(|source| sources[source].log_file.sync())
    }
}

fn rewrite(source: &Source, batch: &Batch) -> Result<(), StorageError> {
    let file = &source.log_file;
    let mut buffer = vec![0; batch.bytes.min(RUN) as usize];
    let mut at = batch.place.offset;
    let end = at + batch.bytes;
    while at < end {
        let run = &mut buffer[..(end - at).min(RUN) as usize];
        file.file
            .read_exact_at(run, at)
            .map_err(|error| StorageError::io_at("read", &file.path, at, error))?;
        file.file
            .write_all_at(run, at)
            .map_err(|error| StorageError::io_at("write", &file.path, at, error))?;
        at += run.len() as u64;
    }
    Ok(())
}
