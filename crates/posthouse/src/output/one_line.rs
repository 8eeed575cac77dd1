//! Escapes text chosen by clients: a line break or an escape sequence in a name must not forge output of the broker, or
//! control the operator's terminal.

use std::fmt::{self, Write};

use serde_json::Value;

/// Returns the text with control characters as escapes.
pub(crate) fn escaped(text: &str) -> String {
    let mut written = String::with_capacity(text.len());
    // Writing to a string does not fail.
    let _ = OneLine(&mut written).write_str(text);
    written
}

/// Returns a line of JSON without control characters. JSON itself demands escapes only for those below the space.
pub(crate) fn json_line(value: &Value) -> String {
    let mut line = String::new();
    for piece in value.to_string().split_inclusive(is_unwanted) {
        let plain = piece.trim_end_matches(is_unwanted);
        line += plain;
        line.extend(piece[plain.len()..].chars().map(|unwanted| format!("\\u{:04x}", u32::from(unwanted))));
    }
    line + "\n"
}

/// Writes control characters as escapes.
pub(crate) struct OneLine<W>(pub(crate) W);

impl<W: Write> Write for OneLine<W> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for piece in text.split_inclusive(is_unwanted) {
            let plain = piece.trim_end_matches(is_unwanted);
            self.0.write_str(plain)?;
            piece[plain.len()..]
                .chars()
                .try_for_each(|unwanted| write!(self.0, "{}", unwanted.escape_default()))?;
        }
        Ok(())
    }
}

/// Returns whether a character is a control character, or one that some viewers show as a line break.
fn is_unwanted(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}' | '\u{2029}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn characters_that_end_a_line_or_move_the_cursor_are_escaped() {
        for (text, expected) in [
            ("", ""),
            ("queue 'a b' \u{e9}\u{4e2d}", "queue 'a b' \u{e9}\u{4e2d}"),
            ("a\nb\r\n", "a\\nb\\r\\n"),
            ("\n\n", "\\n\\n"),
            ("\u{1b}[31mred\u{9b}2J\u{7f}\t", "\\u{1b}[31mred\\u{9b}2J\\u{7f}\\t"),
            ("a\u{2028}b\u{85}", "a\\u{2028}b\\u{85}"),
        ] {
            assert_eq!(escaped(text), expected, "{text:?}");
        }
    }
}
