//! Why a body does not match a schema.

use std::fmt;

/// Bytes of a field or a reason. Both may quote a body, and end up in a header.
const TEXT_BYTES_MAX: usize = 300;

/// The first thing that is wrong with a body.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// The offending field: a JSON pointer, a path of XML elements, or Protobuf's names with dots. Empty for the whole
    /// body.
    pub field: String,
    /// What is wrong with it.
    pub reason: String,
}

impl Violation {
    /// Shortens both texts to one line.
    pub fn new(field: &str, reason: impl ToString) -> Self {
        Self { field: one_line(field), reason: one_line(&reason.to_string()) }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.field.as_str() {
            "" => f.write_str(&self.reason),
            field => write!(f, "{field}: {}", self.reason),
        }
    }
}

/// Cuts a text, and replaces what a log line or a string of MQTT cannot have.
pub(crate) fn one_line(text: &str) -> String {
    let kept = &text[..text.floor_char_boundary(TEXT_BYTES_MAX)];
    kept.replace(char::is_control, " ") + if kept.len() < text.len() { "..." } else { "" }
}
