//! Definitions as the broker stores them, and why a document of them is refused. `posthouse_admin` imports and exports
//! such documents.

pub mod arguments;
pub mod conditions;
pub mod declarations;
pub mod records;

use posthouse_model::name::Name;
use posthouse_model::text::files::NotText;
use posthouse_queue::topology::amount::{QUEUE_BYTES, ROUTE_BYTES};
use posthouse_storage::meta::MetaError;

/// Limit of a request with messages in bytes, and the lowest value of [`document_bytes_max`].
pub const MAX_BYTES: usize = 64 << 20;

/// An import takes so many times the size of its document in memory.
const IMPORT_FACTOR: u64 = 6;

/// Limit of an imported document in bytes: a sixth of the machine's memory. An export and the definitions that it is
/// made of take as much memory as their import. Only administrators send documents.
pub fn document_bytes_max() -> usize {
    let part = posthouse_platform::machine_memory_bytes().unwrap_or(0) / IMPORT_FACTOR;
    MAX_BYTES.max(part.min(isize::MAX as u64) as usize)
}

/// Returns the machine's memory without what this process holds beside a document of so many bytes.
pub fn memory_for_import(document_bytes: usize) -> u64 {
    let held = posthouse_platform::own_usage().map_or(0, |usage| usage.resident_bytes);
    memory_at_start().saturating_sub(held.saturating_sub(document_bytes as u64))
}

/// Returns the memory for an import at the start. What the process holds does not count, because a broker that has
/// started with a document must start with it again.
pub fn memory_at_start() -> u64 {
    posthouse_platform::machine_memory_bytes().unwrap_or(u64::MAX)
}

/// Checks that a document with so many bytes, queues and other objects can be imported within `free` bytes of memory.
///
/// # Errors
/// The import needs more, and the document exceeds [`MAX_BYTES`].
pub fn check_memory(
    bytes: usize,
    (queues, others): (usize, usize),
    free: u64,
) -> Result<(), DefinitionsError> {
    let of_objects = queues as u64 * QUEUE_BYTES as u64 + others as u64 * ROUTE_BYTES as u64;
    let needed = bytes as u64 * IMPORT_FACTOR + of_objects;
    if bytes <= MAX_BYTES || needed <= free {
        Ok(())
    } else {
        Err(DefinitionsError::NoMemory { needed, free })
    }
}

/// Why definitions are refused.
#[derive(Debug, thiserror::Error)]
pub enum DefinitionsError {
    /// The document is too long.
    #[error("expected at most {most} bytes of definitions, got {0}", most = document_bytes_max())]
    TooLong(usize),
    /// The import would exhaust the machine's memory.
    #[error(
        "the import needs about {needed} bytes of memory, but {free} are free; \
         import one virtual host at a time, or add memory"
    )]
    NoMemory {
        /// The estimate in bytes.
        needed: u64,
        /// The bytes that the import may take.
        free: u64,
    },
    /// It is in another encoding.
    #[error("definitions: {0}")]
    NotText(#[from] NotText),
    /// It is empty.
    #[error("expected definitions as a JSON object, got an empty file")]
    Empty,
    /// It is not JSON.
    #[error("expected definitions as a JSON object, got {got} at line {line} column {column}")]
    NotJson {
        /// The mistake; shows nothing of the document.
        got: String,
        /// Line, from 1.
        line: usize,
        /// Column, from 1.
        column: usize,
    },
    /// Its objects are of one virtual host, and none is named to import them into.
    #[error(
        "these definitions were exported from one virtual host: name the one to import them into, as in \
         \"posthouse ctl import_definitions -p VHOST FILE\""
    )]
    OfOneVhost,
    /// Everything is to be imported into one virtual host, but the document has several.
    #[error("expected definitions of one virtual host to import into '{0}', got those of several")]
    OfSeveralVhosts(Name),
    /// It has mistakes, or conflicts with the broker's definitions. Nothing was changed.
    #[error("{}{}", .0.first().map_or("", String::as_str), and_more(.0.len()))]
    Invalid(Vec<String>),
    /// An object could not be imported; those before it in the document's order were.
    #[error("{0}; the definitions before it are imported")]
    Stopped(String),
    /// The definitions are applied but cannot be persisted.
    #[error("the definitions are imported but not persisted: {0}")]
    Meta(#[from] MetaError),
}

/// The suffix for the first of several mistakes.
fn and_more(mistakes: usize) -> String {
    match mistakes {
        0 | 1 => String::new(),
        all => format!(" (the first of {all} mistakes)"),
    }
}

impl DefinitionsError {
    /// Every mistake that was found, a line each; at most a hundred, and then how many more there are.
    pub fn mistakes(&self) -> &[String] {
        match self {
            Self::Invalid(mistakes) => mistakes,
            _ => &[],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_document_needs_memory_for_its_bytes_and_its_objects() {
        let fits =
            |mib: usize, queues, free_mib: u64| check_memory(mib << 20, (queues, 0), free_mib << 20).is_ok();
        assert_eq!([fits(100, 0, 600), fits(100, 0, 599)], [true, false]);
        assert_eq!([fits(100, 1_000_000, 2000), fits(100, 1_000_000, 1000)], [true, false]);
        assert!(fits(64, 500_000, 0), "release 0.4 accepts this size");
    }
}
