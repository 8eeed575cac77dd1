//! Decodes text files: editors and shells on Windows save UTF-16, or a byte order mark before UTF-8.

use std::borrow::Cow;

/// The byte order mark that some programs put before UTF-8.
pub const UTF_8_MARK: &[u8] = b"\xef\xbb\xbf";

/// Why bytes are no text.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NotText {
    /// Neither UTF-8 nor marked as UTF-16.
    #[error("expected UTF-8, got other bytes in line {line}; save the file as UTF-8")]
    Utf8 {
        /// The line, from 1.
        line: usize,
    },
    /// Damaged UTF-16.
    #[error("expected UTF-16, got half a character; save the file as UTF-8")]
    Utf16,
}

/// Decodes UTF-8 or UTF-16 without its byte order mark. UTF-16 may lack the mark if it begins with an ASCII character,
/// as JSON and TOML do.
///
/// # Errors
/// When the bytes are in another encoding, or damaged.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    match bytes {
        [0xef, 0xbb, 0xbf, text @ ..] => utf8(text),
        [0xff, 0xfe, text @ ..] => utf16(text, u16::from_le_bytes),
        [0xfe, 0xff, text @ ..] => utf16(text, u16::from_be_bytes),
        [1..=0x7f, 0, ..] => utf16(bytes, u16::from_le_bytes),
        [0, 1..=0x7f, ..] => utf16(bytes, u16::from_be_bytes),
        _ => utf8(bytes),
    }
}

fn utf8(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    let line = |valid: usize| bytes[..valid].iter().filter(|byte| **byte == b'\n').count() + 1;
    std::str::from_utf8(bytes)
        .map(Cow::Borrowed)
        .map_err(|error| NotText::Utf8 { line: line(error.valid_up_to()) })
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<Cow<'static, str>, NotText> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let units: Vec<u16> = pairs.iter().map(|pair| unit(*pair)).collect();
    match String::from_utf16(&units) {
        Ok(text) if rest.is_empty() => Ok(Cow::Owned(text)),
        _ => Err(NotText::Utf16),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_decoded_as_editors_save_it() {
        let text = "{\"n\": \"caf\u{e9} \u{1f407}\"}";
        let wide = |bytes: fn(u16) -> [u8; 2]| -> Vec<u8> { text.encode_utf16().flat_map(bytes).collect() };
        let (little, big) = (wide(u16::to_le_bytes), wide(u16::to_be_bytes));
        for (name, bytes) in [
            ("UTF-8", text.as_bytes().to_vec()),
            ("UTF-8 with a mark", [b"\xef\xbb\xbf", text.as_bytes()].concat()),
            ("UTF-16LE with a mark", [b"\xff\xfe", &little[..]].concat()),
            ("UTF-16BE with a mark", [b"\xfe\xff", &big[..]].concat()),
            ("UTF-16LE", little),
            ("UTF-16BE", big),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{name}");
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn other_bytes_are_refused_with_their_line() {
        assert_eq!(decode(b"{\n\"caf\xe9\"}"), Err(NotText::Utf8 { line: 2 }));
        assert_eq!(decode(b"\xff\xfea"), Err(NotText::Utf16));
        assert_eq!(decode(b"\xff\xfe\x00\xd8"), Err(NotText::Utf16));
    }
}
