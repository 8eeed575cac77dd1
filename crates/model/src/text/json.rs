//! Limits of JSON that clients send. A tree of values takes up to 90 times the bytes of its text, so the text is
//! measured first. Large documents are read one entry at a time.

use serde_json::{Map, Value};

/// Levels of objects and lists. The parser's own limit is 128, and stored values get a few more levels.
pub const DEPTH_MAX: usize = 100;

/// Objects and lists in a tree. An object takes over 600 bytes.
pub const CONTAINERS_MAX: usize = 20_000;

/// Values in a tree, and fields of an object that is read one field at a time.
pub const VALUES_MAX: usize = 250_000;

/// Why a text was not parsed.
#[derive(Debug, thiserror::Error)]
pub enum JsonError {
    /// It is beyond a limit.
    #[error("expected JSON with at most {most} {what}, got more")]
    TooMany {
        /// What was counted.
        what: &'static str,
        /// The limit.
        most: usize,
    },
    /// It is no JSON.
    #[error("invalid JSON: {0}")]
    Invalid(#[from] serde_json::Error),
}

/// Parses a text into a tree.
///
/// # Errors
/// It is invalid, or beyond one of this module's limits.
pub fn parse(text: &[u8]) -> Result<Value, JsonError> {
    parse_scaled(text, 1)
}

/// Like [`parse`], with `factor` times as many objects, lists and values.
///
/// # Errors
/// As for [`parse`].
pub fn parse_scaled(text: &[u8], factor: usize) -> Result<Value, JsonError> {
    let (mut containers, mut values) = (0, 0);
    for (depth, mark) in marks(text) {
        containers += usize::from(mark != b',');
        values += 1;
        within(depth, DEPTH_MAX, "levels")?;
        within(containers, factor * CONTAINERS_MAX, "objects and lists")?;
        within(values, factor * VALUES_MAX, "values")?;
    }
    Ok(serde_json::from_slice(text)?)
}

/// Counts the entries of the outermost object or list, whatever they contain.
///
/// # Errors
/// There are more than `most`.
pub fn check_entries(text: &[u8], most: usize) -> Result<(), JsonError> {
    within(marks(text).filter(|(depth, _)| *depth == 1).take(most + 1).count(), most, "entries")
}

fn within(count: usize, most: usize, what: &'static str) -> Result<(), JsonError> {
    if count <= most { Ok(()) } else { Err(JsonError::TooMany { what, most }) }
}

/// The brackets and commas after which a value may begin, each with the level of that value.
fn marks(mut text: &[u8]) -> impl Iterator<Item = (usize, u8)> {
    let mut depth = 0_usize;
    std::iter::from_fn(move || {
        loop {
            match *text.split_off_first()? {
                mark @ (b'{' | b'[' | b',') => {
                    depth += usize::from(mark != b',');
                    return Some((depth, mark));
                }
                b'}' | b']' => depth = depth.saturating_sub(1),
                b'"' => text = after_string(text)?,
                _ => {}
            }
        }
    })
}

fn after_string(mut text: &[u8]) -> Option<&[u8]> {
    loop {
        let at = memchr::memchr2(b'"', b'\\', text)?;
        if text[at] == b'"' {
            return text.get(at + 1..);
        }
        text = text.get(at + 2..)?;
    }
}

/// Builds an object; of fields with one name, the last stays. `collect` would compile a sort for each caller.
pub fn object_of(fields: impl IntoIterator<Item = (String, Value)>) -> Map<String, Value> {
    let mut object = Map::new();
    for (name, value) in fields {
        object.insert(name, value);
    }
    object
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn each_limit_is_named() {
        let list = |entry: &str, count| format!("[{}]", vec![entry; count].join(","));
        let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
        for (at_limit, beyond, named) in [
            (nested(DEPTH_MAX), nested(DEPTH_MAX + 1), "100 levels"),
            (list("{}", CONTAINERS_MAX - 1), list("{}", CONTAINERS_MAX), "20000 objects and lists"),
            (list("1", VALUES_MAX), list("1", VALUES_MAX + 1), "250000 values"),
        ] {
            assert!(parse(at_limit.as_bytes()).is_ok(), "{named}");
            let refusal = parse(beyond.as_bytes()).unwrap_err().to_string();
            assert_eq!(refusal, format!("expected JSON with at most {named}, got more"));
        }
    }

    proptest! {
        #[test]
        fn inner_marks_are_no_entries(texts in prop::collection::vec(r#"[\[\]{},"\\a]{0,9}"#, 1..9)) {
            let text = texts.iter().map(|text| json!({text: [text, 1]})).collect::<Value>().to_string();
            prop_assert!(check_entries(text.as_bytes(), texts.len()).is_ok());
            prop_assert!(check_entries(text.as_bytes(), texts.len() - 1).is_err());
        }

        #[test]
        fn any_text_is_read_as_by_the_parser(text in r#"[\[\]{},:"\\1]{0,12}"#) {
            prop_assert_eq!(parse(text.as_bytes()).ok(), serde_json::from_str::<Value>(&text).ok());
        }
    }
}
