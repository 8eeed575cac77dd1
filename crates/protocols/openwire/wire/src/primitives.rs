//! The values in the properties of a message, and in the bodies of a map message and a stream message. Big-endian:
//!
//! ```text
//! value   type u8 | its bytes
//! map     count i32, negative for null | for each entry: bytes of its name u16 | the name | value
//! list    count i32 | values
//! ```
//!
//! Values are read in place, and maps and lists as they are iterated.

use crate::fields::{Reader, push_sized};
use crate::{Text, WireError, text};

/// How deep maps and lists may be nested in one value.
pub const MAX_DEPTH: usize = 30;

const NULL: u8 = 0;
const BOOL: u8 = 1;
const BYTE: u8 = 2;
const CHAR: u8 = 3;
const SHORT: u8 = 4;
const INT: u8 = 5;
const LONG: u8 = 6;
const DOUBLE: u8 = 7;
const FLOAT: u8 = 8;
const STRING: u8 = 9;
const BYTES: u8 = 10;
pub(crate) const MAP: u8 = 11;
pub(crate) const LIST: u8 = 12;
const BIG_STRING: u8 = 13;

/// From this number of UTF-16 units, Java gives a string a length of 32 bits.
const BIG_STRING_UNITS: usize = 8191;

/// One value.
#[derive(Clone, PartialEq, Debug)]
#[expect(missing_docs, reason = "the variants are the types of Java")]
pub enum Primitive<'a> {
    Null,
    Bool(bool),
    Byte(i8),
    /// One unit of UTF-16.
    Char(u16),
    Short(i16),
    Int(i32),
    Long(i64),
    Double(f64),
    Float(f32),
    String(Text<'a>),
    Bytes(&'a [u8]),
    Map(Entries<'a>),
    List(Values<'a>),
}

/// The values of a list or a stream message that have not been read. The iteration ends at the first error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Values<'a> {
    rest: &'a [u8],
    /// How many more levels they may have.
    levels: usize,
}

/// The names and values of a map that have not been read. The iteration ends at the first error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Entries<'a> {
    values: Values<'a>,
    count: u32,
}

/// Begins to read the properties of a message, or the body of a map message.
///
/// # Errors
/// The count is cut off.
pub fn read_map(bytes: &[u8]) -> Result<Entries<'_>, WireError> {
    let mut reader = Reader::new(bytes);
    let count = read_count(&mut reader)?;
    Ok(Entries { values: read_stream(reader.rest), count })
}

/// Begins to read the body of a stream message.
pub fn read_stream(bytes: &[u8]) -> Values<'_> {
    Values { rest: bytes, levels: MAX_DEPTH }
}

fn read_count(reader: &mut Reader<'_>) -> Result<u32, WireError> {
    Ok(i32::from_be_bytes(reader.array()?).max(0).cast_unsigned())
}

impl<'a> Values<'a> {
    /// Applies `read` to what is left, and drops all of that after an error.
    fn advance<T>(
        &mut self,
        read: impl FnOnce(&mut Reader<'a>, usize) -> Result<T, WireError>,
    ) -> Result<T, WireError> {
        let mut reader = Reader::new(self.rest);
        let result = read(&mut reader, self.levels);
        self.rest = if result.is_ok() { reader.rest } else { &[] };
        result
    }
}

impl<'a> Iterator for Values<'a> {
    type Item = Result<Primitive<'a>, WireError>;

    fn next(&mut self) -> Option<Self::Item> {
        (!self.rest.is_empty()).then(|| self.advance(read_value))
    }
}

impl<'a> Iterator for Entries<'a> {
    type Item = Result<(Text<'a>, Primitive<'a>), WireError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.count = self.count.checked_sub(1)?;
        let read = |reader: &mut Reader<'a>, levels| {
            Ok((text::decode(reader.short_bytes()?), read_value(reader, levels)?))
        };
        Some(self.values.advance(read).inspect_err(|_| self.count = 0))
    }
}

fn read_value<'a>(reader: &mut Reader<'a>, levels: usize) -> Result<Primitive<'a>, WireError> {
    Ok(match reader.byte()? {
        NULL => Primitive::Null,
        BOOL => Primitive::Bool(reader.byte()? != 0),
        BYTE => Primitive::Byte(i8::from_be_bytes(reader.array()?)),
        CHAR => Primitive::Char(u16::from_be_bytes(reader.array()?)),
        SHORT => Primitive::Short(i16::from_be_bytes(reader.array()?)),
        INT => Primitive::Int(i32::from_be_bytes(reader.array()?)),
        LONG => Primitive::Long(i64::from_be_bytes(reader.array()?)),
        DOUBLE => Primitive::Double(f64::from_be_bytes(reader.array()?)),
        FLOAT => Primitive::Float(f32::from_be_bytes(reader.array()?)),
        STRING => Primitive::String(text::decode(reader.short_bytes()?)),
        BIG_STRING => Primitive::String(text::decode(reader.long_bytes()?)),
        BYTES => Primitive::Bytes(reader.long_bytes()?),
        code @ (MAP | LIST) => {
            // Nothing says how long it is, so its end is found by reading it.
            let levels = levels.checked_sub(1).ok_or(WireError::TooDeep)?;
            let count = read_count(reader)?;
            let all = reader.rest;
            for _ in 0..count {
                if code == MAP {
                    reader.short_bytes()?;
                }
                read_value(reader, levels)?;
            }
            let values = Values { rest: &all[..all.len() - reader.rest.len()], levels };
            if code == MAP { Primitive::Map(Entries { values, count }) } else { Primitive::List(values) }
        }
        code => return Err(WireError::Code { expected: "the type of a value", code }),
    })
}

impl Primitive<'_> {
    /// Appends it, as to the body of a stream message.
    pub fn write(&self, out: &mut Vec<u8>) {
        let mut put = |code, bytes: &[u8]| {
            out.push(code);
            out.extend_from_slice(bytes);
        };
        match self {
            Self::Null => put(NULL, &[]),
            Self::Bool(flag) => put(BOOL, &[(*flag).into()]),
            Self::Byte(number) => put(BYTE, &number.to_be_bytes()),
            Self::Char(unit) => put(CHAR, &unit.to_be_bytes()),
            Self::Short(number) => put(SHORT, &number.to_be_bytes()),
            Self::Int(number) => put(INT, &number.to_be_bytes()),
            Self::Long(number) => put(LONG, &number.to_be_bytes()),
            Self::Double(number) => put(DOUBLE, &number.to_be_bytes()),
            Self::Float(number) => put(FLOAT, &number.to_be_bytes()),
            Self::String(text)
                if text.len() < BIG_STRING_UNITS
                    || text.encode_utf16().nth(BIG_STRING_UNITS - 1).is_none() =>
            {
                out.push(STRING);
                text::push_short(out, text);
            }
            Self::String(text) => {
                out.push(BIG_STRING);
                push_sized(out, |out| text::push_modified(out, text.as_bytes()));
            }
            Self::Bytes(bytes) => {
                put(BYTES, &(bytes.len() as u32).to_be_bytes());
                out.extend_from_slice(bytes);
            }
            Self::Map(entries) => {
                put(MAP, &entries.count.to_be_bytes());
                out.extend_from_slice(entries.values.rest);
            }
            Self::List(values) => {
                put(LIST, &(values.count() as u32).to_be_bytes());
                out.extend_from_slice(values.rest);
            }
        }
    }
}

/// Appends a map, which is whole after each entry.
#[derive(Debug)]
pub struct MapWriter<'o> {
    out: &'o mut Vec<u8>,
    start: usize,
    count: u32,
}

impl<'o> MapWriter<'o> {
    /// Appends an empty map.
    pub fn new(out: &'o mut Vec<u8>) -> Self {
        let start = out.len();
        out.extend_from_slice(&[0; 4]);
        Self { out, start, count: 0 }
    }

    /// Adds an entry. Of two with one name, clients keep the later.
    pub fn push(&mut self, name: &str, value: &Primitive<'_>) {
        value.write(self.begin(name));
    }

    /// Adds the name of an entry, whose value the caller appends.
    pub(crate) fn begin(&mut self, name: &str) -> &mut Vec<u8> {
        self.count += 1;
        self.out[self.start..self.start + 4].copy_from_slice(&self.count.to_be_bytes());
        text::push_short(self.out, name);
        self.out
    }
}
