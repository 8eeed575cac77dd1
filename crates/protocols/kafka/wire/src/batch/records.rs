//! Reading the records of a batch in place. Every record that a producer sends passes through here.

use super::read::invalid;
use super::{Record, Refusal};
use crate::WireError;

/// The most headers of a record.
pub const MAX_HEADERS: u32 = 1_000;

/// The records of a batch that are not read yet.
#[derive(Clone, Debug)]
pub struct Records<'a> {
    fields: Fields<'a>,
    left: u32,
    place: i64,
    first_time_ms: i64,
    append_time_ms: Option<i64>,
}

impl<'a> Records<'a> {
    pub(super) fn new(bytes: &'a [u8], count: u32, first_time_ms: i64, append_time_ms: Option<i64>) -> Self {
        Self { fields: Fields::new(bytes), left: count, place: -1, first_time_ms, append_time_ms }
    }

    /// Returns their bytes, without compression.
    pub fn rest(&self) -> &'a [u8] {
        self.fields.rest
    }

    /// The offset that the last record has stated, less the batch's first.
    pub fn place(&self) -> i64 {
        self.place
    }

    /// Whether the records so far have consecutive offsets, no attributes, and no number with needless bytes, at which
    /// some consumers would fail.
    pub(crate) fn are_regular(&self) -> bool {
        !self.fields.is_odd
    }

    /// Returns the next record, or `None` after the last.
    ///
    /// # Errors
    /// The record is malformed, or the batch has more or fewer than it says.
    #[inline(always)]
    pub fn next_record(&mut self) -> Result<Option<Record<'a>>, Refusal> {
        if self.left == 0 {
            return self.fields.end("the batch to end after its records").map(|()| None);
        }
        self.left -= 1;
        let mut fields = Fields::new(self.fields.bytes()?.ok_or(WireError::Null)?);
        let (attributes, time_delta, place) = (fields.raw(1)?[0], fields.number()?, fields.number()?);
        let (key, value, count) = (fields.bytes()?, fields.bytes()?, fields.number()?);
        let headers = fields.headers(count)?;
        self.fields.is_odd |= fields.is_odd | (attributes != 0) | (place != self.place.wrapping_add(1));
        self.place = place;
        let time_ms = self.append_time_ms.unwrap_or(self.first_time_ms.wrapping_add(time_delta));
        Ok(Some(Record { time_ms, key, value, headers }))
    }
}

/// The headers of a record, which are known to be well-formed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Headers<'a> {
    pub(crate) count: u32,
    pub(crate) bytes: &'a [u8],
}

impl<'a> Headers<'a> {
    /// Checks that `bytes` are `count` headers.
    ///
    /// # Errors
    /// They are not, or there are more than [`MAX_HEADERS`].
    pub fn read(count: i64, bytes: &'a [u8]) -> Result<Self, Refusal> {
        Fields::new(bytes).headers(count)
    }

    /// Returns their names and values, in order.
    pub fn iter(&self) -> impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)> + use<'a> {
        let mut fields = Fields::new(self.bytes);
        (0..self.count).map_while(move |_| Some((fields.bytes().ok()??, fields.bytes().ok()?)))
    }

    /// Appends them, with each length in its shortest form.
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        self.iter().for_each(|(name, value)| super::write_header(out, name, value));
    }
}

/// What is left of a batch or a record. Its methods are inlined, so that it stays in registers.
#[derive(Clone, Debug)]
struct Fields<'a> {
    rest: &'a [u8],
    /// Whether something was not [regular](Records::are_regular).
    is_odd: bool,
}

impl<'a> Fields<'a> {
    #[inline(always)]
    fn new(rest: &'a [u8]) -> Self {
        Self { rest, is_odd: false }
    }

    #[inline(always)]
    fn number(&mut self) -> Result<i64, WireError> {
        self.zigzag().map(signed)
    }

    #[inline(always)]
    fn zigzag(&mut self) -> Result<u64, WireError> {
        let value;
        (value, self.rest) = match self.rest {
            [only @ ..0x80, rest @ ..] => (u64::from(*only), rest),
            [low, high @ 1..0x80, rest @ ..] => (u64::from(low & 0x7f) | u64::from(*high) << 7, rest),
            all => {
                let last = all.iter().take(10).position(|byte| *byte < 0x80).ok_or(WireError::LongVarint)?;
                self.is_odd |= all[last] == 0 || last == 9 && all[last] > 1;
                let (bytes, rest) = all.split_at(last + 1);
                (bytes.iter().rfold(0, |value, byte| value << 7 | u64::from(byte & 0x7f)), rest)
            }
        };
        Ok(value)
    }

    /// Bytes after their length, or `None` for null.
    #[inline(always)]
    fn bytes(&mut self) -> Result<Option<&'a [u8]>, WireError> {
        match self.zigzag()? {
            even if even & 1 == 0 => self.raw(usize::try_from(even >> 1).unwrap_or(usize::MAX)).map(Some),
            1 => Ok(None),
            other => Err(WireError::NegativeLength(signed(other))),
        }
    }

    #[inline(always)]
    fn raw(&mut self, needed: usize) -> Result<&'a [u8], WireError> {
        let Some((bytes, rest)) = self.rest.split_at_checked(needed) else {
            return Err(WireError::Truncated { needed, left: self.rest.len() });
        };
        self.rest = rest;
        Ok(bytes)
    }

    #[inline(always)]
    fn headers(&mut self, count: i64) -> Result<Headers<'a>, Refusal> {
        let Ok(count @ 0..=MAX_HEADERS) = u32::try_from(count) else { return Err(too_many_headers(count)) };
        let bytes = self.rest;
        for _ in 0..count {
            // Consumers fail at a name that is no text, and would never get past the record.
            let name = self.bytes()?.ok_or(WireError::Null)?;
            if !name.is_ascii() {
                str::from_utf8(name).map_err(|_| WireError::NotUtf8)?;
            }
            self.bytes()?;
        }
        self.end("a record to end after its headers")?;
        Ok(Headers { count, bytes })
    }

    #[inline(always)]
    fn end(&self, expected: &str) -> Result<(), Refusal> {
        if self.rest.is_empty() { Ok(()) } else { Err(surplus(expected, self.rest.len())) }
    }
}

#[inline(always)]
fn signed(zigzag: u64) -> i64 {
    (zigzag >> 1) as i64 ^ -((zigzag & 1) as i64)
}

#[cold]
fn too_many_headers(count: i64) -> Refusal {
    invalid(format!("expected at most {MAX_HEADERS} headers in a record, got {count}"))
}

#[cold]
fn surplus(expected: &str, bytes: usize) -> Refusal {
    invalid(format!("expected {expected}, got {bytes} bytes"))
}
