//! Constructors of errors for damaged bytes.

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use crate::disk::DiskFile;
use crate::error::StorageError;
use crate::keys::{Key, KeyId, Keyring};

pub(crate) fn corrupt(
    path: &Path,
    offset: u64,
    what: &'static str,
    expected: impl Display,
    got: impl Display,
) -> StorageError {
    let (expected, got) = (expected.to_string(), got.to_string());
    StorageError::Corrupt { path: path.to_owned(), offset, what, expected, got }
}

/// A checksum did not match.
pub(crate) fn bad_crc(
    path: &Path,
    offset: u64,
    what: &'static str,
    stored: u32,
    computed: u32,
) -> StorageError {
    corrupt(path, offset, what, format_args!("{stored:#010x}"), format_args!("{computed:#010x}"))
}

/// Reads a whole run of bytes; a file that ends before is damaged, not unreadable.
pub(crate) fn read_exact(
    file: &dyn DiskFile,
    path: &Path,
    offset: u64,
    bytes: usize,
) -> Result<Vec<u8>, StorageError> {
    let mut buffer = vec![0; bytes];
    fill(file, path, offset, &mut buffer)?;
    Ok(buffer)
}

/// [`read_exact`] into a buffer.
pub(crate) fn fill(
    file: &dyn DiskFile,
    path: &Path,
    offset: u64,
    buffer: &mut [u8],
) -> Result<(), StorageError> {
    check_read(file.read_at(buffer, offset), buffer.len(), path, offset)
}

/// Checks that a read at `offset` has got all its `bytes`.
pub(crate) fn check_read(
    read: std::io::Result<usize>,
    bytes: usize,
    path: &Path,
    offset: u64,
) -> Result<(), StorageError> {
    let got = read.map_err(|e| StorageError::io_at("read", path, offset, e))?;
    if got < bytes {
        let (expected, got) = (format!("{bytes} bytes"), format!("{got} before the end"));
        return Err(corrupt(path, offset, "length", expected, got));
    }
    Ok(())
}

/// For `map_err`: the operating system failed to `action` the file.
pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> StorageError {
    move |source| StorageError::io(action, path, source)
}

/// A sealed unit did not open with its key.
pub(crate) fn altered(path: &Path, offset: u64, what: &'static str) -> StorageError {
    corrupt(path, offset, what, "what was encrypted", "other bytes")
}

/// Finds the key that an intact header names.
pub(crate) fn find_key(keys: Option<&Keyring>, key: KeyId, path: &Path) -> Result<Arc<Key>, StorageError> {
    keys.and_then(|keys| keys.get(key)).ok_or_else(|| StorageError::MissingKey { path: path.to_owned(), key })
}
