//! The one error of this crate.

use std::io;
use std::path::{Path, PathBuf};

use crate::keys::KeyId;

/// An error of storage. Every variant about a file names it, and the byte offset where one applies.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// The operating system refused an operation.
    #[error("cannot {action} {}{}: {source}", path.display(), at(*offset))]
    Io {
        /// The operation as a verb: "write", "sync".
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// Byte offset, where the operation has one.
        offset: Option<u64>,
        /// The system's error.
        source: io::Error,
    },
    /// Bytes on disk are damaged.
    #[error("{} is damaged{}: {what}: expected {expected}, got {got}", path.display(), at(Some(*offset)))]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// Byte offset of the damage.
        offset: u64,
        /// The damaged part of the format.
        what: &'static str,
        /// A description of valid bytes.
        expected: String,
        /// The bytes found.
        got: String,
    },
    /// A file was written by a newer Posthouse.
    #[error(
        "{} has format version {got}, expected at most {expected}: it was written by a newer Posthouse",
        path.display()
    )]
    UnsupportedVersion {
        /// The file.
        path: PathBuf,
        /// The newest version this build reads.
        expected: u32,
        /// The version found.
        got: u32,
    },
    /// A file was written by a build between two releases.
    #[error(
        "{} has an unreleased variant of format version {version}: {problem}: it cannot be read",
        path.display()
    )]
    Unreleased {
        /// The file.
        path: PathBuf,
        /// The version in the file.
        version: u32,
        /// The difference from that version.
        problem: &'static str,
    },
    /// A part of a data directory is missing that other parts refer to.
    #[error(
        "data directory {} is incomplete: {missing} is missing, found {found}: restore the missing part, or move \
         the remaining files away to discard all messages",
        dir.display()
    )]
    Incomplete {
        /// The data directory.
        dir: PathBuf,
        /// The missing part.
        missing: &'static str,
        /// The parts found.
        found: String,
    },
    /// The disk is so full that not even the smallest log file can be made.
    #[error(
        "no space for a log file in {}: free at least {bytes} bytes on its file system and restart; no data is lost",
        dir.display()
    )]
    NoRoom {
        /// The log's directory.
        dir: PathBuf,
        /// Bytes with which a start is certain to succeed.
        bytes: u64,
    },
    /// A setting is out of range.
    #[error("setting {name}: expected {expected}, got {got}")]
    Setting {
        /// The setting's name.
        name: &'static str,
        /// The valid range.
        expected: String,
        /// The value given.
        got: u64,
    },
    /// A read requested a part of the log that was already released.
    #[error("log position {lsn} was released")]
    Released {
        /// The position.
        lsn: u64,
    },
    /// The log has records that only a node of a cluster can replay.
    #[error(
        "the log has records of replication group {group}: this data directory belongs to a node of a cluster"
    )]
    Replicated {
        /// The first group found.
        group: u16,
    },
    /// A replication group has committed changes of queues that this build cannot read.
    #[error(
        "replication group {group} has changes of queues that this version cannot read: they were written by a newer \
         Posthouse"
    )]
    UnknownChanges {
        /// The group.
        group: u16,
    },
    /// Something is sealed with a key that is not there. That never counts as damage.
    #[error(
        "{} is encrypted with the key {key}, which is not among the given keys: check encryption.key_file",
        path.display()
    )]
    MissingKey {
        /// The file or the data directory.
        path: PathBuf,
        /// The key.
        key: KeyId,
    },
    /// An encrypted data directory is opened without any key.
    #[error("{} is encrypted: set encryption.key_file or encryption.key_command", dir.display())]
    NoKeys {
        /// The data directory.
        dir: PathBuf,
    },
    /// A batch cannot be unpacked, or a tiered one not be read. The text names the stream and the offsets.
    #[error("{0}")]
    Unpack(String),
    /// An image for a backup lacks changes, and must be taken again.
    #[error("the image of the data directory is incomplete: {0}")]
    Image(String),
    /// Storage stopped for good after an earlier error; nothing more becomes durable.
    #[error("storage has stopped: {reason}")]
    Stopped {
        /// The error that stopped it.
        reason: String,
    },
}

impl StorageError {
    /// The reason of [`Self::Image`] when a snapshot was installed. Other nodes get it as text.
    pub const REPLACED: &str = "a replica was replaced meanwhile";

    /// An [`StorageError::Io`] without an offset.
    pub fn io(action: &'static str, path: &Path, source: io::Error) -> Self {
        Self::Io { action, path: path.to_owned(), offset: None, source }
    }

    /// An [`StorageError::Io`] at a byte offset.
    pub fn io_at(action: &'static str, path: &Path, offset: u64, source: io::Error) -> Self {
        Self::Io { action, path: path.to_owned(), offset: Some(offset), source }
    }

    /// Returns whether the cause may end by itself, and nothing was lost: the disk was full, or no file descriptor was
    /// left.
    pub fn is_transient(&self) -> bool {
        self.is_disk_full() || self.is_out_of_files()
    }

    /// Returns whether the process, or the machine, may open no more files for now.
    pub fn is_out_of_files(&self) -> bool {
        use rustix::io::Errno;
        let limits = [Errno::MFILE.raw_os_error(), Errno::NFILE.raw_os_error()];
        matches!(self, Self::Io { source, .. } if source.raw_os_error().is_some_and(|os| limits.contains(&os)))
    }

    /// Returns whether the disk, or the user's share of it, is full.
    pub fn is_disk_full(&self) -> bool {
        use io::ErrorKind::{QuotaExceeded, StorageFull};
        matches!(self, Self::Io { source, .. } if matches!(source.kind(), StorageFull | QuotaExceeded))
    }
}

fn at(offset: Option<u64>) -> String {
    offset.map(|offset| format!(" at offset {offset}")).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_name_file_offset_expected_and_got() {
        let error = StorageError::io_at("write", Path::new("wal/1.log"), 512, io::Error::other("boom"));
        assert_eq!(error.to_string(), "cannot write wal/1.log at offset 512: boom");
        let error = StorageError::Corrupt {
            path: "a".into(),
            offset: 7,
            what: "record checksum",
            expected: "1".into(),
            got: "2".into(),
        };
        assert_eq!(error.to_string(), "a is damaged at offset 7: record checksum: expected 1, got 2");
        let full = StorageError::io("allocate", Path::new("x"), io::ErrorKind::StorageFull.into());
        assert!(full.is_disk_full() && !error.is_disk_full());
        let out_of_files = |os| StorageError::io("create", Path::new("x"), io::Error::from_raw_os_error(os));
        assert!(
            [23, 24]
                .into_iter()
                .all(|os| out_of_files(os).is_out_of_files() && out_of_files(os).is_transient())
        );
        assert!(
            full.is_transient()
                && !full.is_out_of_files()
                && !error.is_transient()
                && !out_of_files(5).is_transient()
        );
    }
}
