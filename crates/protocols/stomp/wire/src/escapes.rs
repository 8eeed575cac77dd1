//! Escapes in the names and values of headers.

use std::borrow::Cow;

use crate::Version;
use crate::error::{StompError, quoted};

/// Refuses a backslash that begins no escape.
pub(crate) fn check(text: &str) -> Result<(), StompError> {
    let mut rest = text;
    while let Some((_, after)) = rest.split_once('\\') {
        rest = after.strip_prefix(['n', 'r', 'c', '\\']).ok_or_else(|| {
            let got: String = after.chars().take(1).collect();
            StompError::malformed(format!(
                "expected n, r, c or a backslash after a backslash, got {}",
                quoted(&got)
            ))
        })?;
    }
    Ok(())
}

/// Replaces the escapes of a text that has passed [`check`].
pub(crate) fn read(text: &str) -> Cow<'_, str> {
    if !text.contains('\\') {
        return text.into();
    }
    let (mut plain, mut letters) = (String::with_capacity(text.len()), text.chars());
    while let Some(letter) = letters.next() {
        plain.push(match (letter == '\\').then(|| letters.next()).flatten() {
            Some('n') => '\n',
            Some('r') => '\r',
            Some('c') => ':',
            _ => letter,
        });
    }
    plain.into()
}

/// The part of a header's line.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    Name,
    Value,
}

/// Whether a text is certain to be written as it is.
#[inline]
pub(crate) fn is_plain(text: &[u8]) -> bool {
    text.iter().all(|byte| matches!(byte, b' '..=b'~') && !matches!(byte, b':' | b'\\'))
}

/// Appends a name or a value so that it stays one. 1.0 has no escapes, so only what would change the frame's structure
/// is escaped there. No version can carry NUL or invalid UTF-8, which become U+FFFD.
#[inline]
pub(crate) fn write(out: &mut Vec<u8>, text: &[u8], part: Part, version: Version) {
    if is_plain(text) {
        return out.extend_from_slice(text);
    }
    for letter in String::from_utf8_lossy(text).chars() {
        let mut buffer = [0; 4];
        let written = match letter {
            '\n' => "\\n",
            '\r' => "\\r",
            '\0' => "\u{fffd}",
            ':' if version > Version::V10 || part == Part::Name => "\\c",
            '\\' if version > Version::V10 => "\\\\",
            _ => letter.encode_utf8(&mut buffer),
        };
        out.extend_from_slice(written.as_bytes());
    }
}
