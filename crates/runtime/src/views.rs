//! Lets the control socket read the documents of the HTTP API, so that both show the same objects and numbers.

use std::fmt;
use std::sync::{Arc, OnceLock};

use posthouse_auth::authorities::Identity;
use serde_json::Value;

/// A document, or the HTTP status and the reason of its refusal.
pub type Viewed = Result<Value, (u16, String)>;

/// Reads the document at the parts of a path below `/api/`, with the parameters of a query.
type Reader = dyn Fn(Option<&Arc<Identity>>, &[&str], &[(&str, &str)]) -> Viewed + Send + Sync;

/// The documents of the HTTP API. No listener is needed.
#[derive(Default)]
pub struct Views(OnceLock<Box<Reader>>);

impl Views {
    /// Sets the source of the documents. Only the first call has an effect.
    pub fn serve(&self, reader: Box<Reader>) {
        let _ = self.0.set(reader);
    }

    /// Reads a document as a user, or without one as an administrator. Blocks while other nodes are asked.
    pub fn read(&self, user: Option<&Arc<Identity>>, path: &[&str], query: &[(&str, &str)]) -> Viewed {
        self.0.get().ok_or_else(|| (503, "the node is starting: try again".to_owned()))?(user, path, query)
    }
}

impl fmt::Debug for Views {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Views").finish_non_exhaustive()
    }
}
