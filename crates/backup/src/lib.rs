//! Backups as objects in a directory or in S3. A *target* has:
//!
//! ```text
//! backups/ID.json   one manifest for each backup, written last: see `manifest.rs`
//! objects/NAME      pieces of at most 16 MiB, which backups share: see `objects.rs`
//! locks/NAME        empty; who is writing or pruning: see `locks.rs`
//! receipts/ID_HOLD  a hold on tiered objects that ends with its backup: see `tiered/receipts.rs`
//! pending/ID_HOLD   the same for a backup that is being written
//! ```
//!
//! What the pieces mean is the business of `posthouse-storage` and `posthouse-node`. All calls block.
//!
//! [`tiered`] keeps the old messages of streams in such a place.

mod locks;
pub mod manifest;
mod objects;
mod pruning;
mod repository;
#[cfg_attr(not(feature = "stores"), path = "no_store.rs")]
mod store;
pub mod target;
#[cfg(test)]
#[cfg(feature = "stores")]
mod tests;
pub mod tiered;
mod upload;

pub use objects::{Digest, PIECE_BYTES};
pub use pruning::Pruned;
pub use repository::Repository;
pub use upload::Upload;

/// Whether this build can open targets.
pub const IS_BUILT: bool = cfg!(feature = "stores");

/// Why a backup cannot be written or read, in one line that shows no secret.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Error(pub String);

/// The result of a call.
pub type Result<T> = std::result::Result<T, Error>;

/// See [`Repository::report_delays`].
type Watcher = Box<dyn Fn(Option<&str>) + Send + Sync>;

/// Takes a range of an object; none if that is missing.
type OnRange = Box<dyn FnOnce(Result<Option<&[u8]>>) + Send>;

/// What a target is opened for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Purpose {
    /// Requests have a low priority, and outlast an outage.
    Backups,
    /// Clients wait for requests, and the callers repeat them.
    Streams,
}

/// Leaves the calling thread a tenth of the share that a thread of clients has. It must hold no lock that they need for
/// long.
pub fn yield_to_clients() {
    posthouse_platform::lower_thread_priority();
}

impl Error {
    /// An operator has ended the backup.
    pub fn cancelled() -> Self {
        Self("the backup was cancelled".to_owned())
    }
}
