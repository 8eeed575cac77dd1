//! Frames and their fields, for both roles.

use crate::{Code, FrameError, key};

/// The most elements of an array that is collected.
pub const ELEMENTS_MAX: u32 = 10_000;

/// Names and values.
pub type Pairs<'a> = Vec<(&'a str, &'a str)>;

/// A complete frame.
#[derive(Clone, Copy, Debug)]
pub struct Frame<'a> {
    /// Its command, with [`key::RESPONSE`] in a response.
    pub key: u16,
    /// The version of the command.
    pub version: u16,
    /// What follows the version.
    pub content: &'a [u8],
}

impl<'a> Frame<'a> {
    /// Returns the frame at the start of `input`; none if it is incomplete.
    ///
    /// # Errors
    /// Its size is above `max_bytes`, or too small for a command.
    #[inline]
    pub fn parse(input: &'a [u8], max_bytes: u32) -> Result<Option<Self>, FrameError> {
        let Some((size, rest)) = input.split_first_chunk() else { return Ok(None) };
        let size = u32::from_be_bytes(*size);
        if size > max_bytes {
            return Err(FrameError::TooLarge { bytes: size.into(), max_bytes });
        }
        let Some(mut fields) = rest.get(..size as usize).map(Reader) else { return Ok(None) };
        Ok(Some(Self { key: fields.u16()?, version: fields.u16()?, content: fields.0 }))
    }

    /// Returns how many bytes of the input it has.
    #[inline]
    pub fn bytes(&self) -> usize {
        8 + self.content.len()
    }
}

/// Reads fields from the bytes that are left. Each method fails if they end too early.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'a>(pub &'a [u8]);

#[expect(missing_docs, reason = "the names are the types")]
impl<'a> Reader<'a> {
    #[inline]
    fn number<const N: usize>(&mut self) -> Result<[u8; N], FrameError> {
        let (bytes, rest) = self.0.split_first_chunk().ok_or(FrameError::Short("a number"))?;
        self.0 = rest;
        Ok(*bytes)
    }

    #[inline]
    pub fn u8(&mut self) -> Result<u8, FrameError> {
        self.number().map(u8::from_be_bytes)
    }

    #[inline]
    pub fn u16(&mut self) -> Result<u16, FrameError> {
        self.number().map(u16::from_be_bytes)
    }

    #[inline]
    pub fn u32(&mut self) -> Result<u32, FrameError> {
        self.number().map(u32::from_be_bytes)
    }

    #[inline]
    pub fn u64(&mut self) -> Result<u64, FrameError> {
        self.number().map(u64::from_be_bytes)
    }

    #[inline]
    pub fn take(&mut self, length: usize) -> Result<&'a [u8], FrameError> {
        self.0.split_off(..length).ok_or(FrameError::Short("as many bytes as a length says"))
    }

    /// Null is read as empty.
    #[inline]
    pub fn bytes(&mut self) -> Result<&'a [u8], FrameError> {
        match self.u32()? {
            u32::MAX => Ok(&[]),
            length => self.take(length as usize),
        }
    }

    /// Reads a string that may be null, and need not be UTF-8.
    #[inline]
    pub fn nullable(&mut self) -> Result<Option<&'a [u8]>, FrameError> {
        match self.u16()? {
            u16::MAX => Ok(None),
            length => self.take(length.into()).map(Some),
        }
    }

    /// Null is read as empty.
    pub fn string(&mut self) -> Result<&'a str, FrameError> {
        str::from_utf8(self.nullable()?.unwrap_or_default()).map_err(|_| FrameError::Invalid("UTF-8"))
    }

    /// Reads at most [`ELEMENTS_MAX`] elements. Nothing is allocated for those that are only counted.
    pub fn array<T>(
        &mut self,
        mut element: impl FnMut(&mut Self) -> Result<T, FrameError>,
    ) -> Result<Vec<T>, FrameError> {
        match self.u32()? {
            count @ ..=ELEMENTS_MAX => (0..count).map(|_| element(self)).collect(),
            count => Err(FrameError::TooMany { count, max: ELEMENTS_MAX }),
        }
    }

    pub fn pairs(&mut self) -> Result<Pairs<'a>, FrameError> {
        self.array(|fields| Ok((fields.string()?, fields.string()?)))
    }
}

/// Appends a frame. Its size is set when this is dropped.
#[derive(Debug)]
pub struct Writer<'o> {
    out: &'o mut Vec<u8>,
    start: usize,
}

#[expect(missing_docs, reason = "the names are the types")]
impl<'o> Writer<'o> {
    /// Begins a frame of version 1.
    pub fn new(out: &'o mut Vec<u8>, key: u16) -> Self {
        Self::of_version(out, key, 1)
    }

    pub fn of_version(out: &'o mut Vec<u8>, key: u16, version: u16) -> Self {
        let mut writer = Self { start: out.len(), out };
        writer.u32(0).u16(key).u16(version);
        writer
    }

    /// Begins the response to a request.
    pub fn response(out: &'o mut Vec<u8>, key: u16, correlation: u32, code: Code) -> Self {
        let mut writer = Self::new(out, key | key::RESPONSE);
        writer.u32(correlation).u16(code as u16);
        writer
    }

    /// Appends bytes without a length.
    #[inline]
    pub fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.out.extend_from_slice(bytes);
        self
    }

    pub fn u8(&mut self, number: u8) -> &mut Self {
        self.raw(&[number])
    }

    pub fn u16(&mut self, number: u16) -> &mut Self {
        self.raw(&number.to_be_bytes())
    }

    #[inline]
    pub fn u32(&mut self, number: u32) -> &mut Self {
        self.raw(&number.to_be_bytes())
    }

    #[inline]
    pub fn u64(&mut self, number: u64) -> &mut Self {
        self.raw(&number.to_be_bytes())
    }

    pub fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.u32(bytes.len() as u32).raw(bytes)
    }

    /// A text that is too long for its length is cut.
    pub fn string(&mut self, text: &str) -> &mut Self {
        let text = &text[..text.floor_char_boundary(i16::MAX as usize)];
        self.u16(text.len() as u16).raw(text.as_bytes())
    }

    pub fn array<T>(&mut self, elements: &[T], mut element: impl FnMut(&mut Self, &T)) -> &mut Self {
        self.u32(elements.len() as u32);
        elements.iter().for_each(|one| element(self, one));
        self
    }

    pub fn strings(&mut self, texts: &[impl AsRef<str>]) -> &mut Self {
        self.array(texts, |fields, text| _ = fields.string(text.as_ref()))
    }

    pub fn pairs(&mut self, pairs: &[(&str, &str)]) -> &mut Self {
        self.array(pairs, |fields, (name, value)| _ = fields.string(name).string(value))
    }
}

impl Drop for Writer<'_> {
    fn drop(&mut self) {
        let size = (self.out.len() - self.start - 4) as u32;
        self.out[self.start..self.start + 4].copy_from_slice(&size.to_be_bytes());
    }
}
