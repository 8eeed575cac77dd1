//! The fields of commands in the loose encoding, and the macros that make structures of them. Big-endian:
//!
//! ```text
//! text      present u8 | bytes u16 | modified UTF-8
//! bytes     present u8 | bytes u32 | the bytes
//! object    present u8 | code u8 | its fields
//! array     present u8 | count u16 | objects
//! ```
//!
//! Nothing follows a `present` of 0, which is Java's null.

use crate::{Text, Version, WireError, text};

/// The bytes of a frame that have not been read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'a> {
    pub(crate) rest: &'a [u8],
    pub(crate) version: Version,
}

impl<'a> Reader<'a> {
    /// For bytes that are the same in all versions.
    pub(crate) fn new(rest: &'a [u8]) -> Self {
        Self { rest, version: Version::NEWEST }
    }

    pub(crate) fn take(&mut self, needed: usize) -> Result<&'a [u8], WireError> {
        let left = self.rest.len();
        self.rest.split_off(..needed).ok_or(WireError::Truncated { needed, left })
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], WireError> {
        let truncated = WireError::Truncated { needed: N, left: self.rest.len() };
        let (bytes, rest) = self.rest.split_first_chunk().ok_or(truncated)?;
        self.rest = rest;
        Ok(*bytes)
    }

    pub(crate) fn byte(&mut self) -> Result<u8, WireError> {
        self.array().map(u8::from_be_bytes)
    }

    /// Bytes after a length of 16 bits.
    pub(crate) fn short_bytes(&mut self) -> Result<&'a [u8], WireError> {
        let length = u16::from_be_bytes(self.array()?);
        self.take(length.into())
    }

    /// Bytes after a length of 32 bits.
    pub(crate) fn long_bytes(&mut self) -> Result<&'a [u8], WireError> {
        let length = u32::from_be_bytes(self.array()?);
        self.take(length as usize)
    }

    /// Reads the code of an object that can have only one.
    pub(crate) fn expect_code(&mut self, code: u8, expected: &'static str) -> Result<(), WireError> {
        match self.byte()? {
            actual if actual == code => Ok(()),
            code => Err(WireError::Code { expected, code }),
        }
    }

    pub(crate) fn expect_end(&self, after: &'static str) -> Result<(), WireError> {
        match self.rest.len() {
            0 => Ok(()),
            bytes => Err(WireError::Trailing { after, bytes }),
        }
    }
}

/// Appends fields to a buffer.
#[derive(Debug)]
pub(crate) struct Writer<'o> {
    pub(crate) out: &'o mut Vec<u8>,
    pub(crate) version: Version,
}

/// Appends what `write` appends, after its length of 32 bits.
pub(crate) fn push_sized<T>(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>) -> T) -> T {
    out.extend_from_slice(&[0; 4]);
    let start = out.len();
    let result = write(out);
    let length = (out.len() - start) as u32;
    out[start - 4..start].copy_from_slice(&length.to_be_bytes());
    result
}

/// A field of a structure.
pub(crate) trait Field<'a>: Sized {
    /// `name` is for the error.
    fn read(reader: &mut Reader<'a>, name: &'static str) -> Result<Self, WireError>;

    fn write(&self, writer: &mut Writer<'_>);
}

/// A value that follows the byte `present`. As a field, it may be null only inside an [`Option`].
pub(crate) trait Nullable<'a>: Sized {
    fn read_present(reader: &mut Reader<'a>) -> Result<Self, WireError>;

    fn write_present(&self, writer: &mut Writer<'_>);
}

impl<'a, T: Nullable<'a>> Field<'a> for Option<T> {
    fn read(reader: &mut Reader<'a>, _: &'static str) -> Result<Self, WireError> {
        (reader.byte()? != 0).then(|| T::read_present(reader)).transpose()
    }

    fn write(&self, writer: &mut Writer<'_>) {
        match self {
            Some(value) => value.write(writer),
            None => writer.out.push(0),
        }
    }
}

impl<'a, T: Nullable<'a>> Field<'a> for T {
    fn read(reader: &mut Reader<'a>, name: &'static str) -> Result<Self, WireError> {
        if reader.byte()? == 0 { Err(WireError::Null(name)) } else { T::read_present(reader) }
    }

    fn write(&self, writer: &mut Writer<'_>) {
        writer.out.push(1);
        self.write_present(writer);
    }
}

macro_rules! numbers {
    ($($number:ty),*) => {$(
        impl Field<'_> for $number {
            fn read(reader: &mut Reader<'_>, _: &'static str) -> Result<Self, WireError> {
                reader.array().map(Self::from_be_bytes)
            }

            fn write(&self, writer: &mut Writer<'_>) {
                writer.out.extend_from_slice(&self.to_be_bytes());
            }
        }
    )*};
}

numbers!(i8, u8, i32, i64);

impl Field<'_> for bool {
    fn read(reader: &mut Reader<'_>, _: &'static str) -> Result<Self, WireError> {
        Ok(reader.byte()? != 0)
    }

    fn write(&self, writer: &mut Writer<'_>) {
        writer.out.push((*self).into());
    }
}

impl<'a> Nullable<'a> for Text<'a> {
    fn read_present(reader: &mut Reader<'a>) -> Result<Self, WireError> {
        reader.short_bytes().map(text::decode)
    }

    fn write_present(&self, writer: &mut Writer<'_>) {
        text::push_short(writer.out, self);
    }
}

impl<'a> Nullable<'a> for &'a [u8] {
    fn read_present(reader: &mut Reader<'a>) -> Result<Self, WireError> {
        reader.long_bytes()
    }

    fn write_present(&self, writer: &mut Writer<'_>) {
        push_sized(writer.out, |out| out.extend_from_slice(self));
    }
}

/// An array or an object that only a broker in a network of brokers sends. It must be null.
#[derive(Default)]
pub(crate) struct OfNetwork;

impl Field<'_> for OfNetwork {
    fn read(reader: &mut Reader<'_>, _: &'static str) -> Result<Self, WireError> {
        // Clients of .NET and C++ write an empty array. No object has the code 0.
        if reader.byte()? == 0 || reader.array()? == [0, 0] {
            return Ok(Self);
        }
        Err(WireError::Unsupported("a network of brokers"))
    }

    fn write(&self, writer: &mut Writer<'_>) {
        writer.out.push(0);
    }
}

/// The brokers that a command has passed. A client returns them with a message that it forwards.
#[derive(Default)]
pub(crate) struct BrokerPath;

impl Field<'_> for BrokerPath {
    fn read(reader: &mut Reader<'_>, name: &'static str) -> Result<Self, WireError> {
        if reader.byte()? != 0 {
            for _ in 0..u16::from_be_bytes(reader.array()?) {
                Option::<crate::BrokerId<'_>>::read(reader, name)?;
            }
        }
        Ok(Self)
    }

    fn write(&self, writer: &mut Writer<'_>) {
        writer.out.push(0);
    }
}

/// Defines a structure by its fields, in their order on the wire.
///
/// `[10]` after a type is the first version that has the field. The types after `=>` are those of the next fields,
/// which mean nothing to this broker: they are passed over, and written as their defaults.
macro_rules! structure {
    ($(#[$meta:meta])* $name:ident<$life:lifetime> {
        $($(#[$doc:meta])* $field:ident: $type:ty $([$since:literal])? $(=> $($unused:ty),+)?;)*
    }) => {
        $(#[$meta])*
        #[derive(Clone, PartialEq, Eq, Debug, Default)]
        pub struct $name<$life> {
            $($(#[$doc])* pub $field: $type,)*
        }

        impl<$life> $name<$life> {
            pub(crate) fn read_fields(reader: &mut $crate::fields::Reader<$life>) -> Result<Self, $crate::WireError> {
                use $crate::fields::Field;
                $(
                    let $field = match reader.version.0 {
                        $(..$since => Default::default(),)?
                        _ => Field::read(reader, concat!(stringify!($name), ".", stringify!($field)))?,
                    };
                    $($(<$unused as Field>::read(reader, "")?;)+)?
                )*
                Ok(Self { $($field),* })
            }

            pub(crate) fn write_fields(&self, writer: &mut $crate::fields::Writer<'_>) {
                use $crate::fields::Field;
                $(
                    match writer.version.0 {
                        $(..$since => {})?
                        _ => self.$field.write(writer),
                    }
                    $($(<$unused>::default().write(writer);)+)?
                )*
            }
        }
    };
}

/// Defines a field of one byte by its values. The first is the default.
macro_rules! choice {
    ($(#[$meta:meta])* $name:ident, $expected:literal { $($(#[$doc:meta])* $variant:ident = $code:literal,)* }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        pub enum $name {
            $($(#[$doc])* $variant = $code,)*
        }

        impl $name {
            pub(crate) fn of_code(code: u8) -> Result<Self, $crate::WireError> {
                match code {
                    $($code => Ok(Self::$variant),)*
                    _ => Err($crate::WireError::Code { expected: $expected, code }),
                }
            }
        }

        impl Default for $name {
            fn default() -> Self {
                [$(Self::$variant),*][0]
            }
        }

        impl $crate::fields::Field<'_> for $name {
            fn read(reader: &mut $crate::fields::Reader<'_>, _: &'static str) -> Result<Self, $crate::WireError> {
                Self::of_code(reader.byte()?)
            }

            fn write(&self, writer: &mut $crate::fields::Writer<'_>) {
                writer.out.push(*self as u8);
            }
        }
    };
}
