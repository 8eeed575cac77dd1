//! Reads values in place.

use super::format::*;
use super::{DecodeError, Descriptor, MAX_DEPTH, MAX_EMPTY_ELEMENTS, Value};

/// Reads the values that lie end to end in some bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    /// Begins at the first byte.
    #[inline]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// The bytes that have not been read.
    #[inline]
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Whether everything has been read.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// The next value. What it contains is not decoded yet.
    #[inline]
    pub fn value(&mut self) -> Result<Value<'a>, DecodeError> {
        let format = self.byte()?;
        self.value_of(format)
    }

    /// Passes over the next value, and returns its encoding. Only its size is checked.
    #[inline]
    pub fn skip(&mut self) -> Result<&'a [u8], DecodeError> {
        let before = *self;
        let format = self.byte()?;
        self.skip_data(format)?;
        Ok(self.since(before))
    }

    /// Passes over the next value as a decoder does that goes by the counts of compound values, not by their sizes.
    pub(crate) fn skip_by_counts(&mut self) -> Result<(), DecodeError> {
        let format = self.byte()?;
        self.skip_counted(format, 0)
    }

    fn skip_counted(&mut self, mut format: u8, arrays: usize) -> Result<(), DecodeError> {
        let mut left = 0u64;
        loop {
            match format {
                DESCRIBED => left += 2,
                LIST8 | LIST32 | MAP8 | MAP32 => {
                    self.number(format)?;
                    left += u64::from(self.number(format)?);
                }
                ARRAY8 | ARRAY32 if arrays > MAX_DEPTH => return Err(DecodeError::TooDeep),
                ARRAY8 | ARRAY32 => self.skip_counted_array(format, arrays + 1)?,
                _ => self.skip_data(format)?,
            }
            if left == 0 {
                return Ok(());
            }
            (left, format) = (left - 1, self.byte()?);
        }
    }

    fn skip_counted_array(&mut self, format: u8, arrays: usize) -> Result<(), DecodeError> {
        let (_, count, mut element) = (self.number(format)?, self.number(format)?, self.byte()?);
        if element == DESCRIBED {
            self.descriptor()?;
            element = self.byte()?;
        }
        let with_data = if element >> 4 == 0x4 { 0 } else { count };
        (0..with_data).try_for_each(|_| self.skip_counted(element, arrays))
    }

    /// The next value if it is described, which is quicker than matching on [`Self::value`]. `field` is for the error.
    #[inline]
    pub fn described(&mut self, field: &'static str) -> Result<Described<'a>, DecodeError> {
        match self.byte()? {
            DESCRIBED => self.after_described(),
            format => Err(self.value_of(format)?.unexpected(field, "a described value")),
        }
    }

    #[inline]
    fn since(&self, before: Self) -> &'a [u8] {
        &before.rest[..before.rest.len() - self.rest.len()]
    }

    #[inline]
    fn take(&mut self, needed: usize) -> Result<&'a [u8], DecodeError> {
        let left = self.rest.len();
        let (taken, rest) =
            self.rest.split_at_checked(needed).ok_or(DecodeError::Truncated { needed, left })?;
        self.rest = rest;
        Ok(taken)
    }

    #[inline]
    fn fixed<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let left = self.rest.len();
        let (taken, rest) =
            self.rest.split_first_chunk().ok_or(DecodeError::Truncated { needed: N, left })?;
        self.rest = rest;
        Ok(*taken)
    }

    #[inline]
    fn byte(&mut self) -> Result<u8, DecodeError> {
        self.fixed().map(u8::from_be_bytes)
    }

    /// A size or a count, in the width of `format`.
    #[inline]
    fn number(&mut self, format: u8) -> Result<u32, DecodeError> {
        if format & WIDE == 0 { self.byte().map(u32::from) } else { self.fixed().map(u32::from_be_bytes) }
    }

    #[inline]
    fn sized(&mut self, format: u8) -> Result<&'a [u8], DecodeError> {
        let size = self.number(format)?;
        self.take(size as usize)
    }

    #[inline]
    fn text(&mut self, format: u8) -> Result<&'a str, DecodeError> {
        str::from_utf8(self.sized(format)?).map_err(|_| DecodeError::NotUtf8)
    }

    #[inline]
    fn descriptor(&mut self) -> Result<Descriptor<'a>, DecodeError> {
        Ok(match self.byte()? {
            SMALL_ULONG => Descriptor::Code(self.byte()?.into()),
            ULONG => Descriptor::Code(u64::from_be_bytes(self.fixed()?)),
            ULONG0 => Descriptor::Code(0),
            format @ (SYMBOL8 | SYMBOL32) => Descriptor::Name(self.text(format)?),
            _ => {
                let (expected, actual) = ("ulong or symbol", "another type");
                return Err(DecodeError::Type { field: "a descriptor", expected, actual });
            }
        })
    }

    #[inline]
    fn after_described(&mut self) -> Result<Described<'a>, DecodeError> {
        let descriptor = self.descriptor()?;
        let format = self.byte()?;
        self.described_as(descriptor, format)
    }

    #[inline]
    fn described_as(&mut self, descriptor: Descriptor<'a>, format: u8) -> Result<Described<'a>, DecodeError> {
        let before = *self;
        self.skip_data(format)?;
        Ok(Described { descriptor, format, data: self.since(before) })
    }

    /// The upper half of a format code says how long the data is.
    #[inline]
    fn skip_data(&mut self, mut format: u8) -> Result<(), DecodeError> {
        let mut descriptors = 0;
        while format == DESCRIBED {
            descriptors += 1;
            if descriptors > MAX_DEPTH {
                return Err(DecodeError::TooDeep);
            }
            self.descriptor()?;
            format = self.byte()?;
        }
        match format >> 4 {
            0x4 => Ok(()),
            width @ 0x5..=0x9 => self.take(1 << (width - 0x5)).map(drop),
            0xa..=0xf => self.sized(format).map(drop),
            _ => Err(DecodeError::UnknownFormat(format)),
        }
    }

    #[inline]
    fn value_of(&mut self, format: u8) -> Result<Value<'a>, DecodeError> {
        Ok(match format {
            NULL => Value::Null,
            TRUE => Value::Bool(true),
            FALSE => Value::Bool(false),
            UINT0 => Value::Uint(0),
            SMALL_UINT => Value::Uint(self.byte()?.into()),
            UINT => Value::Uint(u32::from_be_bytes(self.fixed()?)),
            BINARY8 | BINARY32 => Value::Binary(self.sized(format)?),
            _ => return self.rarer_value_of(format),
        })
    }

    fn rarer_value_of(&mut self, format: u8) -> Result<Value<'a>, DecodeError> {
        Ok(match format {
            DESCRIBED => Value::Described(self.after_described()?),
            BOOLEAN => match self.byte()? {
                number @ 0..=1 => Value::Bool(number == 1),
                number => return Err(DecodeError::OutOfRange { of: "boolean", number: number.into() }),
            },
            UBYTE => Value::Ubyte(self.byte()?),
            USHORT => Value::Ushort(u16::from_be_bytes(self.fixed()?)),
            ULONG0 => Value::Ulong(0),
            SMALL_ULONG => Value::Ulong(self.byte()?.into()),
            ULONG => Value::Ulong(u64::from_be_bytes(self.fixed()?)),
            BYTE => Value::Byte(self.byte()?.cast_signed()),
            SHORT => Value::Short(i16::from_be_bytes(self.fixed()?)),
            SMALL_INT => Value::Int(self.byte()?.cast_signed().into()),
            INT => Value::Int(i32::from_be_bytes(self.fixed()?)),
            SMALL_LONG => Value::Long(self.byte()?.cast_signed().into()),
            LONG => Value::Long(i64::from_be_bytes(self.fixed()?)),
            FLOAT => Value::Float(f32::from_be_bytes(self.fixed()?)),
            DOUBLE => Value::Double(f64::from_be_bytes(self.fixed()?)),
            DECIMAL32 => Value::Decimal32(self.fixed()?),
            DECIMAL64 => Value::Decimal64(self.fixed()?),
            DECIMAL128 => Value::Decimal128(self.fixed()?),
            CHAR => {
                let number = u32::from_be_bytes(self.fixed()?);
                Value::Char(char::from_u32(number).ok_or(DecodeError::OutOfRange { of: "char", number })?)
            }
            TIMESTAMP => Value::Timestamp(i64::from_be_bytes(self.fixed()?)),
            UUID => Value::Uuid(self.fixed()?),
            STRING8 | STRING32 => Value::String(self.text(format)?),
            SYMBOL8 | SYMBOL32 => Value::Symbol(self.text(format)?),
            LIST0 => Value::List(Items::EMPTY),
            LIST8 | LIST32 => Value::List(self.items(format)?),
            MAP8 | MAP32 => match self.items(format)? {
                items if items.count % 2 == 0 => Value::Map(Pairs(items)),
                items => return Err(DecodeError::OddMap(items.count)),
            },
            ARRAY8 | ARRAY32 => Value::Array(self.array(format)?),
            _ => return Err(DecodeError::UnknownFormat(format)),
        })
    }

    #[inline]
    fn items(&mut self, format: u8) -> Result<Items<'a>, DecodeError> {
        let mut reader = Self::new(self.sized(format)?);
        let count = reader.number(format)?;
        let bytes = reader.rest.len();
        if count as usize > bytes || (count == 0 && bytes > 0) {
            return Err(DecodeError::Count { count, bytes });
        }
        Ok(Items { reader, count, constructor: &[] })
    }

    fn array(&mut self, format: u8) -> Result<Items<'a>, DecodeError> {
        let mut reader = Self::new(self.sized(format)?);
        let count = reader.number(format)?;
        // Some libraries leave the constructor out of an empty array.
        if count == 0 && reader.is_empty() {
            return Ok(Items { reader, count, constructor: &[NULL] });
        }
        let before = reader;
        let mut element = reader.byte()?;
        if element == DESCRIBED {
            reader.descriptor()?;
            element = reader.byte()?;
        }
        let (constructor, bytes) = (reader.since(before), reader.rest.len());
        // Each element decodes the constructor again, so a long descriptor would multiply the work.
        if element < NULL || constructor.len() > usize::from(u8::MAX) {
            return Err(DecodeError::UnknownFormat(element));
        }
        let max_count = if element >> 4 == 0x4 { MAX_EMPTY_ELEMENTS as usize } else { bytes };
        if count as usize > max_count || (count == 0 && bytes > 0) {
            return Err(DecodeError::Count { count, bytes });
        }
        Ok(Items { reader, count, constructor })
    }
}

/// A value with a descriptor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Described<'a> {
    /// What the value is.
    pub descriptor: Descriptor<'a>,
    pub(super) format: u8,
    pub(super) data: &'a [u8],
}

impl<'a> Described<'a> {
    /// The value that is described.
    #[inline]
    pub fn value(&self) -> Result<Value<'a>, DecodeError> {
        Reader::new(self.data).value_of(self.format)
    }

    /// The fields of a composite type, which is a described list. `name` is for the error.
    #[inline]
    pub fn fields(&self, name: &'static str) -> Result<Items<'a>, DecodeError> {
        match self.format {
            LIST0 => Ok(Items::EMPTY),
            LIST8 | LIST32 => Reader::new(self.data).items(self.format),
            _ => Err(self.value()?.unexpected(name, "list")),
        }
    }
}

/// The elements of a list or an array that have not been read. The iteration ends at the first error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Items<'a> {
    pub(super) reader: Reader<'a>,
    pub(super) count: u32,
    /// What the elements of an array share; empty in a list.
    pub(super) constructor: &'a [u8],
}

impl<'a> Items<'a> {
    /// No elements.
    pub const EMPTY: Self = Self { reader: Reader { rest: &[] }, count: 0, constructor: &[] };

    /// How many elements are left.
    pub fn len(&self) -> usize {
        self.count as usize
    }

    /// Whether none is left.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The encoding of the elements that are left, without that of an array's constructor.
    pub fn encoded(&self) -> &'a [u8] {
        self.reader.rest
    }

    /// The next field of a composite type. Fields that were left out at the end are null.
    #[inline]
    pub fn field(&mut self) -> Result<Value<'a>, DecodeError> {
        self.next().unwrap_or(Ok(Value::Null))
    }

    fn element_of_array(&mut self) -> Result<Value<'a>, DecodeError> {
        let mut constructor = Reader::new(self.constructor);
        match constructor.byte()? {
            DESCRIBED => {
                let descriptor = constructor.descriptor()?;
                self.reader.described_as(descriptor, constructor.byte()?).map(Value::Described)
            }
            format => self.reader.value_of(format),
        }
    }
}

impl<'a> Iterator for Items<'a> {
    type Item = Result<Value<'a>, DecodeError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        self.count = self.count.checked_sub(1)?;
        let item = if self.constructor.is_empty() { self.reader.value() } else { self.element_of_array() };
        if item.is_err() {
            self.count = 0;
        } else if self.count == 0 && !self.reader.is_empty() {
            return Some(Err(DecodeError::Count { count: 0, bytes: self.reader.rest.len() }));
        }
        Some(item)
    }
}

/// The keys and values of a map that have not been read. The iteration ends at the first error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pairs<'a>(Items<'a>);

impl<'a> Pairs<'a> {
    /// No entries.
    pub const EMPTY: Self = Self(Items::EMPTY);

    /// How many entries are left.
    pub fn len(&self) -> usize {
        self.0.len() / 2
    }

    /// Whether none is left.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Keys and values in turn.
    pub fn items(&self) -> Items<'a> {
        self.0
    }

    /// The value of the first key that is the string or symbol `name`.
    pub fn get(&self, name: &str) -> Result<Option<Value<'a>>, DecodeError> {
        for pair in *self {
            let (key, value) = pair?;
            if key.as_text() == Some(name) {
                return Ok(Some(value));
            }
        }
        Ok(None)
    }
}

impl Default for Pairs<'_> {
    fn default() -> Self {
        Self::EMPTY
    }
}

impl<'a> Iterator for Pairs<'a> {
    type Item = Result<(Value<'a>, Value<'a>), DecodeError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        Some(self.0.next()?.and_then(|key| Ok((key, self.0.field()?))))
    }
}
