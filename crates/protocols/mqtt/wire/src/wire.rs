//! Reads and writes packet fields: big-endian integers, text and bytes with a u16 length prefix, and variable-length
//! integers of one to four bytes with seven bits each, the lowest first.

use crate::errors::PacketError;

/// The largest integer of variable length.
pub(crate) const VARIABLE_MAX: u32 = 0x0fff_ffff;

/// A cursor over a packet's fields. Each read names its field, for the error.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'a> {
    pub(crate) rest: &'a [u8],
}

impl<'a> Reader<'a> {
    #[inline]
    pub(crate) fn bytes(&mut self, length: usize, field: &'static str) -> Result<&'a [u8], PacketError> {
        let (head, tail) = self.rest.split_at_checked(length).ok_or(PacketError::Truncated(field))?;
        self.rest = tail;
        Ok(head)
    }

    #[inline]
    fn array<const N: usize>(&mut self, field: &'static str) -> Result<[u8; N], PacketError> {
        let (head, tail) = self.rest.split_first_chunk::<N>().ok_or(PacketError::Truncated(field))?;
        self.rest = tail;
        Ok(*head)
    }

    #[inline]
    pub(crate) fn u8(&mut self, field: &'static str) -> Result<u8, PacketError> {
        self.array(field).map(|[byte]| byte)
    }

    #[inline]
    pub(crate) fn u16(&mut self, field: &'static str) -> Result<u16, PacketError> {
        self.array(field).map(u16::from_be_bytes)
    }

    #[inline]
    pub(crate) fn u32(&mut self, field: &'static str) -> Result<u32, PacketError> {
        self.array(field).map(u32::from_be_bytes)
    }

    /// Reads length-prefixed bytes.
    #[inline]
    pub(crate) fn binary(&mut self, field: &'static str) -> Result<&'a [u8], PacketError> {
        let length = self.u16(field)?;
        self.bytes(usize::from(length), field)
    }

    /// Reads length-prefixed text. U+0000 is refused, as the specifications require (MQTT-1.5.4-2).
    #[inline]
    pub(crate) fn text(&mut self, field: &'static str) -> Result<&'a str, PacketError> {
        let bytes = self.binary(field)?;
        match str::from_utf8(bytes) {
            Ok(text) if !bytes.contains(&0) => Ok(text),
            _ => Err(PacketError::BadText(field)),
        }
    }

    /// Reads a variable-length integer.
    #[inline]
    pub(crate) fn variable(&mut self, field: &'static str) -> Result<u32, PacketError> {
        match read_variable(self.rest)? {
            Some((value, bytes)) => {
                self.rest = &self.rest[bytes..];
                Ok(value)
            }
            None => Err(PacketError::Truncated(field)),
        }
    }
}

/// Reads an integer of variable length; its value and how many bytes it takes. `None` when more bytes are needed.
#[inline]
pub(crate) fn read_variable(bytes: &[u8]) -> Result<Option<(u32, usize)>, PacketError> {
    let mut value = 0;
    for (index, &byte) in bytes.iter().take(4).enumerate() {
        value |= u32::from(byte & 0x7f) << (7 * index);
        if byte & 0x80 == 0 {
            // The encoding must be the shortest (MQTT-1.5.5-1).
            let is_shortest = index == 0 || byte != 0;
            return if is_shortest { Ok(Some((value, index + 1))) } else { Err(PacketError::BadLength) };
        }
    }
    if bytes.len() >= 4 { Err(PacketError::BadLength) } else { Ok(None) }
}

/// Appends an integer of variable length.
#[inline]
pub(crate) fn put_variable(out: &mut Vec<u8>, mut value: u32) {
    debug_assert!(value <= VARIABLE_MAX);
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// How many bytes an integer of variable length takes.
#[inline]
pub(crate) fn variable_bytes(value: u32) -> usize {
    match value {
        0..0x80 => 1,
        0x80..0x4000 => 2,
        0x4000..0x20_0000 => 3,
        _ => 4,
    }
}

/// Appends length-prefixed bytes, truncated to 65,535; callers validate user input.
#[inline]
pub(crate) fn put_binary(out: &mut Vec<u8>, bytes: &[u8]) {
    let bytes = &bytes[..bytes.len().min(usize::from(u16::MAX))];
    out.extend_from_slice(&(bytes.len() as u16).to_be_bytes());
    out.extend_from_slice(bytes);
}

/// Appends the output of `write`, prefixed with its length as a variable-length integer.
pub(crate) fn put_with_length(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let at = out.len();
    // Nearly always one byte is enough.
    out.push(0);
    write(out);
    let length = (out.len() - at - 1) as u32;
    if length < 0x80 {
        out[at] = length as u8;
        return;
    }
    let mut encoded = Vec::with_capacity(4);
    put_variable(&mut encoded, length);
    out.splice(at..=at, encoded);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn integers_of_variable_length_are_those_of_the_specification() {
        for (value, bytes) in [
            (0, &[0][..]),
            (127, &[0x7f]),
            (128, &[0x80, 1]),
            (16_383, &[0xff, 0x7f]),
            (16_384, &[0x80, 0x80, 1]),
            (2_097_151, &[0xff, 0xff, 0x7f]),
            (2_097_152, &[0x80, 0x80, 0x80, 1]),
            (VARIABLE_MAX, &[0xff, 0xff, 0xff, 0x7f]),
        ] {
            let mut out = Vec::new();
            put_variable(&mut out, value);
            assert_eq!((&out[..], variable_bytes(value)), (bytes, bytes.len()));
            assert_eq!(read_variable(bytes), Ok(Some((value, bytes.len()))));
            assert_eq!(read_variable(&bytes[..bytes.len() - 1]), Ok(None));
        }
        assert_eq!(read_variable(&[0x80, 0x80, 0x80, 0x80]), Err(PacketError::BadLength));
        assert_eq!(read_variable(&[0x80, 0]), Err(PacketError::BadLength), "longer than needed");
    }

    #[test]
    fn text_has_no_null_character_and_no_surrogates() {
        for bad in [&b"\0\x01\0"[..], b"\0\x03\xed\xa0\x80", b"\0\x01\xff"] {
            assert_eq!(Reader { rest: bad }.text("x"), Err(PacketError::BadText("x")));
        }
        assert_eq!(Reader { rest: b"\0\x03\xef\xbb\xbf" }.text("x"), Ok("\u{feff}"), "kept (MQTT-1.5.4-3)");
        assert_eq!(Reader { rest: b"\0\x02a" }.text("x"), Err(PacketError::Truncated("x")));
    }

    proptest! {
        #[test]
        fn length_prefix_precedes_the_content(bytes in prop::collection::vec(any::<u8>(), 0..20_000)) {
            let mut out = b"head".to_vec();
            put_with_length(&mut out, |out| out.extend_from_slice(&bytes));
            let (length, taken) = read_variable(&out[4..]).unwrap().unwrap();
            prop_assert_eq!(length as usize, bytes.len());
            prop_assert_eq!(&out[4 + taken..], &bytes[..]);
        }
    }
}
