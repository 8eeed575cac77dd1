//! Definitions as the broker stores them, and why a document of them is refused. `posthouse_admin` imports and exports
//! such documents.

pub mod arguments;
pub mod conditions;
pub mod declarations;
pub mod records;

use posthouse_model::name::Name;
use posthouse_model::text::files::NotText;
use posthouse_storage::meta::MetaError;

/// Limit of a request with messages in bytes, and the lowest value of [`document_bytes_max`].
pub const MAX_BYTES: usize = 64 << 20;

/// Limit of an imported document in bytes: a quarter of the machine's memory. An export needs more than four times its
/// size in memory, so a machine imports whatever it can export. Only administrators send documents.
pub fn document_bytes_max() -> usize {
    let quarter = posthouse_platform::machine_memory_bytes().unwrap_or(0) / 4;
    MAX_BYTES.max(quarter.min(isize::MAX as u64) as usize)
}

/// Why definitions are refused.
#[derive(Debug, thiserror::Error)]
pub enum DefinitionsError {
    /// The document is too long.
    #[error("expected at most {most} bytes of definitions, got {0}", most = document_bytes_max())]
    TooLong(usize),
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
