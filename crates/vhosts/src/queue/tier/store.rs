//! What streams need of the store of their tiered parts. `posthouse_tiering` implements it.

use std::ops::Range;
use std::sync::Arc;

/// Whether this build has tiering.
pub const IS_BUILT: bool = cfg!(feature = "tiering");

/// Why a part of an object cannot be read.
#[derive(Debug)]
pub struct ReadError {
    /// One line that shows no secret.
    pub text: String,
    /// The object is missing or damaged, or its key is missing. Any other failure may pass by itself.
    pub is_lasting: bool,
}

/// Takes the result of a read, with one entry for each unit.
pub type OnRead = Box<dyn FnOnce(Vec<Result<Vec<u8>, ReadError>>) + Send>;

/// Reads objects by the handles that streams have recorded.
pub trait ObjectStore: Send + Sync {
    /// Begins to read these ranges of an object, without blocking.
    fn read(self: Arc<Self>, handle: &[u8], units: Vec<Range<u64>>, done: OnRead);

    /// The name of an object, for operators.
    fn name(&self, handle: &[u8]) -> String;
}
