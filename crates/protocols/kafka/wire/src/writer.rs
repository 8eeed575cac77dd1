//! Writing the fields of a response, in the encodings that [`crate::Reader`] describes.

use crate::reader::MAX_STRING_BYTES;
use crate::{ErrorCode, Uuid};

/// The fields of a response so far. Every method returns the writer, so that calls can be chained.
#[derive(Clone, Debug)]
pub struct Writer {
    bytes: Vec<u8>,
    version: i16,
    is_flexible: bool,
    /// The tagged fields of the structure that ends next.
    tagged: Vec<(u8, Vec<u8>)>,
}

macro_rules! numbers {
    ($($name:ident),*) => {$(
        #[doc = concat!("An `", stringify!($name), "`.")]
        pub fn $name(&mut self, value: $name) -> &mut Self {
            self.raw(&value.to_be_bytes())
        }
    )*};
}

impl Writer {
    /// Begins that `version` of a response.
    pub fn new(version: i16, is_flexible: bool) -> Self {
        Self::after(Vec::new(), version, is_flexible)
    }

    /// Like [`Self::new`], behind bytes that are there already.
    pub fn after(bytes: Vec<u8>, version: i16, is_flexible: bool) -> Self {
        Self { bytes, version, is_flexible, tagged: Vec::new() }
    }

    /// The version of the response.
    pub fn version(&self) -> i16 {
        self.version
    }

    /// Whether this version has compact lengths and tagged fields.
    pub fn is_flexible(&self) -> bool {
        self.is_flexible
    }

    /// What was written.
    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    /// Fields that exist from `version` on.
    pub fn since(&mut self, version: i16, write: impl FnOnce(&mut Self) -> &mut Self) -> &mut Self {
        if self.version >= version { write(self) } else { self }
    }

    numbers!(i8, i16, i32, i64);

    /// A byte that is 1 or 0.
    pub fn bool(&mut self, value: bool) -> &mut Self {
        self.i8(value.into())
    }

    /// The id of a topic.
    pub fn uuid(&mut self, id: Uuid) -> &mut Self {
        self.raw(&id)
    }

    /// The code of an error.
    pub fn error(&mut self, code: ErrorCode) -> &mut Self {
        self.i16(code as i16)
    }

    /// The field `throttle_time_ms`, which exists from `version` on. It is always 0, because the broker slows a client
    /// down by not reading from it.
    pub fn throttle_time(&mut self, version: i16) -> &mut Self {
        self.since(version, |writer| writer.i32(0))
    }

    /// A string. One that is longer than the protocol allows is cut: only the text of an error can be.
    pub fn string(&mut self, text: &str) -> &mut Self {
        self.nullable_string(Some(text))
    }

    /// A string, or null.
    pub fn nullable_string(&mut self, text: Option<&str>) -> &mut Self {
        let text = text.map(|text| &text.as_bytes()[..text.floor_char_boundary(MAX_STRING_BYTES)]);
        if self.is_flexible {
            return self.nullable_bytes(text);
        }
        self.i16(text.map_or(-1, |text| text.len() as i16)).raw(text.unwrap_or_default())
    }

    /// Bytes with their length.
    pub fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.nullable_bytes(Some(bytes))
    }

    /// Bytes with their length, or null.
    pub fn nullable_bytes(&mut self, bytes: Option<&[u8]>) -> &mut Self {
        self.length(bytes.map(<[u8]>::len)).raw(bytes.unwrap_or_default())
    }

    /// The bytes that `write` appends, with their length. They are not copied, but in a flexible version they are
    /// moved unless they are between 16 KiB and 2 MiB.
    pub fn bytes_in_place(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> &mut Self {
        self.bytes_with_gaps(|out| {
            write(out);
            0
        });
        self
    }

    /// Like [`Self::bytes_in_place`], but the length also counts bytes that are inserted later, whose number `write`
    /// returns. The result is where its own begin.
    pub fn bytes_with_gaps(&mut self, write: impl FnOnce(&mut Vec<u8>) -> usize) -> usize {
        let at = self.bytes.len();
        let start = at + if self.is_flexible { 3 } else { 4 };
        self.bytes.resize(start, 0);
        let bytes = write(&mut self.bytes) + self.bytes.len() - start;
        let mut length = Self::new(self.version, self.is_flexible);
        self.bytes.splice(at..start, length.length(Some(bytes)).bytes.iter().copied());
        at + length.bytes.len()
    }

    /// An array of plain values, such as numbers or strings.
    pub fn array<T>(
        &mut self,
        elements: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
        mut write: impl FnMut(&mut Self, T),
    ) -> &mut Self {
        let elements = elements.into_iter();
        self.length(Some(elements.len()));
        elements.for_each(|element| write(self, element));
        self
    }

    /// An array of structures, each of which is ended by [`Self::tags`].
    pub fn structs<T>(
        &mut self,
        elements: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
        mut write: impl FnMut(&mut Self, T),
    ) -> &mut Self {
        self.array(elements, |writer, element| {
            write(writer, element);
            writer.tags();
        })
    }

    /// An array of 32-bit numbers, such as partitions or nodes.
    pub fn numbers(&mut self, numbers: &[i32]) -> &mut Self {
        self.array(numbers, |writer, number| {
            writer.i32(*number);
        })
    }

    /// The length of the bytes or the count of the array that the caller writes next, or null.
    pub fn length(&mut self, length: Option<usize>) -> &mut Self {
        if self.is_flexible {
            put_unsigned_varint(&mut self.bytes, length.map_or(0, |length| length as u64 + 1));
            self
        } else {
            self.i32(length.map_or(-1, |length| length as i32))
        }
    }

    /// A tagged field. Those of a structure follow its other fields, in the order of their tags.
    pub fn tagged(&mut self, tag: u8, write: impl FnOnce(&mut Self) -> &mut Self) -> &mut Self {
        if self.is_flexible {
            let mut field = Self::new(self.version, true);
            write(&mut field);
            self.tagged.push((tag, field.bytes));
        }
        self
    }

    /// Ends a structure with its [tagged](Self::tagged) fields.
    pub fn tags(&mut self) -> &mut Self {
        if self.is_flexible {
            put_unsigned_varint(&mut self.bytes, self.tagged.len() as u64);
        }
        for (tag, field) in self.tagged.drain(..) {
            put_unsigned_varint(&mut self.bytes, tag.into());
            put_unsigned_varint(&mut self.bytes, field.len() as u64);
            self.bytes.extend_from_slice(&field);
        }
        self
    }

    /// Bytes as they are.
    pub fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.bytes.extend_from_slice(bytes);
        self
    }
}

#[inline]
pub(crate) fn put_unsigned_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}
