//! The composite types of the protocol: described lists, whose fields are known by their places.
//!
//! Each type is one table of its fields, from which reading and writing are derived. A field that is not an `Option` is
//! mandatory, except for booleans, symbols and maps, which are false or empty when they are absent.

/// Defines a struct for each described list.
macro_rules! composites {
    ($(
        $(#[$doc:meta])*
        $name:ident $(<$life:lifetime>)? = $code:literal $symbol:literal { $($field:ident: $type:ty),* $(,)? }
    )*) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug, Default, PartialEq)]
        #[allow(missing_docs, reason = "the fields are those of the specification")]
        pub struct $name $(<$life>)? { $(pub $field: $type),* }

        impl<'a> $crate::composites::Composite<'a> for $name $(<$life>)? {
            const CODE: u64 = $code;
            const NAME: &'static str = $symbol;

            #[inline]
            fn from_fields(_fields: &mut $crate::types::Items<'a>) -> Result<Self, $crate::types::DecodeError> {
                Ok(Self {$(
                    $field: $crate::composites::Field::read(
                        _fields.field()?,
                        concat!(stringify!($field), " of ", $symbol),
                    )?
                ),*})
            }

            #[inline]
            fn write_fields(&self, _fields: &mut $crate::types::Writer<'_>) {
                $($crate::composites::Field::write(&self.$field, _fields);)*
            }
        }
    )*};
}

/// Defines an enum for a field that holds one of several composite types.
macro_rules! choice {
    ($(#[$doc:meta])* $name:ident = $expected:literal { $($variant:ident($type:ty)),* $(,)? }) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq)]
        #[allow(missing_docs, reason = "their types are documented")]
        pub enum $name<'a> { $($variant($type)),* }

        impl<'a> $crate::composites::Field<'a> for $name<'a> {
            #[inline]
            fn read(
                value: $crate::types::Value<'a>,
                field: &'static str,
            ) -> Result<Self, $crate::types::DecodeError> {
                use $crate::composites::Composite;
                match value {
                    $($crate::types::Value::Described(it) if it.descriptor.is(<$type>::CODE, <$type>::NAME) => {
                        <$type>::from_fields(&mut it.fields(<$type>::NAME)?).map(Self::$variant)
                    })*
                    other => Err(other.unexpected(field, $expected)),
                }
            }

            #[inline]
            fn write(&self, writer: &mut $crate::types::Writer<'_>) {
                match self {
                    $(Self::$variant(it) => $crate::composites::Field::write(it, writer)),*
                }
            }
        }
    };
}

pub mod performatives;
pub mod sasl;
pub mod states;
pub mod termini;
#[cfg(test)]
mod tests;

use crate::types::{DecodeError, Items, Pairs, Reader, Value, Writer};

/// The most symbols in one field, such as the capabilities of a link.
pub const MAX_SYMBOLS: usize = 64;

/// What a field of a composite type can hold.
pub trait Field<'a>: Sized {
    /// Converts a value. `field` is for the error.
    fn read(value: Value<'a>, field: &'static str) -> Result<Self, DecodeError>;

    /// Writes exactly one value.
    fn write(&self, writer: &mut Writer<'_>);

    /// Reads the start of `bytes`, and returns also what follows. `field` is for the error.
    #[inline]
    fn decode(bytes: &'a [u8], field: &'static str) -> Result<(Self, &'a [u8]), DecodeError> {
        let mut reader = Reader::new(bytes);
        let described = reader.described(field)?;
        Ok((Self::read(Value::Described(described), field)?, reader.rest()))
    }
}

/// A described list.
pub trait Composite<'a>: Sized {
    /// Its descriptor as a number.
    const CODE: u64;
    /// Its descriptor as a symbol.
    const NAME: &'static str;

    /// Reads its fields. Any that follow them are ignored, as a later version may add some.
    fn from_fields(fields: &mut Items<'a>) -> Result<Self, DecodeError>;

    /// Writes its fields.
    fn write_fields(&self, fields: &mut Writer<'_>);
}

impl<'a, C: Composite<'a>> Field<'a> for C {
    #[inline]
    fn read(value: Value<'a>, field: &'static str) -> Result<Self, DecodeError> {
        match value {
            Value::Described(it) if it.descriptor.is(C::CODE, C::NAME) => {
                C::from_fields(&mut it.fields(C::NAME)?)
            }
            other => Err(other.unexpected(field, C::NAME)),
        }
    }

    #[inline]
    fn write(&self, writer: &mut Writer<'_>) {
        writer.composite(C::CODE, |fields| self.write_fields(fields));
    }
}

impl<'a, T: Field<'a>> Field<'a> for Option<T> {
    #[inline]
    fn read(value: Value<'a>, field: &'static str) -> Result<Self, DecodeError> {
        if matches!(value, Value::Null) { Ok(None) } else { T::read(value, field).map(Some) }
    }

    #[inline]
    fn write(&self, writer: &mut Writer<'_>) {
        match self {
            Some(value) => value.write(writer),
            None => _ = writer.null(),
        }
    }
}

/// Integers may come in any width: clients in languages with one kind of number are not exact about it.
macro_rules! integers {
    ($($type:ty = $write:ident $variant:ident),*) => {$(
        impl Field<'_> for $type {
            #[inline]
            fn read(value: Value<'_>, field: &'static str) -> Result<Self, DecodeError> {
                match value {
                    Value::$variant(number) => Ok(number),
                    _ => value.as_integer().ok_or_else(|| value.unexpected(field, stringify!($write))),
                }
            }

            #[inline]
            fn write(&self, writer: &mut Writer<'_>) {
                writer.$write(*self);
            }
        }
    )*};
}

integers!(u8 = ubyte Ubyte, u16 = ushort Ushort, u32 = uint Uint, u64 = ulong Ulong);

impl Field<'_> for bool {
    #[inline]
    fn read(value: Value<'_>, field: &'static str) -> Result<Self, DecodeError> {
        match value {
            Value::Null => Ok(false),
            Value::Bool(flag) => Ok(flag),
            other => Err(other.unexpected(field, "boolean")),
        }
    }

    /// Some clients do not take a null for false.
    #[inline]
    fn write(&self, writer: &mut Writer<'_>) {
        writer.bool(*self);
    }
}

/// A boolean that is left out unless it is true, to keep frequent frames short.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flag(pub bool);

impl Field<'_> for Flag {
    #[inline]
    fn read(value: Value<'_>, field: &'static str) -> Result<Self, DecodeError> {
        bool::read(value, field).map(Self)
    }

    #[inline]
    fn write(&self, writer: &mut Writer<'_>) {
        writer.flag(self.0);
    }
}

/// A string.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Text<'a>(pub &'a str);

impl<'a> Field<'a> for Text<'a> {
    fn read(value: Value<'a>, field: &'static str) -> Result<Self, DecodeError> {
        value.as_text().map(Self).ok_or_else(|| value.unexpected(field, "string"))
    }

    fn write(&self, writer: &mut Writer<'_>) {
        writer.string(self.0);
    }
}

/// A symbol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Symbol<'a>(pub &'a str);

impl<'a> Field<'a> for Symbol<'a> {
    fn read(value: Value<'a>, field: &'static str) -> Result<Self, DecodeError> {
        value.as_text().map(Self).ok_or_else(|| value.unexpected(field, "symbol"))
    }

    fn write(&self, writer: &mut Writer<'_>) {
        writer.symbol(self.0);
    }
}

/// Bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Binary<'a>(pub &'a [u8]);

impl<'a> Field<'a> for Binary<'a> {
    #[inline]
    fn read(value: Value<'a>, field: &'static str) -> Result<Self, DecodeError> {
        match value {
            Value::Binary(bytes) => Ok(Self(bytes)),
            Value::String(text) => Ok(Self(text.as_bytes())),
            other => Err(other.unexpected(field, "binary")),
        }
    }

    #[inline]
    fn write(&self, writer: &mut Writer<'_>) {
        writer.binary(self.0);
    }
}

/// Any number of symbols, up to [`MAX_SYMBOLS`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Symbols<'a>(pub Vec<&'a str>);

impl Symbols<'_> {
    /// Whether this symbol is among them.
    pub fn has(&self, symbol: &str) -> bool {
        self.0.contains(&symbol)
    }
}

impl<'a> Field<'a> for Symbols<'a> {
    fn read(value: Value<'a>, field: &'static str) -> Result<Self, DecodeError> {
        let symbol = |value| Symbol::read(value, field).map(|symbol| symbol.0);
        match value {
            Value::Null => Ok(Self::default()),
            Value::Array(items) | Value::List(items) if items.len() > MAX_SYMBOLS => {
                Err(DecodeError::Type { field, expected: "at most 64 symbols", actual: "more" })
            }
            Value::Array(items) | Value::List(items) => {
                items.map(|item| symbol(item?)).collect::<Result<_, _>>().map(Self)
            }
            one => Ok(Self(vec![symbol(one)?])),
        }
    }

    fn write(&self, writer: &mut Writer<'_>) {
        writer.symbols(&self.0);
    }
}

/// Its entries are checked, so that it can be sent back.
impl<'a> Field<'a> for Pairs<'a> {
    fn read(value: Value<'a>, field: &'static str) -> Result<Self, DecodeError> {
        match value {
            Value::Null => Ok(Self::EMPTY),
            Value::Map(pairs) => value.check().map(|()| pairs),
            other => Err(other.unexpected(field, "map")),
        }
    }

    fn write(&self, writer: &mut Writer<'_>) {
        writer.value(if self.is_empty() { Value::Null } else { Value::Map(*self) });
    }
}

/// A field that is passed over when it is read, and written as a null.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Unused;

impl Field<'_> for Unused {
    #[inline]
    fn read(_: Value<'_>, _: &'static str) -> Result<Self, DecodeError> {
        Ok(Self)
    }

    #[inline]
    fn write(&self, writer: &mut Writer<'_>) {
        writer.null();
    }
}

/// An encoded map, for a field that is to be written.
#[derive(Clone, Debug, Default)]
pub struct OwnedMap(Vec<u8>);

impl OwnedMap {
    /// A map of what `write` writes: keys and values in turn.
    pub fn new(write: impl FnOnce(&mut Writer<'_>)) -> Self {
        let mut bytes = Vec::new();
        Writer::new(&mut bytes).map(write);
        Self(bytes)
    }

    /// Its entries.
    pub fn pairs(&self) -> Pairs<'_> {
        match Reader::new(&self.0).value() {
            Ok(Value::Map(pairs)) => pairs,
            _ => Pairs::EMPTY,
        }
    }
}
