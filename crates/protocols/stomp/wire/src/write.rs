//! Writing frames.

use memchr::memchr;

use crate::Version;
use crate::error::StompError;
use crate::escapes::{self, Part};

/// A heartbeat.
pub const HEARTBEAT: u8 = b'\n';

/// The end of a frame.
pub const END: u8 = 0;

const CONTENT_LENGTH: &str = "content-length";

/// Appends a frame to a buffer.
#[derive(Debug)]
pub struct FrameWriter<'a> {
    out: &'a mut Vec<u8>,
    version: Version,
}

impl<'a> FrameWriter<'a> {
    /// Begins a frame with its command.
    #[inline]
    pub fn begin(out: &'a mut Vec<u8>, command: &str, version: Version) -> Self {
        out.extend_from_slice(command.as_bytes());
        out.push(b'\n');
        Self { out, version }
    }

    /// Continues a frame after a complete line.
    #[inline]
    pub(crate) fn resume(out: &'a mut Vec<u8>, version: Version) -> Self {
        Self { out, version }
    }

    /// Adds a header.
    #[inline]
    pub fn header(&mut self, name: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> &mut Self {
        escapes::write(self.out, name.as_ref(), Part::Name, self.version);
        self.out.push(b':');
        escapes::write(self.out, value.as_ref(), Part::Value, self.version);
        self.out.push(b'\n');
        self
    }

    /// Adds a header with a number.
    #[inline]
    pub fn number(&mut self, name: impl AsRef<[u8]>, value: u64) -> &mut Self {
        self.header(name, Digits::of(value))
    }

    /// Ends the headers. The caller appends a body of this length, and [`END`].
    #[inline]
    pub fn end_head(&mut self, body_bytes: usize) {
        if body_bytes > 0 {
            self.number(CONTENT_LENGTH, body_bytes as u64);
        }
        self.out.push(b'\n');
    }

    /// Ends the frame with its body.
    #[inline]
    pub fn end(&mut self, body: &[u8]) {
        self.end_head(body.len());
        self.out.extend_from_slice(body);
        self.out.push(END);
    }
}

/// A number in decimal.
#[derive(Clone, Copy, Debug)]
pub struct Digits {
    bytes: [u8; 20],
    first: usize,
}

impl Digits {
    /// Converts a number.
    #[inline]
    pub fn of(mut number: u64) -> Self {
        let mut digits = Self { bytes: [0; 20], first: 20 };
        loop {
            digits.first -= 1;
            digits.bytes[digits.first] = b'0' + (number % 10) as u8;
            number /= 10;
            if number == 0 {
                return digits;
            }
        }
    }
}

impl AsRef<[u8]> for Digits {
    #[inline]
    fn as_ref(&self) -> &[u8] {
        &self.bytes[self.first..]
    }
}

/// Appends RECEIPT.
#[inline]
pub fn receipt(out: &mut Vec<u8>, version: Version, id: &[u8]) {
    FrameWriter::begin(out, "RECEIPT", version).header("receipt-id", id).end(b"");
}

/// Appends ERROR, with headers that say which frame or subscription it is about.
pub fn error(out: &mut Vec<u8>, version: Version, error: &StompError, about: Option<(&str, &str)>) {
    let mut frame = FrameWriter::begin(out, "ERROR", version);
    frame.header("message", &*error.summary).header("content-type", "text/plain");
    frame.header("version", Version::ALL.map(Version::name).join(","));
    about.inspect(|(name, value)| _ = frame.header(name, value));
    frame.end(error.detail.as_bytes());
}

/// Returns the length of the frame or heartbeat that was written at the start of `output`, of which at least the
/// command and the headers are there.
pub fn frame_bytes(output: &[u8]) -> Option<usize> {
    if *output.first()? == HEARTBEAT {
        return Some(1);
    }
    let (mut at, mut last) = (0, &output[..0]);
    while let length @ 1.. = memchr(b'\n', &output[at..])? {
        last = &output[at..at + length];
        at += length + 1;
    }
    // `end_head` writes it last.
    let digits = last.strip_prefix(CONTENT_LENGTH.as_bytes()).and_then(|rest| rest.strip_prefix(b":"));
    let body_bytes = digits.map_or(Some(0), |digits| str::from_utf8(digits).ok()?.parse::<usize>().ok())?;
    Some(at + 1 + body_bytes + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_text_changes_the_structure_of_a_frame() {
        let written = |version| {
            let mut out = Vec::new();
            FrameWriter::begin(&mut out, "X", version).header("a:b", b"c:\\\r\n\0\xff").end(b"");
            assert_eq!(frame_bytes(&out), Some(out.len()));
            String::from_utf8(out).unwrap()
        };
        assert_eq!(written(Version::V10), "X\na\\cb:c:\\\\r\\n\u{fffd}\u{fffd}\n\n\0");
        assert_eq!(written(Version::V12), "X\na\\cb:c\\c\\\\\\r\\n\u{fffd}\u{fffd}\n\n\0");
    }

    #[test]
    fn digits_cover_the_whole_range() {
        for number in [0, 9, 10, u64::MAX] {
            assert_eq!(Digits::of(number).as_ref(), number.to_string().as_bytes());
        }
    }
}
