//! Writes values, each in its shortest form.

use super::format::*;
use super::{Descriptor, Items, Value};

/// The format code, size and count of a list, map or array in the wide form.
const WIDE_HEAD: usize = 9;

/// Appends values to a buffer. Calls can be chained. Nothing that is written may be longer than 4 GiB.
#[derive(Debug)]
pub struct Writer<'o> {
    out: &'o mut Vec<u8>,
    count: u32,
    /// How many of the last values are null.
    trailing_nulls: u32,
}

impl<'o> Writer<'o> {
    /// Writes after what `out` holds.
    #[inline]
    pub fn new(out: &'o mut Vec<u8>) -> Self {
        Self { out, count: 0, trailing_nulls: 0 }
    }

    /// Appends the encoding of `count` whole values.
    #[inline]
    pub fn encoded(&mut self, count: u32, bytes: &[u8]) -> &mut Self {
        self.out.extend_from_slice(bytes);
        self.count += count;
        self.trailing_nulls = 0;
        self
    }

    #[inline]
    fn put(&mut self, format: u8, data: &[u8]) -> &mut Self {
        self.out.push(format);
        self.encoded(1, data)
    }

    #[inline]
    fn sized(&mut self, format: u8, data: &[u8]) -> &mut Self {
        match u8::try_from(data.len()) {
            Ok(size) => self.put(format, &[size]),
            Err(_) => self.put(format | WIDE, &(data.len() as u32).to_be_bytes()),
        };
        self.encoded(0, data)
    }

    /// A null.
    #[inline]
    pub fn null(&mut self) -> &mut Self {
        self.out.push(NULL);
        self.count += 1;
        self.trailing_nulls += 1;
        self
    }

    /// What `write` makes of `value`, or a null: `writer.optional(handle, Writer::uint)`.
    #[inline]
    pub fn optional<T>(
        &mut self,
        value: Option<T>,
        write: impl FnOnce(&mut Self, T) -> &mut Self,
    ) -> &mut Self {
        match value {
            Some(value) => write(self, value),
            None => self.null(),
        }
    }

    /// A boolean.
    #[inline]
    pub fn bool(&mut self, value: bool) -> &mut Self {
        self.put(if value { TRUE } else { FALSE }, &[])
    }

    /// A field whose default is false: true, or a null.
    #[inline]
    pub fn flag(&mut self, value: bool) -> &mut Self {
        if value { self.bool(true) } else { self.null() }
    }

    /// An unsigned integer of 8 bits.
    #[inline]
    pub fn ubyte(&mut self, value: u8) -> &mut Self {
        self.put(UBYTE, &[value])
    }

    /// An unsigned integer of 16 bits.
    pub fn ushort(&mut self, value: u16) -> &mut Self {
        self.put(USHORT, &value.to_be_bytes())
    }

    /// An unsigned integer of 32 bits.
    #[inline]
    pub fn uint(&mut self, value: u32) -> &mut Self {
        match u8::try_from(value) {
            Ok(0) => self.put(UINT0, &[]),
            Ok(small) => self.put(SMALL_UINT, &[small]),
            Err(_) => self.put(UINT, &value.to_be_bytes()),
        }
    }

    /// An unsigned integer of 64 bits.
    #[inline]
    pub fn ulong(&mut self, value: u64) -> &mut Self {
        match u8::try_from(value) {
            Ok(0) => self.put(ULONG0, &[]),
            Ok(small) => self.put(SMALL_ULONG, &[small]),
            Err(_) => self.put(ULONG, &value.to_be_bytes()),
        }
    }

    /// A signed integer of 32 bits.
    pub fn int(&mut self, value: i32) -> &mut Self {
        match i8::try_from(value) {
            Ok(small) => self.put(SMALL_INT, &small.to_be_bytes()),
            Err(_) => self.put(INT, &value.to_be_bytes()),
        }
    }

    /// A signed integer of 64 bits.
    pub fn long(&mut self, value: i64) -> &mut Self {
        match i8::try_from(value) {
            Ok(small) => self.put(SMALL_LONG, &small.to_be_bytes()),
            Err(_) => self.put(LONG, &value.to_be_bytes()),
        }
    }

    /// Milliseconds since 1970.
    pub fn timestamp(&mut self, ms: i64) -> &mut Self {
        self.put(TIMESTAMP, &ms.to_be_bytes())
    }

    /// Bytes.
    #[inline]
    pub fn binary(&mut self, value: &[u8]) -> &mut Self {
        self.sized(BINARY8, value)
    }

    /// A string.
    #[inline]
    pub fn string(&mut self, value: &str) -> &mut Self {
        self.sized(STRING8, value.as_bytes())
    }

    /// A symbol, which should be ASCII.
    #[inline]
    pub fn symbol(&mut self, value: &str) -> &mut Self {
        self.sized(SYMBOL8, value.as_bytes())
    }

    /// A field that holds any number of symbols: an array, or a null for none.
    pub fn symbols(&mut self, symbols: &[&str]) -> &mut Self {
        if symbols.is_empty() {
            return self.null();
        }
        self.texts(SYMBOL8, symbols)
    }

    /// An array of strings.
    pub fn strings(&mut self, strings: &[&str]) -> &mut Self {
        self.texts(STRING8, strings)
    }

    fn texts(&mut self, format: u8, texts: &[&str]) -> &mut Self {
        let is_wide = texts.iter().any(|text| text.len() > usize::from(u8::MAX));
        self.compound(ARRAY8, |array| {
            array.encoded(0, &[if is_wide { format | WIDE } else { format }]);
            for text in texts {
                let size = (text.len() as u32).to_be_bytes();
                array.encoded(0, if is_wide { &size } else { &size[3..] }).encoded(1, text.as_bytes());
            }
        })
    }

    /// Describes the value that is written next.
    #[inline]
    pub fn descriptor(&mut self, descriptor: Descriptor<'_>) -> &mut Self {
        self.out.push(DESCRIBED);
        match descriptor {
            Descriptor::Code(code) => self.ulong(code),
            Descriptor::Name(name) => self.symbol(name),
        };
        self.count -= 1;
        self
    }

    /// A list of what `write` writes.
    #[inline]
    pub fn list(&mut self, write: impl FnOnce(&mut Writer<'_>)) -> &mut Self {
        self.compound(LIST8, write)
    }

    /// A map of what `write` writes, which must be keys and values in turn.
    #[inline]
    pub fn map(&mut self, write: impl FnOnce(&mut Writer<'_>)) -> &mut Self {
        self.compound(MAP8, write)
    }

    /// A described list of the fields that `write` writes, without the nulls at its end.
    #[inline]
    pub fn composite(&mut self, code: u64, write: impl FnOnce(&mut Writer<'_>)) -> &mut Self {
        self.descriptor(Descriptor::Code(code)).list(|fields| {
            write(fields);
            fields.out.truncate(fields.out.len() - fields.trailing_nulls as usize);
            fields.count -= fields.trailing_nulls;
        })
    }

    /// Any value. What a list, map, array or described value contains is copied as it is.
    pub fn value(&mut self, value: Value<'_>) -> &mut Self {
        match value {
            Value::Null => self.null(),
            Value::Bool(value) => self.bool(value),
            Value::Ubyte(value) => self.ubyte(value),
            Value::Ushort(value) => self.ushort(value),
            Value::Uint(value) => self.uint(value),
            Value::Ulong(value) => self.ulong(value),
            Value::Byte(value) => self.put(BYTE, &value.to_be_bytes()),
            Value::Short(value) => self.put(SHORT, &value.to_be_bytes()),
            Value::Int(value) => self.int(value),
            Value::Long(value) => self.long(value),
            Value::Float(value) => self.put(FLOAT, &value.to_be_bytes()),
            Value::Double(value) => self.put(DOUBLE, &value.to_be_bytes()),
            Value::Decimal32(bytes) => self.put(DECIMAL32, &bytes),
            Value::Decimal64(bytes) => self.put(DECIMAL64, &bytes),
            Value::Decimal128(bytes) => self.put(DECIMAL128, &bytes),
            Value::Char(value) => self.put(CHAR, &u32::from(value).to_be_bytes()),
            Value::Timestamp(ms) => self.timestamp(ms),
            Value::Uuid(bytes) => self.put(UUID, &bytes),
            Value::Binary(bytes) => self.binary(bytes),
            Value::String(text) => self.string(text),
            Value::Symbol(text) => self.symbol(text),
            Value::List(items) => self.copy(LIST8, items),
            Value::Map(pairs) => self.copy(MAP8, pairs.items()),
            Value::Array(items) => self.copy(ARRAY8, items),
            Value::Described(value) => self.descriptor(value.descriptor).put(value.format, value.data),
        }
    }

    fn copy(&mut self, format: u8, items: Items<'_>) -> &mut Self {
        self.compound(format, |inner| {
            inner.encoded(0, items.constructor).encoded(items.count, items.encoded());
        })
    }

    /// Leaves room for the short head, because nearly everything is short.
    #[inline]
    fn compound(&mut self, format: u8, write: impl FnOnce(&mut Writer<'_>)) -> &mut Self {
        let start = self.out.len();
        self.out.extend_from_slice(&[format, 0, 0]);
        let mut inner = Writer::new(self.out);
        write(&mut inner);
        let count = inner.count;
        let bytes = self.out.len() - start - 3;
        match (u8::try_from(bytes + 1), u8::try_from(count)) {
            (_, Ok(0)) if format == LIST8 => {
                self.out.truncate(start);
                self.out.push(LIST0);
            }
            (Ok(size), Ok(count)) => self.out[start + 1..start + 3].copy_from_slice(&[size, count]),
            _ => self.widen(start, bytes, count),
        }
        self.encoded(1, &[])
    }

    fn widen(&mut self, start: usize, bytes: usize, count: u32) {
        self.out.resize(start + WIDE_HEAD + bytes, 0);
        self.out.copy_within(start + 3..start + 3 + bytes, start + WIDE_HEAD);
        self.out[start] |= WIDE;
        self.out[start + 1..start + 5].copy_from_slice(&(bytes as u32 + 4).to_be_bytes());
        self.out[start + 5..start + WIDE_HEAD].copy_from_slice(&count.to_be_bytes());
    }
}
