//! The type system of AMQP 1.0 (part 1 of the specification).
//!
//! A [`Reader`] reads in place and never allocates. It reads one level at a time: the elements of a list, map or array
//! are decoded as they are iterated, so passing over one costs the same whatever it holds. Code that descends into a
//! value of unknown shape, or passes it on, calls [`Value::check`] first, which enforces [`MAX_DEPTH`].

mod reader;
#[cfg(test)]
mod tests;
mod writer;

pub use reader::{Described, Items, Pairs, Reader};
pub use writer::Writer;

/// How deep lists, maps, arrays and descriptors may be nested in one value.
pub const MAX_DEPTH: usize = 32;

/// The most elements in an array whose elements take no bytes, such as nulls. Every other count is limited by the bytes
/// that follow it.
pub const MAX_EMPTY_ELEMENTS: u32 = 255;

/// One value, which borrows from the bytes that it was read from.
#[derive(Clone, Copy, Debug, PartialEq)]
#[expect(missing_docs, reason = "the variants are the types of the specification")]
pub enum Value<'a> {
    Null,
    Bool(bool),
    Ubyte(u8),
    Ushort(u16),
    Uint(u32),
    Ulong(u64),
    Byte(i8),
    Short(i16),
    Int(i32),
    Long(i64),
    Float(f32),
    Double(f64),
    Decimal32([u8; 4]),
    Decimal64([u8; 8]),
    Decimal128([u8; 16]),
    Char(char),
    /// Milliseconds since 1970.
    Timestamp(i64),
    Uuid([u8; 16]),
    Binary(&'a [u8]),
    String(&'a str),
    Symbol(&'a str),
    List(Items<'a>),
    Map(Pairs<'a>),
    Array(Items<'a>),
    Described(Described<'a>),
}

/// What a described value is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Descriptor<'a> {
    /// A domain in the upper half, and a number in the lower.
    Code(u64),
    /// A symbol, such as `amqp:open:list`.
    Name(&'a str),
}

impl Descriptor<'_> {
    /// Whether this is either spelling of one descriptor.
    pub fn is(self, code: u64, name: &str) -> bool {
        self == Descriptor::Code(code) || self == Descriptor::Name(name)
    }
}

impl std::fmt::Display for Descriptor<'_> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Code(code) => write!(formatter, "{code:#x}"),
            Self::Name(name) => write!(formatter, "'{name:.64}'"),
        }
    }
}

/// Why bytes are not what they should be. Its text is the description of an `amqp:decode-error`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the texts say it")]
pub enum DecodeError {
    #[error("a value needs {needed} bytes, but {left} are left")]
    Truncated { needed: usize, left: usize },
    #[error("expected a format code, got {0:#04x}")]
    UnknownFormat(u8),
    #[error("{count} elements do not match the {bytes} bytes that hold them")]
    Count { count: u32, bytes: usize },
    #[error("expected an even number of elements in a map, got {0}")]
    OddMap(u32),
    #[error("values are nested more than {MAX_DEPTH} deep")]
    TooDeep,
    #[error("a string or symbol is not UTF-8")]
    NotUtf8,
    #[error("{number:#x} is not a {of}")]
    OutOfRange { of: &'static str, number: u32 },
    #[error("expected {expected} for {field}, got {actual}")]
    Type { field: &'static str, expected: &'static str, actual: &'static str },
}

impl<'a> Value<'a> {
    /// The name of its type in the specification.
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Bool(_) => "boolean",
            Self::Ubyte(_) => "ubyte",
            Self::Ushort(_) => "ushort",
            Self::Uint(_) => "uint",
            Self::Ulong(_) => "ulong",
            Self::Byte(_) => "byte",
            Self::Short(_) => "short",
            Self::Int(_) => "int",
            Self::Long(_) => "long",
            Self::Float(_) => "float",
            Self::Double(_) => "double",
            Self::Decimal32(_) => "decimal32",
            Self::Decimal64(_) => "decimal64",
            Self::Decimal128(_) => "decimal128",
            Self::Char(_) => "char",
            Self::Timestamp(_) => "timestamp",
            Self::Uuid(_) => "uuid",
            Self::Binary(_) => "binary",
            Self::String(_) => "string",
            Self::Symbol(_) => "symbol",
            Self::List(_) => "list",
            Self::Map(_) => "map",
            Self::Array(_) => "array",
            Self::Described(_) => "a described value",
        }
    }

    /// The error for finding this value in `field`.
    pub fn unexpected(&self, field: &'static str, expected: &'static str) -> DecodeError {
        DecodeError::Type { field, expected, actual: self.type_name() }
    }

    /// A string or a symbol.
    pub fn as_text(&self) -> Option<&'a str> {
        match *self {
            Self::String(text) | Self::Symbol(text) => Some(text),
            _ => None,
        }
    }

    /// An integer of any width, if it fits.
    pub fn as_integer<T: TryFrom<i128>>(&self) -> Option<T> {
        let number: i128 = match *self {
            Self::Ubyte(number) => number.into(),
            Self::Ushort(number) => number.into(),
            Self::Uint(number) => number.into(),
            Self::Ulong(number) => number.into(),
            Self::Byte(number) => number.into(),
            Self::Short(number) => number.into(),
            Self::Int(number) => number.into(),
            Self::Long(number) => number.into(),
            _ => return None,
        };
        number.try_into().ok()
    }

    /// Decodes everything inside the value, to at most [`MAX_DEPTH`] levels.
    pub fn check(&self) -> Result<(), DecodeError> {
        self.check_levels(MAX_DEPTH)
    }

    fn check_levels(&self, levels: usize) -> Result<(), DecodeError> {
        let below = || levels.checked_sub(1).ok_or(DecodeError::TooDeep);
        let mut items = match *self {
            Self::List(items) | Self::Array(items) => items,
            Self::Map(pairs) => pairs.items(),
            Self::Described(described) => return described.value()?.check_levels(below()?),
            _ => return Ok(()),
        };
        let below = below()?;
        items.try_for_each(|item| item?.check_levels(below))
    }
}

/// The format codes, by the names of the specification.
pub(crate) mod format {
    pub(crate) const DESCRIBED: u8 = 0x00;
    pub(crate) const NULL: u8 = 0x40;
    pub(crate) const TRUE: u8 = 0x41;
    pub(crate) const FALSE: u8 = 0x42;
    pub(crate) const UINT0: u8 = 0x43;
    pub(crate) const ULONG0: u8 = 0x44;
    pub(crate) const LIST0: u8 = 0x45;
    pub(crate) const UBYTE: u8 = 0x50;
    pub(crate) const BYTE: u8 = 0x51;
    pub(crate) const SMALL_UINT: u8 = 0x52;
    pub(crate) const SMALL_ULONG: u8 = 0x53;
    pub(crate) const SMALL_INT: u8 = 0x54;
    pub(crate) const SMALL_LONG: u8 = 0x55;
    pub(crate) const BOOLEAN: u8 = 0x56;
    pub(crate) const USHORT: u8 = 0x60;
    pub(crate) const SHORT: u8 = 0x61;
    pub(crate) const UINT: u8 = 0x70;
    pub(crate) const INT: u8 = 0x71;
    pub(crate) const FLOAT: u8 = 0x72;
    pub(crate) const CHAR: u8 = 0x73;
    pub(crate) const DECIMAL32: u8 = 0x74;
    pub(crate) const ULONG: u8 = 0x80;
    pub(crate) const LONG: u8 = 0x81;
    pub(crate) const DOUBLE: u8 = 0x82;
    pub(crate) const TIMESTAMP: u8 = 0x83;
    pub(crate) const DECIMAL64: u8 = 0x84;
    pub(crate) const DECIMAL128: u8 = 0x94;
    pub(crate) const UUID: u8 = 0x98;
    pub(crate) const BINARY8: u8 = 0xa0;
    pub(crate) const STRING8: u8 = 0xa1;
    pub(crate) const SYMBOL8: u8 = 0xa3;
    pub(crate) const BINARY32: u8 = 0xb0;
    pub(crate) const STRING32: u8 = 0xb1;
    pub(crate) const SYMBOL32: u8 = 0xb3;
    pub(crate) const LIST8: u8 = 0xc0;
    pub(crate) const MAP8: u8 = 0xc1;
    pub(crate) const LIST32: u8 = 0xd0;
    pub(crate) const MAP32: u8 = 0xd1;
    pub(crate) const ARRAY8: u8 = 0xe0;
    pub(crate) const ARRAY32: u8 = 0xf0;
    /// Set in the code of the form whose size and count take four bytes each.
    pub(crate) const WIDE: u8 = 0x10;
}
