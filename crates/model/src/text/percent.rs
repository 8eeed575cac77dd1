//! The `%XX` escapes of URIs.

/// A text whose escapes are replaced by their bytes.
#[derive(Debug, PartialEq, Eq)]
pub struct Decoded {
    /// The result, in which a malformed escape stays as it was.
    pub bytes: Vec<u8>,
    /// Whether two hexadecimal digits followed every `%`.
    pub is_well_formed: bool,
}

/// Escapes all but the unreserved characters of a URI.
pub fn encode(bytes: &[u8]) -> String {
    let digit = |digit: u8| char::from(b"0123456789ABCDEF"[usize::from(digit)]);
    let mut encoded = String::with_capacity(bytes.len());
    for &byte in bytes {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            encoded.push(byte.into());
        } else {
            encoded.extend(['%', digit(byte >> 4), digit(byte & 15)]);
        }
    }
    encoded
}

/// Replaces the escapes in a text.
pub fn decode(text: &str) -> Decoded {
    let mut decoded = Decoded { bytes: Vec::with_capacity(text.len()), is_well_formed: true };
    let mut rest = text.as_bytes();
    while let Some(&first) = rest.split_off_first() {
        let digit = |at: usize| char::from(*rest.get(at)?).to_digit(16);
        if first == b'%'
            && let Some((high, low)) = digit(0).zip(digit(1))
        {
            decoded.bytes.push((high * 16 + low) as u8);
            rest = &rest[2..];
        } else {
            decoded.bytes.push(first);
            decoded.is_well_formed &= first != b'%';
        }
    }
    decoded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_two_digits_are_an_escape() {
        assert_eq!(decode("%2Fa%c3%A4+"), Decoded { bytes: "/aä+".into(), is_well_formed: true });
        for text in ["%", "%4", "%zz", "%+A", "%ä"] {
            assert_eq!(decode(text), Decoded { bytes: text.into(), is_well_formed: false });
        }
    }
}
