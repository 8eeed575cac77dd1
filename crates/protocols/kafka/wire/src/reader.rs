//! Reading the fields of a request in place.
//!
//! ```text
//!              classic                      flexible
//! string       i16 length, -1 for null      unsigned varint of length + 1, 0 for null
//! bytes        i32 length, -1 for null      the same varint
//! array        i32 count, -1 for null       the same varint
//! tags         nothing                      varint count, then for each: varint tag, varint size, bytes
//! ```
//!
//! Numbers are big-endian. No count from the wire is trusted: it must fit the bytes that remain, and all arrays of a
//! request together have at most [`MAX_ELEMENTS`] elements.

use crate::Uuid;

/// The most elements in all arrays of one request. It bounds the memory and the work that a request can cause.
pub const MAX_ELEMENTS: usize = 100_000;

/// The longest string in bytes. It is the limit of the classic encoding, which Kafka applies to both.
pub(crate) const MAX_STRING_BYTES: usize = i16::MAX as usize;

/// Why bytes are not a request. Kafka has no code for this: the connection is closed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the texts say it")]
pub enum WireError {
    #[error("a field needs {needed} bytes, but {left} are left")]
    Truncated { needed: usize, left: usize },
    #[error("expected a length of -1 or more, got {0}")]
    NegativeLength(i64),
    #[error("expected a value, got null")]
    Null,
    #[error("expected a string in UTF-8, got other bytes")]
    NotUtf8,
    #[error("expected a string of at most {MAX_STRING_BYTES} bytes, got {0}")]
    LongString(usize),
    #[error("a number of variable length does not end within its size")]
    LongVarint,
    #[error("the arrays of a request may have {MAX_ELEMENTS} elements in all, and these have more")]
    TooManyElements,
}

/// The fields of a request that are not read yet. Every method fails with a [`WireError`] if the bytes are not what it
/// reads.
#[derive(Clone, Debug)]
pub struct Reader<'a> {
    rest: &'a [u8],
    version: i16,
    is_flexible: bool,
    elements_left: usize,
}

macro_rules! numbers {
    ($($name:ident),*) => {$(
        #[doc = concat!("An `", stringify!($name), "`.")]
        #[inline]
        pub fn $name(&mut self) -> Result<$name, WireError> {
            self.fixed().map($name::from_be_bytes)
        }
    )*};
}

impl<'a> Reader<'a> {
    /// Reads `bytes` as that `version` of a request.
    #[inline]
    pub fn new(bytes: &'a [u8], version: i16, is_flexible: bool) -> Self {
        Self { rest: bytes, version, is_flexible, elements_left: MAX_ELEMENTS }
    }

    /// The version of the request.
    pub fn version(&self) -> i16 {
        self.version
    }

    /// The bytes that are not read yet.
    #[inline]
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// A field that exists from `version` on, or `default` in an earlier request.
    pub fn since<T>(
        &mut self,
        version: i16,
        default: T,
        read: impl FnOnce(&mut Self) -> Result<T, WireError>,
    ) -> Result<T, WireError> {
        if self.version >= version { read(self) } else { Ok(default) }
    }

    numbers!(i8, i16, i32, i64);

    /// A byte that is true unless it is zero.
    pub fn bool(&mut self) -> Result<bool, WireError> {
        Ok(self.i8()? != 0)
    }

    /// The id of a topic.
    pub fn uuid(&mut self) -> Result<Uuid, WireError> {
        self.fixed()
    }

    /// A string that is not null.
    pub fn string(&mut self) -> Result<&'a str, WireError> {
        self.nullable_string()?.ok_or(WireError::Null)
    }

    /// A string, or `None` for null.
    pub fn nullable_string(&mut self) -> Result<Option<&'a str>, WireError> {
        let length = if self.is_flexible { self.compact_length()? } else { length_of(self.i16()?.into())? };
        let Some(length) = length else { return Ok(None) };
        if length > MAX_STRING_BYTES {
            return Err(WireError::LongString(length));
        }
        str::from_utf8(self.raw(length)?).map(Some).map_err(|_| WireError::NotUtf8)
    }

    /// Bytes that are not null.
    pub fn bytes(&mut self) -> Result<&'a [u8], WireError> {
        self.nullable_bytes()?.ok_or(WireError::Null)
    }

    /// Bytes, or `None` for null.
    pub fn nullable_bytes(&mut self) -> Result<Option<&'a [u8]>, WireError> {
        self.long_length()?.map(|length| self.raw(length)).transpose()
    }

    /// An array of plain values, such as numbers or strings.
    pub fn array<T>(
        &mut self,
        read: impl FnMut(&mut Self) -> Result<T, WireError>,
    ) -> Result<Vec<T>, WireError> {
        self.nullable_array(read)?.ok_or(WireError::Null)
    }

    /// An array of plain values, or `None` for null.
    pub fn nullable_array<T>(
        &mut self,
        mut read: impl FnMut(&mut Self) -> Result<T, WireError>,
    ) -> Result<Option<Vec<T>>, WireError> {
        let Some(count) = self.long_length()? else { return Ok(None) };
        if count > self.rest.len() {
            return Err(WireError::Truncated { needed: count, left: self.rest.len() });
        }
        self.elements_left = self.elements_left.checked_sub(count).ok_or(WireError::TooManyElements)?;
        // `collect` would compile several adapters for each caller.
        let mut all = Vec::new();
        for _ in 0..count {
            all.push(read(self)?);
        }
        Ok(Some(all))
    }

    /// An array of structures. The tagged fields that end each are skipped.
    pub fn structs<T>(
        &mut self,
        read: impl FnMut(&mut Self) -> Result<T, WireError>,
    ) -> Result<Vec<T>, WireError> {
        self.nullable_structs(read)?.ok_or(WireError::Null)
    }

    /// An array of structures, or `None` for null. The tagged fields that end each are skipped.
    pub fn nullable_structs<T>(
        &mut self,
        mut read: impl FnMut(&mut Self) -> Result<T, WireError>,
    ) -> Result<Option<Vec<T>>, WireError> {
        self.nullable_array(|reader| {
            let element = read(reader)?;
            reader.tags()?;
            Ok(element)
        })
    }

    /// Skips the tagged fields that end a structure of a flexible version. The protocol makes them optional.
    pub fn tags(&mut self) -> Result<(), WireError> {
        if self.is_flexible {
            for _ in 0..self.unsigned_varint()? {
                self.unsigned_varint()?;
                let size = self.unsigned_varint()?;
                self.raw(usize::try_from(size).unwrap_or(usize::MAX))?;
            }
        }
        Ok(())
    }

    /// The next `length` bytes.
    #[inline]
    pub fn raw(&mut self, length: usize) -> Result<&'a [u8], WireError> {
        match self.rest.split_at_checked(length) {
            Some((bytes, rest)) => {
                self.rest = rest;
                Ok(bytes)
            }
            None => Err(WireError::Truncated { needed: length, left: self.rest.len() }),
        }
    }

    #[inline]
    fn unsigned_varint(&mut self) -> Result<u64, WireError> {
        let mut value = 0;
        for (index, byte) in self.rest.iter().take(10).enumerate() {
            value |= u64::from(byte & 0x7f) << (7 * index);
            if byte & 0x80 == 0 {
                self.rest = &self.rest[index + 1..];
                return Ok(value);
            }
        }
        Err(WireError::LongVarint)
    }

    #[inline]
    fn fixed<const N: usize>(&mut self) -> Result<[u8; N], WireError> {
        let Some((bytes, rest)) = self.rest.split_first_chunk() else {
            return Err(WireError::Truncated { needed: N, left: self.rest.len() });
        };
        self.rest = rest;
        Ok(*bytes)
    }

    fn long_length(&mut self) -> Result<Option<usize>, WireError> {
        if self.is_flexible { self.compact_length() } else { length_of(self.i32()?.into()) }
    }

    fn compact_length(&mut self) -> Result<Option<usize>, WireError> {
        Ok(self.unsigned_varint()?.checked_sub(1).map(|length| usize::try_from(length).unwrap_or(usize::MAX)))
    }
}

#[inline]
fn length_of(length: i64) -> Result<Option<usize>, WireError> {
    if length == -1 {
        return Ok(None);
    }
    usize::try_from(length).map(Some).map_err(|_| WireError::NegativeLength(length))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Writer;

    fn written(is_flexible: bool) -> Vec<u8> {
        let mut writer = Writer::new(0, is_flexible);
        writer.structs(["ab"], |writer, name| {
            writer.string(name).nullable_bytes(None).i16(-2);
        });
        writer.into_bytes()
    }

    #[test]
    fn both_encodings_have_the_bytes_of_the_protocol_guide() {
        assert_eq!(written(false), b"\0\0\0\x01\0\x02ab\xff\xff\xff\xff\xff\xfe");
        assert_eq!(written(true), b"\x02\x03ab\0\xff\xfe\0");
        for is_flexible in [false, true] {
            let bytes = written(is_flexible);
            let mut reader = Reader::new(&bytes, 0, is_flexible);
            let read =
                reader.structs(|reader| Ok((reader.string()?, reader.nullable_bytes()?, reader.i16()?)));
            assert_eq!((read, reader.rest()), (Ok(vec![("ab", None, -2)]), &[][..]));
        }
    }

    #[test]
    fn unknown_tagged_fields_are_skipped() {
        let mut reader = Reader::new(b"\x02\x00\x01a\x85\x01\x02bc\x07", 0, true);
        assert_eq!((reader.tags(), reader.i8()), (Ok(()), Ok(7)));
    }

    #[test]
    fn counts_are_checked_before_anything_is_read() {
        let read = Reader::new(b"\x7f\xff\xff\xff\0", 0, false).array(Reader::i8);
        assert_eq!(read, Err(WireError::Truncated { needed: 0x7fff_ffff, left: 1 }));
        let mut writer = Writer::new(0, true);
        writer.array(0..2, |writer, _| {
            writer.array(0..MAX_ELEMENTS / 2, |writer, _| {
                writer.i8(0);
            });
        });
        let read = Reader::new(&writer.into_bytes(), 0, true).array(|reader| reader.array(Reader::i8));
        assert_eq!(read, Err(WireError::TooManyElements));
    }
}
