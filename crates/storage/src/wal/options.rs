//! Settings of a log.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::time::Duration;

use super::{DirectTarget, Marking};
use crate::error::StorageError;

/// Settings of a log.
#[derive(Clone, Debug)]
pub struct WalOptions {
    /// Bytes per file, 16 KiB to 2 GiB, a multiple of 4096. A record that does not fit gets a file of its own size.
    pub file_bytes: u64,
    /// Bytes per file until the log is busy, at least 16 KiB, a multiple of 4096; at most `file_bytes` are used.
    pub small_file_bytes: u64,
    /// When the log fills a file in less time, its next files are large enough to last so long.
    pub busy_fill: Duration,
    /// Files in the ring, at least 4. A checkpoint is wanted when more than half of them wait for one.
    pub ring_files: usize,
    /// Files made ahead of the one being written, at least 1: on a full disk the log continues in them.
    pub reserve_files: usize,
    /// With more bytes than so many files hold, [`Wal::is_congested`](super::Wal::is_congested) is true until the owner
    /// releases some.
    pub max_files: usize,
    /// Bytes that the owner may keep for absent replicas. The log is not congested below twice as many.
    pub kept_bytes: u64,
    /// Bytes of records per batch, at most 1 GiB; a larger record is a batch by itself.
    pub batch_bytes: u64,
    /// Bytes that may be staged and not yet durable before [`Wal::is_congested`](super::Wal::is_congested) is true.
    pub staging_bytes: u64,
    /// How long settlements may stay staged while nothing else is.
    pub settle_delay: Duration,
    /// How long relaxed records may be written without being synced.
    pub sync_delay: Duration,
    /// How long to wait on a full disk before trying again.
    pub retry: Duration,
    /// Source of the files' salts.
    pub salt_seed: u64,
    /// Whether threads write the log. Without them, as in simulations, its owner calls [`Wal::turn`](super::Wal::turn).
    pub has_threads: bool,
    /// What the log records about its end. A data directory chooses that itself.
    pub marking: Marking,
    /// Where large packs go instead of into the log's files. A data directory sets that itself.
    pub direct: Option<DirectTarget>,
}

impl Default for WalOptions {
    fn default() -> Self {
        Self {
            file_bytes: 64 * 1024 * 1024,
            small_file_bytes: 1024 * 1024,
            busy_fill: Duration::from_secs(10),
            ring_files: 8,
            reserve_files: 2,
            max_files: 64,
            kept_bytes: 0,
            batch_bytes: 4 * 1024 * 1024,
            staging_bytes: 32 * 1024 * 1024,
            settle_delay: Duration::from_millis(10),
            sync_delay: Duration::from_millis(100),
            retry: Duration::from_secs(1),
            salt_seed: RandomState::new().build_hasher().finish(),
            has_threads: true,
            marking: Marking::Off,
            direct: None,
        }
    }
}

impl WalOptions {
    /// The bytes of files above which the log is congested.
    pub(super) fn max_bytes(&self) -> u64 {
        (self.max_files as u64 * self.file_bytes).max(self.kept_bytes.saturating_mul(2))
    }

    /// The sizes that ordinary files can have, ascending.
    pub(super) fn file_sizes(&self) -> impl Iterator<Item = u64> + use<> {
        let largest = self.file_bytes;
        let next = move |&bytes: &u64| (bytes < largest).then(|| largest.min(2 * bytes));
        std::iter::successors(Some(self.small_file_bytes.min(largest)), next)
    }

    /// The size of files for a log that has filled one of `bytes` bytes in this time.
    pub(super) fn file_bytes_after(&self, bytes: u64, time: Duration) -> u64 {
        let lasts =
            |size: &u64| time.as_nanos() * u128::from(*size) >= self.busy_fill.as_nanos() * u128::from(bytes);
        self.file_sizes().find(lasts).unwrap_or(self.file_bytes)
    }

    /// Checks the settings.
    ///
    /// # Errors
    /// [`StorageError::Setting`] names the first value that is out of range.
    pub fn check(&self) -> Result<(), StorageError> {
        let rules: [(&'static str, &str, u64, bool); 6] = [
            (
                "log file bytes",
                "a multiple of 4096 from 16384 to 2147483648",
                self.file_bytes,
                (16_384..=1 << 31).contains(&self.file_bytes) && self.file_bytes.is_multiple_of(4096),
            ),
            (
                "log small file bytes",
                "a multiple of 4096 from 16384",
                self.small_file_bytes,
                self.small_file_bytes >= 16_384 && self.small_file_bytes.is_multiple_of(4096),
            ),
            ("log ring files", "at least 4", self.ring_files as u64, self.ring_files >= 4),
            ("log reserve files", "at least 1", self.reserve_files as u64, self.reserve_files >= 1),
            (
                "log files at most",
                "more than the ring's",
                self.max_files as u64,
                self.max_files > self.ring_files,
            ),
            (
                "log batch bytes",
                "1 to 1073741824",
                self.batch_bytes,
                (1..=1 << 30).contains(&self.batch_bytes),
            ),
        ];
        match rules.into_iter().find(|rule| !rule.3) {
            None => Ok(()),
            Some((name, expected, got, _)) => {
                Err(StorageError::Setting { name, expected: expected.to_owned(), got })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_grow_until_they_last_long_enough() {
        let options = WalOptions { file_bytes: 48 << 20, ..WalOptions::default() };
        assert!(options.file_sizes().map(|bytes| bytes >> 20).eq([1, 2, 4, 8, 16, 32, 48]));
        let mib_after = |ms| options.file_bytes_after(1 << 20, Duration::from_millis(ms)) >> 20;
        assert_eq!([10_000, 9_999, 700, 10, 0].map(mib_after), [1, 2, 16, 48, 48]);
    }
}
