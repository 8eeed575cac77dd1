//! A schema as operators give it and the broker stores it.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Bytes of a schema's text.
pub const SOURCE_BYTES_MAX: usize = 1 << 20;

/// The language of a schema.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Format {
    /// JSON Schema.
    Json,
    /// A `.proto` file.
    Protobuf,
    /// XML Schema 1.0.
    Xml,
}

/// The value of a parameter of the component `schema`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Definition {
    /// Its language.
    #[serde(rename = "type")]
    pub format: Format,
    /// Its text.
    pub source: String,
    /// The Protobuf message of bodies. It may be left out if the file has only one.
    #[serde(default)]
    pub message: Option<String>,
    /// Whether unknown Protobuf fields and values of enums are invalid.
    #[serde(default)]
    pub strict: bool,
}

impl Definition {
    /// Reads the stored form.
    ///
    /// # Errors
    /// A field is missing, unknown or mistyped, or does not go with the format.
    pub fn from_value(value: &Value) -> Result<Self, Mistake> {
        let mut read = Self::deserialize(value).map_err(|error| Mistake::new(None, error))?;
        if read.format != Format::Protobuf && (read.strict || read.message.is_some()) {
            return Err(Mistake::new(None, "expected message and strict only with the type protobuf"));
        }
        if read.source.len() > SOURCE_BYTES_MAX {
            let bytes = read.source.len();
            return Err(Mistake::new(
                None,
                format!("expected at most {SOURCE_BYTES_MAX} bytes, got {bytes}"),
            ));
        }
        if read.source.starts_with('\u{feff}') {
            read.source.remove(0);
        }
        Ok(read)
    }
}

/// Why a schema does not compile.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Mistake {
    /// The line of its source, from 1.
    pub line: Option<usize>,
    /// What is wrong.
    pub reason: String,
}

impl Mistake {
    pub(crate) fn new(line: Option<usize>, reason: impl ToString) -> Self {
        Self { line, reason: crate::violation::one_line(&reason.to_string()) }
    }
}

impl fmt::Display for Mistake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            Some(line) => write!(f, "line {line}: {}", self.reason),
            None => f.write_str(&self.reason),
        }
    }
}
