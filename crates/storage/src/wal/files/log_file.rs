//! One file of the log: made with its full length, so that writing to it later needs no space.
//!
//! A released file is used again in this order: new header (number and salt) written and synced, which ends its old
//! content; then renamed; then the directory synced; only then taken. A crash in between leaves a file whose header
//! differs from its name; recovery goes by the header.

use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::disk::{Disk, DiskFile};
use crate::error::StorageError;
use crate::reserve::Purpose;
use crate::wal::log_format::{BATCH_ALIGN, FIRST_BATCH_AT, FileHeader, HEADER_COPY_AT, batch_file_bytes};

/// Sizes of the first file of an opened log on a disk without space for an ordinary one. They are enough for
/// acknowledgements and a checkpoint, which free space.
const STARTER_FILE_BYTES: [u64; 2] = [256 << 10, 16 << 10];

/// Full files that stay open. A log that is kept for an absent replica may have thousands.
const OPEN_FILES: usize = 32;

/// A file of the log, open.
#[derive(Clone)]
pub(in crate::wal) struct LogFile {
    pub(in crate::wal) path: PathBuf,
    pub(in crate::wal) header: FileHeader,
    /// Its length.
    pub(in crate::wal) bytes: u64,
    /// The number with which this process has created it, or 0. Reuse leaves earlier content behind the new.
    pub(in crate::wal) created_as: u64,
    /// How far this process has written to it, in any use.
    pub(in crate::wal) filled_bytes: u64,
    pub(in crate::wal) file: Arc<dyn DiskFile>,
}

/// Makes files.
#[derive(Clone)]
pub(in crate::wal) struct LogFileFactory {
    pub(in crate::wal) disk: Arc<dyn Disk>,
    pub(in crate::wal) dir: PathBuf,
    pub(in crate::wal) salt_seed: u64,
}

/// Returns the name of log file `number`.
pub(in crate::wal) fn file_name(number: u64) -> String {
    format!("{number:016}.log")
}

/// Returns the length of a file that holds one batch with `length` bytes of records.
pub(in crate::wal) fn file_bytes_for(length: u64) -> u64 {
    FIRST_BATCH_AT + batch_file_bytes(length)
}

/// Returns the bytes of records that one batch in a file of `file_bytes` bytes may have.
pub(in crate::wal) fn batch_limit(file_bytes: u64) -> u64 {
    file_bytes - FIRST_BATCH_AT - batch_file_bytes(0)
}

impl LogFileFactory {
    /// Creates a durable file of `bytes` bytes.
    pub(in crate::wal) fn create(&self, number: u64, bytes: u64) -> Result<LogFile, StorageError> {
        let path = self.dir.join(file_name(number));
        let result = self.create_at(&path, number, bytes);
        if result.is_err() {
            // If it cannot be removed, the next start uses or removes it.
            let _ = self.disk.remove(&path);
        }
        result
    }

    /// Makes a file to write to at once, of `bytes` bytes, or fewer on a full disk.
    pub(in crate::wal) fn starter(&self, number: u64, bytes: u64) -> Result<LogFile, StorageError> {
        for bytes in [bytes].into_iter().chain(STARTER_FILE_BYTES.map(|less| less.min(bytes))) {
            let purpose = if bytes > STARTER_FILE_BYTES[0] { Purpose::Growth } else { Purpose::Start };
            match self.disk.reserve().write(purpose, bytes, || self.create(number, bytes)) {
                Err(error) if error.is_disk_full() => {}
                made => return made,
            }
        }
        let [.., least] = STARTER_FILE_BYTES;
        Err(StorageError::NoRoom { dir: self.dir.clone(), bytes: least.min(bytes) })
    }

    fn create_at(&self, path: &Path, number: u64, bytes: u64) -> Result<LogFile, StorageError> {
        let file = self.disk.create(path).map_err(|error| StorageError::io("create", path, error))?;
        file.allocate(bytes).map_err(|error| StorageError::io_at("allocate", path, bytes, error))?;
        let header = self.header(number);
        let log_file =
            LogFile { path: path.to_owned(), header, bytes, created_as: number, filled_bytes: 0, file };
        log_file.write_header()?;
        self.sync_dir()?;
        Ok(log_file)
    }

    /// Gives a file whose content is no longer needed a new number and salt. After an error it may be tried again,
    /// with a later number.
    pub(in crate::wal) fn reuse(&self, file: &mut LogFile, number: u64) -> Result<(), StorageError> {
        file.header = self.header(number);
        file.write_header()?;
        let path = self.dir.join(file_name(number));
        self.disk.rename(&file.path, &path).map_err(|error| StorageError::io("rename", &file.path, error))?;
        file.path = path;
        self.sync_dir()
    }

    fn header(&self, number: u64) -> FileHeader {
        // Numbers are never reused, so salts are unique for any seed.
        let mut salt = self.salt_seed ^ number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        salt = (salt ^ (salt >> 31)).wrapping_mul(0x7fb5_d329_728e_a185);
        FileHeader { number, salt: salt ^ (salt >> 27) }
    }

    fn sync_dir(&self) -> Result<(), StorageError> {
        self.disk.sync_dir(&self.dir).map_err(|error| StorageError::io("sync", &self.dir, error))
    }
}

impl LogFile {
    /// Gives up the file's descriptor if it comes after too many `others`.
    pub(in crate::wal) fn kept_after(mut self, others: usize) -> Self {
        if others >= OPEN_FILES
            && let Some(file) = self.file.without_descriptor(&self.path)
        {
            self.file = file;
        }
        self
    }

    fn write_header(&self) -> Result<(), StorageError> {
        // The copy first, synced by itself: at every moment one of the two is whole. With it the first batch's
        // sector is cleared, which tells recovery that no batch was ever written here.
        let header = self.header.encode();
        let zeroes = [0; (FIRST_BATCH_AT - HEADER_COPY_AT) as usize];
        let rest = &zeroes[header.len()..];
        let no_batch = &zeroes[..BATCH_ALIGN as usize];
        self.write_synced(
            &mut [IoSlice::new(&header), IoSlice::new(rest), IoSlice::new(no_batch)],
            HEADER_COPY_AT,
        )?;
        self.write_synced(&mut [IoSlice::new(&header), IoSlice::new(rest)], 0)
    }

    fn write_synced(&self, slices: &mut [IoSlice<'_>], offset: u64) -> Result<(), StorageError> {
        let written = self.file.write_at(slices, offset);
        written.map_err(|error| StorageError::io_at("write", &self.path, offset, error))?;
        self.sync()
    }

    pub(in crate::wal) fn sync(&self) -> Result<(), StorageError> {
        self.file.sync_data().map_err(|error| StorageError::io("sync", &self.path, error))
    }
}
