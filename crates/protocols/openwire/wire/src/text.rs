//! Java's modified UTF-8. It has two bytes for U+0000, and writes a character above U+FFFF as two surrogates of three
//! bytes each.

use std::borrow::Cow;

/// A text, which borrows from its frame unless it has one of those characters.
pub type Text<'a> = Cow<'a, str>;

const NUL: [u8; 2] = [0xc0, 0x80];

/// Reads modified UTF-8, or plain UTF-8. Anything else, such as half a pair of surrogates, becomes U+FFFD.
#[inline]
pub(crate) fn decode(bytes: &[u8]) -> Text<'_> {
    match str::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(_) => String::from_utf8_lossy(&to_plain(bytes)).into_owned().into(),
    }
}

/// Converts the two special forms to plain UTF-8, and keeps all other bytes.
#[cold]
pub(crate) fn to_plain(mut bytes: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(bytes.len());
    let bits = |byte: u8, mask: u8| u32::from(byte & mask);
    loop {
        bytes = match *bytes {
            [] => return plain,
            [0xc0, 0x80, ref rest @ ..] => {
                plain.push(0);
                rest
            }
            [
                0xed,
                a @ 0xa0..=0xaf,
                b @ 0x80..=0xbf,
                0xed,
                c @ 0xb0..=0xbf,
                d @ 0x80..=0xbf,
                ref rest @ ..,
            ] => {
                let code =
                    0x1_0000 + (bits(a, 15) << 16 | bits(b, 63) << 10 | bits(c, 15) << 6 | bits(d, 63));
                let letter = char::from_u32(code).unwrap_or(char::REPLACEMENT_CHARACTER);
                plain.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes());
                rest
            }
            [byte, ref rest @ ..] => {
                plain.push(byte);
                rest
            }
        };
    }
}

/// Reverses [`to_plain`].
#[inline]
pub(crate) fn push_modified(out: &mut Vec<u8>, plain: &[u8]) {
    // Without an early end, the compiler tests many bytes at once.
    if !plain.iter().fold(false, |is_special, &byte| is_special | (byte == 0) | (byte >= 0xf0)) {
        return out.extend_from_slice(plain);
    }
    for chunk in plain.utf8_chunks() {
        for letter in chunk.valid().chars() {
            match letter.len_utf8() {
                _ if letter == '\0' => out.extend_from_slice(&NUL),
                4 => out.extend(letter.encode_utf16(&mut [0; 2]).iter().flat_map(|&unit| surrogate(unit))),
                _ => out.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes()),
            }
        }
        out.extend_from_slice(chunk.invalid());
    }
}

fn surrogate(unit: u16) -> [u8; 3] {
    [0xed, 0x80 | (unit >> 6 & 63) as u8, 0x80 | (unit & 63) as u8]
}

/// Appends a length of 16 bits, and as many characters of the text as that allows.
#[inline]
pub(crate) fn push_short(out: &mut Vec<u8>, text: &str) {
    let start = out.len() + 2;
    out.extend_from_slice(&[0; 2]);
    push_modified(out, text.as_bytes());
    let mut length = (out.len() - start).min(u16::MAX.into());
    while out.get(start + length).is_some_and(|byte| byte & 0xc0 == 0x80) {
        length -= 1;
    }
    out.truncate(start + length);
    out[start - 2..start].copy_from_slice(&(length as u16).to_be_bytes());
}
