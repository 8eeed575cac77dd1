//! Frames of clients, read in place.
//!
//! ```text
//! COMMAND EOL  ( name ":" value EOL )*  EOL  body NUL        EOL is LF or CR LF
//! ```
//!
//! The body has the length in the header `content-length`, and otherwise ends at the first NUL. Line ends between
//! frames are heartbeats.

use std::borrow::Cow;

use memchr::{memchr, memchr2};

use crate::error::{StompError, number, quoted};
use crate::{Version, escapes};

/// Bytes of a frame's command and headers at most. They leave room for the longest token in `passcode`.
pub const HEAD_BYTES_MAX: usize = 128 << 10;

/// Headers of a frame at most, as in ActiveMQ. RabbitMQ allows 100.
pub const HEADERS_MAX: usize = 1_000;

/// Bytes of the longest command with its line end.
const COMMAND_BYTES_MAX: usize = "UNSUBSCRIBE\r\n".len();

/// A command of a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "they are those of the specification")]
pub enum Command {
    Connect,
    Send,
    Subscribe,
    Unsubscribe,
    Ack,
    Nack,
    Begin,
    Commit,
    Abort,
    Disconnect,
}

const COMMANDS: [(&str, Command); 11] = [
    ("SEND", Command::Send),
    ("ACK", Command::Ack),
    ("NACK", Command::Nack),
    ("BEGIN", Command::Begin),
    ("COMMIT", Command::Commit),
    ("ABORT", Command::Abort),
    ("SUBSCRIBE", Command::Subscribe),
    ("UNSUBSCRIBE", Command::Unsubscribe),
    ("DISCONNECT", Command::Disconnect),
    ("CONNECT", Command::Connect),
    ("STOMP", Command::Connect),
];

impl Command {
    /// Returns it as a frame has it.
    pub fn name(self) -> &'static str {
        COMMANDS.iter().find(|(_, command)| *command == self).map_or("", |(name, _)| name)
    }

    fn read(line: &[u8]) -> Result<Self, StompError> {
        let known = COMMANDS.iter().find(|(name, _)| name.as_bytes() == line);
        known.map(|(_, command)| *command).ok_or_else(|| {
            let got = quoted(&String::from_utf8_lossy(line));
            StompError::new("Bad command", format!("Could not interpret command {got}\n"))
        })
    }
}

/// A frame of a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Frame<'a> {
    /// Its command.
    pub command: Command,
    /// The lines of its headers, each with a colon and a line end.
    lines: &'a str,
    has_escapes: bool,
    /// Its body.
    pub body: &'a [u8],
}

impl<'a> Frame<'a> {
    /// Returns the names and values of its headers, in order and with repetitions.
    #[inline]
    pub fn headers(&self) -> impl Iterator<Item = (Cow<'a, str>, Cow<'a, str>)> + use<'a> {
        let (mut rest, has_escapes) = (self.lines, self.has_escapes);
        let read = move |text: &'a str| if has_escapes { escapes::read(text) } else { text.into() };
        std::iter::from_fn(move || {
            let colon = rest.bytes().position(|byte| byte == b':')?;
            let end = colon + memchr(b'\n', &rest.as_bytes()[colon..])?;
            let (name, value) = (&rest[..colon], &rest[colon + 1..end]);
            rest = &rest[end + 1..];
            Some((read(name), read(value.strip_suffix('\r').unwrap_or(value))))
        })
    }

    /// Returns the value of a header. Of a repeated one, the first counts.
    pub fn header(&self, name: &str) -> Option<Cow<'a, str>> {
        self.headers().find(|(other, _)| other == name).map(|(_, value)| value)
    }

    /// Returns the value of a header that the frame must have.
    ///
    /// # Errors
    /// It is missing.
    pub fn required(&self, name: &str) -> Result<Cow<'a, str>, StompError> {
        self.header(name).ok_or_else(|| StompError::missing_header(self.command.name(), name))
    }
}

/// What is at the start of the input.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Next<'a> {
    /// A frame of so many bytes.
    Frame(Frame<'a>, usize),
    /// So many bytes between frames.
    Heartbeats(usize),
    /// Nothing complete.
    Incomplete,
}

/// Finds frames. It remembers how far it has read an incomplete one, so that a frame which arrives in many pieces is
/// searched once.
#[derive(Clone, Copy, Debug, Default)]
pub struct Decoder {
    /// The command, and where the headers begin.
    command: Option<(Command, usize)>,
    /// Bytes of the complete lines so far.
    head_bytes: usize,
    headers: usize,
    content_length: Option<usize>,
    /// Where the body begins.
    body_at: Option<usize>,
    /// Bytes of the frame in which no line and no body ends.
    searched: usize,
}

impl Decoder {
    /// Reads the start of `input`. After [`Next::Incomplete`] the next call must have the same bytes and more. A body
    /// may have `body_bytes_max` bytes.
    ///
    /// # Errors
    /// The frame is malformed, or is beyond a limit. That is known before the rest of it has arrived.
    #[inline]
    pub fn next<'a>(
        &mut self,
        input: &'a [u8],
        version: Version,
        body_bytes_max: usize,
    ) -> Result<Next<'a>, StompError> {
        // Some clients end a frame with two NULs.
        let between = input.iter().take_while(|byte| matches!(byte, b'\n' | b'\r' | 0)).count();
        if between > 0 {
            return Ok(Next::Heartbeats(between));
        }
        let Some(body_at) = self.find_body(input)? else { return Ok(Next::Incomplete) };
        let Some(end) = self.find_end(input, body_at, body_bytes_max)? else { return Ok(Next::Incomplete) };
        let Self { command, head_bytes, .. } = std::mem::take(self);
        let Some((command, lines_at)) = command else { return Ok(Next::Incomplete) };
        let lines = str::from_utf8(&input[lines_at..head_bytes])
            .map_err(|_| StompError::malformed("expected headers in UTF-8, got other bytes"))?;
        let has_escapes = version > Version::V10
            && command != Command::Connect
            && memchr(b'\\', lines.as_bytes()).is_some();
        if has_escapes {
            escapes::check(lines)?;
        }
        Ok(Next::Frame(Frame { command, lines, has_escapes, body: &input[body_at..end] }, end + 1))
    }

    /// Reads lines up to the empty one, and returns where the body begins.
    #[inline]
    fn find_body(&mut self, input: &[u8]) -> Result<Option<usize>, StompError> {
        let head = &input[..input.len().min(HEAD_BYTES_MAX)];
        while self.body_at.is_none() {
            let Some(end) = memchr2(b'\n', 0, &head[self.searched..]).map(|at| self.searched + at) else {
                self.searched = head.len();
                return self.check_incomplete(head).map(|()| None);
            };
            if head[end] == 0 {
                return Err(StompError::malformed("expected an empty line after the headers, got NUL"));
            }
            let line = &head[self.head_bytes..end];
            let line = line.strip_suffix(b"\r").unwrap_or(line);
            self.searched = end + 1;
            match self.command {
                None => self.command = Some((Command::read(line)?, end + 1)),
                Some(_) if line.is_empty() => {
                    self.body_at = Some(end + 1);
                    break;
                }
                Some(_) => self.note_header(line)?,
            }
            self.head_bytes = end + 1;
        }
        Ok(self.body_at)
    }

    fn check_incomplete(&self, head: &[u8]) -> Result<(), StompError> {
        if self.command.is_none() && head.len() >= COMMAND_BYTES_MAX {
            return Command::read(&head[..COMMAND_BYTES_MAX]).map(drop);
        }
        if head.len() == HEAD_BYTES_MAX {
            return Err(too_large(format!("expected at most {HEAD_BYTES_MAX} bytes of headers, got more")));
        }
        Ok(())
    }

    #[inline]
    fn note_header(&mut self, line: &[u8]) -> Result<(), StompError> {
        self.headers += 1;
        if self.headers > HEADERS_MAX {
            return Err(too_large(format!("expected at most {HEADERS_MAX} headers, got more")));
        }
        if !line.contains(&b':') {
            // It may be half of a password, so it is not repeated.
            return Err(StompError::malformed(format!(
                "expected a colon in header {}, got none",
                self.headers
            )));
        }
        if let Some(length) = line.strip_prefix(b"content-length:").filter(|_| self.content_length.is_none())
        {
            let length = String::from_utf8_lossy(length);
            self.content_length = Some(number("content-length", &length, "a number of bytes")?);
        }
        Ok(())
    }

    /// Returns the position of the NUL that ends the frame.
    #[inline]
    fn find_end(
        &mut self,
        input: &[u8],
        body_at: usize,
        bytes_max: usize,
    ) -> Result<Option<usize>, StompError> {
        let too_long = |got: &dyn std::fmt::Display| {
            too_large(format!("expected a body of at most {bytes_max} bytes, got {got}"))
        };
        let Some(length) = self.content_length else {
            let end = memchr(0, &input[self.searched..]).map(|at| self.searched + at);
            self.searched = input.len();
            return if end.unwrap_or(input.len()) - body_at > bytes_max {
                Err(too_long(&"more"))
            } else {
                Ok(end)
            };
        };
        if length > bytes_max {
            return Err(too_long(&length));
        }
        match input.get(body_at.saturating_add(length)) {
            None => Ok(None),
            Some(0) => Ok(Some(body_at + length)),
            Some(_) => Err(StompError::malformed(format!(
                "expected NUL after the {length} bytes of content-length, which counts bytes and not characters"
            ))),
        }
    }
}

#[cold]
fn too_large(detail: String) -> StompError {
    StompError::new("Frame too large", detail)
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::write::FrameWriter;

    /// Reads a whole frame of 1.2.
    pub(crate) fn frame(bytes: &[u8]) -> Frame<'_> {
        match Decoder::default().next(bytes, Version::V12, 1 << 20).unwrap() {
            Next::Frame(frame, length) if length == bytes.len() => frame,
            other => panic!("{other:?}"),
        }
    }

    fn refusal(bytes: &[u8]) -> String {
        Decoder::default().next(bytes, Version::V12, 4).unwrap_err().to_string()
    }

    #[test]
    fn body_ends_at_its_length_or_at_the_first_nul() {
        assert_eq!(frame(b"SEND\ncontent-length:3\ncontent-length:1\n\na\0b\0").body, b"a\0b");
        assert_eq!(frame(b"SEND\r\na:b\r\n\r\n\r\n\0").body, b"\r\n");
    }

    #[test]
    fn first_of_repeated_headers_counts_and_values_are_not_trimmed() {
        let frame = frame(b"SEND\r\na: 1:2 \r\na:3\n:\n\n\0");
        assert_eq!((frame.header("a").unwrap(), frame.header("").unwrap()), (" 1:2 ".into(), "".into()));
    }

    #[test]
    fn backslashes_are_plain_in_connect_and_in_version_1_0() {
        assert_eq!(frame(b"STOMP\npasscode:a\\t\\n\n\n\0").header("passcode").unwrap(), "a\\t\\n");
        let next = Decoder::default().next(b"SEND\npath:c:\\new\n\n\0", Version::V10, 0).unwrap();
        assert!(matches!(next, Next::Frame(frame, _) if frame.header("path").unwrap() == "c:\\new"));
    }

    #[test]
    fn faults_are_named_before_the_frame_is_complete() {
        let many = format!("SEND\n{}", "a:\n".repeat(HEADERS_MAX + 1));
        let long = format!("SEND\na:{}", "x".repeat(HEAD_BYTES_MAX));
        for (bytes, expected) in [
            (&b"SHOUT\n"[..], "Bad command: Could not interpret command \"SHOUT\""),
            (b"GET / HTTP/1.1", "command \"GET / HTTP/1.\""),
            (b"SEND\nsecret\n", "expected a colon in header 1, got none"),
            (b"DISCONNECT\n\0", "expected an empty line"),
            (b"SEND\ncontent-length:-1\n", "to be a number of bytes, got \"-1\""),
            (b"SEND\ncontent-length:5\n\n", "at most 4 bytes, got 5"),
            (b"SEND\n\n12345", "at most 4 bytes, got more"),
            (b"SEND\ncontent-length:1\n\n12", "expected NUL after the 1 bytes"),
            (b"SEND\na:\\t\n\n\0", "after a backslash, got \"t\""),
            (b"SEND\na:\xff\n\n\0", "UTF-8"),
            (many.as_bytes(), "at most 1000 headers"),
            (long.as_bytes(), "at most 131072 bytes of headers"),
        ] {
            assert!(refusal(bytes).contains(expected), "{}", refusal(bytes));
        }
    }

    proptest! {
        #[test]
        fn written_frame_is_read_in_pieces_of_any_size(
            headers in prop::collection::vec(("[a:\\\\\n\r\u{e9}]{0,4}", "[a :\\\\\n\r\u{4e16}]{0,6}"), 0..5),
            body in prop::collection::vec(any::<u8>(), 0..20),
            step in 1usize..9,
        ) {
            let mut bytes = Vec::new();
            let mut writer = FrameWriter::begin(&mut bytes, "SEND", Version::V12);
            headers.iter().for_each(|(name, value)| _ = writer.header(name, value));
            writer.end(&body);
            let mut decoder = Decoder::default();
            for length in (0..bytes.len()).step_by(step) {
                prop_assert_eq!(decoder.next(&bytes[..length], Version::V12, 20), Ok(Next::Incomplete));
            }
            let whole = frame(&bytes);
            prop_assert_eq!(decoder.next(&bytes, Version::V12, 20), Ok(Next::Frame(whole, bytes.len())));
            let read: Vec<_> = whole.headers().map(|(name, value)| (name.into_owned(), value.into_owned())).collect();
            prop_assert_eq!((&read[..headers.len()], whole.body), (&headers[..], &body[..]));
            prop_assert_eq!(crate::write::frame_bytes(&bytes), Some(bytes.len()));
        }
    }
}
