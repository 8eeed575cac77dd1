//! Reads Avro's binary encoding in place. The library's decoder allocates what the counts in a body ask for.

use serde_json::json;

use super::avro::{Avro, Field, Type};
use super::within;
use crate::violation::Violation;

/// Values within each other.
const LEVELS_MAX: usize = 256;

/// Some values take no bytes, so a short body could have any number of them. It may have so many, and more per byte.
const VALUES_MAX: usize = 10_000;
const VALUES_PER_BYTE: usize = 16;

/// Bytes of a body as JSON.
const SHOWN_BYTES_MAX: usize = 4 << 20;

type Read<T = ()> = Result<T, Violation>;

impl Avro {
    pub(super) fn check(&self, body: &[u8]) -> Read {
        self.read(body, None).map(drop)
    }

    /// A body as JSON. A union is its value, and bytes are the characters of ISO-8859-1.
    pub(super) fn show(&self, body: &[u8]) -> Read<String> {
        self.read(body, Some(String::new())).map(Option::unwrap_or_default)
    }

    fn read(&self, body: &[u8], shown: Option<String>) -> Read<Option<String>> {
        let values_left = VALUES_MAX + VALUES_PER_BYTE * body.len();
        let mut reader = Reader { types: &self.types, rest: body, values_left, shown };
        reader.value(self.root, 0)?;
        match reader.rest.len() {
            0 => Ok(reader.shown),
            bytes => Err(expected(format!("the end of the body, got {bytes} more bytes"))),
        }
    }
}

struct Reader<'a> {
    types: &'a [Type],
    rest: &'a [u8],
    values_left: usize,
    shown: Option<String>,
}

impl<'a> Reader<'a> {
    fn value(&mut self, place: usize, level: usize) -> Read {
        self.count(level)?;
        match &self.types[place] {
            Type::Array(item) => self.blocks(*item, false, level + 1),
            Type::Map(item) => self.blocks(*item, true, level + 1),
            Type::Union(branches) => self.one_of(branches).and_then(|branch| self.value(*branch, level + 1)),
            Type::Record(_, fields) => self.record(fields, level + 1),
            simple => self.simple(simple),
        }
    }

    fn count(&mut self, level: usize) -> Read {
        if level > LEVELS_MAX {
            return Err(expected(format!("at most {LEVELS_MAX} levels")));
        }
        if self.shown.as_ref().is_some_and(|shown| shown.len() > SHOWN_BYTES_MAX) {
            return Err(expected(format!("at most {SHOWN_BYTES_MAX} bytes as JSON")));
        }
        let too_many =
            || expected(format!("at most {VALUES_MAX} values, and {VALUES_PER_BYTE} more per byte"));
        self.values_left = self.values_left.checked_sub(1).ok_or_else(too_many)?;
        Ok(())
    }

    fn simple(&mut self, of: &Type) -> Read {
        match of {
            Type::Boolean => match self.array()? {
                [byte @ (0 | 1)] => self.show(|| byte == 1),
                [byte] => return Err(expected(format!("a boolean, got the byte {byte}"))),
            },
            Type::Int | Type::Long => {
                let number = long(&mut self.rest)?;
                if matches!(of, Type::Int) && i32::try_from(number).is_err() {
                    return Err(expected(format!("an int, got {number}")));
                }
                self.show(|| number);
            }
            Type::Float => {
                self.array().map(|bytes| self.show(|| format!("{:?}", f32::from_le_bytes(bytes))))?
            }
            Type::Double => {
                self.array().map(|bytes| self.show(|| format!("{:?}", f64::from_le_bytes(bytes))))?
            }
            Type::String => {
                let text = str::from_utf8(self.sized()?).map_err(|_| expected("a string in UTF-8"))?;
                self.show(|| json!(text));
            }
            Type::Bytes | Type::Fixed(..) => {
                let bytes = if let Type::Fixed(_, size) = of { self.take(*size) } else { self.sized() }?;
                self.show(|| json!(bytes.iter().copied().map(char::from).collect::<String>()));
            }
            Type::Enum { symbols, .. } => self.one_of(symbols).map(|symbol| self.show(|| json!(symbol)))?,
            _ => self.show(|| "null"),
        }
        Ok(())
    }

    fn record(&mut self, fields: &[Field], level: usize) -> Read {
        self.show(|| '{');
        for (at, Field { named, holds, .. }) in fields.iter().enumerate() {
            self.show(|| format!("{}\"{}\":", comma(at), named.name));
            self.value(*holds, level).map_err(|violation| within(&named.name, &violation))?;
        }
        self.show(|| '}');
        Ok(())
    }

    fn blocks(&mut self, item: usize, has_keys: bool, level: usize) -> Read {
        self.show(|| if has_keys { '{' } else { '[' });
        let mut at = 0;
        while let count @ (..=-1 | 1..) = long(&mut self.rest)? {
            let size = (count < 0).then(|| long(&mut self.rest)).transpose()?;
            let before = self.rest.len();
            for _ in 0..count.unsigned_abs() {
                self.show(|| comma(at));
                if has_keys {
                    self.simple(&Type::String)?;
                    self.show(|| ':');
                }
                self.value(item, level).map_err(|violation| within(&at.to_string(), &violation))?;
                at += 1;
            }
            // Readers skip a block by its size.
            if let Some(size) = size.filter(|size| usize::try_from(*size) != Ok(before - self.rest.len())) {
                return Err(expected(format!("a block of {size} bytes, got {}", before - self.rest.len())));
            }
        }
        self.show(|| if has_keys { '}' } else { ']' });
        Ok(())
    }

    fn one_of<'t, T>(&mut self, all: &'t [T]) -> Read<&'t T> {
        let index = long(&mut self.rest)?;
        let found = usize::try_from(index).ok().and_then(|index| all.get(index));
        found.ok_or_else(|| expected(format!("an index below {}, got {index}", all.len())))
    }

    fn sized(&mut self) -> Read<&'a [u8]> {
        let size = long(&mut self.rest)?;
        self.take(size.try_into().map_err(|_| expected(format!("a length, got {size}")))?)
    }

    fn array<const N: usize>(&mut self) -> Read<[u8; N]> {
        self.take(N).map(|bytes| std::array::from_fn(|at| bytes[at]))
    }

    fn take(&mut self, size: usize) -> Read<&'a [u8]> {
        self.rest.split_off(..size).ok_or_else(|| expected(format!("{size} bytes, got {}", self.rest.len())))
    }

    fn show<T: ToString>(&mut self, part: impl FnOnce() -> T) {
        if let Some(shown) = &mut self.shown {
            shown.push_str(&part().to_string());
        }
    }
}

/// Reads a variable-length number in zigzag encoding.
pub(super) fn long(rest: &mut &[u8]) -> Read<i64> {
    let number = prost_reflect::prost::encoding::decode_varint(rest).map_err(|_| expected("a number"))?;
    Ok((number >> 1).cast_signed() ^ -(number & 1).cast_signed())
}

fn comma(at: usize) -> &'static str {
    if at == 0 { "" } else { "," }
}

pub(super) fn expected(what: impl std::fmt::Display) -> Violation {
    Violation::new("", format!("expected {what}"))
}
