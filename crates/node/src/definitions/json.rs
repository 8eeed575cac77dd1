//! Parses the bytes of a file into the sections of a document. Tolerates the encodings that editors and shells produce,
//! and reports invalid JSON in plain words.

use posthouse_model::text::files;
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::error::Category;
use serde_json::{Map, Value};

use super::{DefinitionsError, MAX_BYTES, Notes};

/// The sections of a document by name.
#[derive(Debug, Default)]
pub(super) struct Sections {
    pub(super) all: Map<String, Value>,
    /// Names that occur more than once.
    pub(super) twice: Vec<String>,
}

/// Parses a document. Lines above it, such as the banner that `rabbitmqctl` prints for an export, are noted and
/// skipped.
pub(super) fn parse(document: &[u8], left_out: &mut Notes) -> Result<Sections, DefinitionsError> {
    if document.len() > MAX_BYTES {
        return Err(DefinitionsError::TooLong(document.len()));
    }
    let text = files::decode(document)?;
    if text.trim().is_empty() {
        return Err(DefinitionsError::Empty);
    }
    let start = start_of_object(&text);
    if start > 0 {
        left_out.note("the lines before the first '{'".to_owned());
    }
    let lines_before = text[..start].matches('\n').count();
    serde_json::from_str(&text[start..]).map_err(|error| DefinitionsError::NotJson {
        got: cause(&error),
        line: error.line() + lines_before,
        column: error.column(),
    })
}

/// Finds the start of the first line that begins with a brace; 0 if the text starts as JSON or has no such line.
fn start_of_object(text: &str) -> usize {
    if text.trim_start().starts_with(['{', '[', '"']) {
        return 0;
    }
    let mut start = 0;
    for line in text.split_inclusive('\n') {
        if line.trim_start().starts_with('{') {
            return start;
        }
        start += line.len();
    }
    0
}

/// Describes the error without quoting the file, which contains password hashes.
fn cause(error: &serde_json::Error) -> String {
    match error.classify() {
        Category::Eof => "the end of the file: it is cut off".to_owned(),
        Category::Data => "another value".to_owned(),
        Category::Io | Category::Syntax => {
            let said = error.to_string();
            let said = said.split(" at line ").next().unwrap_or_default();
            match said {
                "trailing comma" => "a comma after the last element".to_owned(),
                "trailing characters" => "more text after the last '}'".to_owned(),
                "key must be a string" => "a name that is not in double quotes".to_owned(),
                said => format!("a syntax error ({said})"),
            }
        }
    }
}

impl<'de> Deserialize<'de> for Sections {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Object;

        impl<'de> Visitor<'de> for Object {
            type Value = Sections;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Sections, A::Error> {
                let mut sections = Sections::default();
                while let Some((name, value)) = map.next_entry::<String, Value>()? {
                    if sections.all.contains_key(&name) {
                        sections.twice.push(name);
                    } else {
                        sections.all.insert(name, value);
                    }
                }
                Ok(sections)
            }
        }

        deserializer.deserialize_map(Object)
    }
}
