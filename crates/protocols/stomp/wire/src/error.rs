//! Errors, as the frame ERROR carries them.

use std::borrow::Cow;
use std::str::FromStr;

/// Characters of a client's text that an error repeats.
const QUOTED_CHARS_MAX: usize = 100;

/// Why a frame is refused. The connection ends with it.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{summary}: {}", detail.trim_end())]
pub struct StompError {
    /// The header `message`. It is RabbitMQ's where that has the error, because programs match on it.
    pub summary: Cow<'static, str>,
    /// The body, which names the cause.
    pub detail: String,
}

impl StompError {
    /// Creates an error.
    #[cold]
    pub fn new(summary: impl Into<Cow<'static, str>>, detail: impl Into<String>) -> Self {
        Self { summary: summary.into(), detail: detail.into() }
    }

    /// A header has a value that it may not have.
    #[cold]
    pub fn invalid_header(name: &str, expected: &str, got: &str) -> Self {
        let detail = format!("expected the header {} to be {expected}, got {}", quoted(name), quoted(got));
        Self::new("Invalid header", detail)
    }

    /// A frame lacks a header.
    #[cold]
    pub fn missing_header(command: &str, name: &str) -> Self {
        let summary = match name {
            "destination" => "Missing destination",
            "transaction" => "Missing transaction",
            _ => "Missing header",
        };
        Self::new(summary, format!("expected {command} to have the header \"{name}\""))
    }

    /// The bytes are no frame.
    #[cold]
    pub(crate) fn malformed(detail: impl Into<String>) -> Self {
        Self::new("Malformed frame", detail)
    }
}

/// Returns the beginning of a client's text in quotes, with control characters escaped.
pub fn quoted(text: &str) -> String {
    match text.char_indices().nth(QUOTED_CHARS_MAX) {
        Some((end, _)) => format!("{:?}...", &text[..end]),
        None => format!("{text:?}"),
    }
}

/// Like [`quoted`], for the errors that have RabbitMQ's text.
pub fn single_quoted(text: &str) -> String {
    format!("'{}'", String::from_iter(text.chars().take(QUOTED_CHARS_MAX)).escape_debug())
}

/// Reads the value of a header as a number.
pub(crate) fn number<T: FromStr>(name: &str, value: &str, expected: &str) -> Result<T, StompError> {
    value.trim().parse().map_err(|_| StompError::invalid_header(name, expected, value))
}

/// Reads the value of a header as a truth value. Python's clients send it with a capital.
pub(crate) fn flag(name: &str, value: &str) -> Result<bool, StompError> {
    match value.trim() {
        word if word.eq_ignore_ascii_case("true") => Ok(true),
        word if word.eq_ignore_ascii_case("false") => Ok(false),
        _ => Err(StompError::invalid_header(name, "true or false", value)),
    }
}
