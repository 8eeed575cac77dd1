//! WebSocket between a connection and its session (RFC 6455). A client's binary messages form one byte stream, whatever
//! their boundaries; each write of the session is one message.
//!
//! A protocol whose frames are text may also send text messages, and gets one message for each frame: text if it is
//! UTF-8, and otherwise binary.

use std::io::{self, ErrorKind, IoSlice};

use super::protocol::FrameBytes;

const CONTINUATION: u8 = 0;
const TEXT: u8 = 1;
const BINARY: u8 = 2;
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;

/// Set in the first byte of the last frame of a message, and in the second byte of a frame whose payload is masked.
const HIGHEST_BIT: u8 = 0x80;

/// Maximum payload of a control frame.
const CONTROL_BYTES_MAX: u64 = 125;

/// Small frames of a text protocol are copied, with their headers, into one write of about this size.
const BATCH_BYTES: usize = 32 << 10;

/// The status code of a close frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Status(u16);

impl Status {
    const NORMAL: Self = Self(1000);
    const PROTOCOL_ERROR: Self = Self(1002);
    const NOT_BINARY: Self = Self(1003);
    const NOT_UTF_8: Self = Self(1007);

    /// The answer to a close frame: its own status if that is valid.
    fn answering(payload: &[u8]) -> Self {
        let Some((code, reason)) = payload.split_first_chunk() else {
            return if payload.is_empty() { Self::NORMAL } else { Self::PROTOCOL_ERROR };
        };
        match u16::from_be_bytes(*code) {
            _ if str::from_utf8(reason).is_err() => Self::NOT_UTF_8,
            code @ (1000..=1003 | 1007..=1014 | 3000..=4999) => Self(code),
            _ => Self::PROTOCOL_ERROR,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct WebSocket {
    /// The start of a frame, until its header is whole.
    header: Vec<u8>,
    /// The frame whose payload is being received.
    frame: Option<Frame>,
    /// The payload of a control frame.
    control: Vec<u8>,
    /// Whether more frames of a message follow.
    in_message: bool,
    /// Whether nothing more comes from the client.
    has_ended: bool,
    /// The payload of the last ping, until it is answered.
    ping: Option<Vec<u8>>,
    /// The close status, until it is sent.
    closing: Option<Status>,
    is_closed: bool,
    /// Bytes that go before anything else: whole frames, and the header of a message.
    head: Vec<u8>,
    /// Unwritten bytes of the current outgoing message.
    promised: usize,
    /// Set for a protocol whose frames are text.
    text_frames: Option<FrameBytes>,
    /// Whether a ping is to be sent.
    pings: bool,
    /// Whether a pong has come since the last look.
    has_pong: bool,
}

/// An incoming frame.
#[derive(Debug)]
struct Frame {
    opcode: u8,
    is_last: bool,
    /// Bytes of its payload that have not come.
    remaining: u64,
    /// The mask for the next four bytes.
    mask: [u8; 4],
}

impl WebSocket {
    pub(super) fn new(text_frames: Option<FrameBytes>) -> Self {
        Self { text_frames, ..Self::default() }
    }

    /// Asks the client of a text protocol for a sign of life. A hidden tab of a browser runs its timers once a minute,
    /// and so misses heartbeats, but the browser answers pings.
    pub(super) fn ping(&mut self) {
        self.pings = self.text_frames.is_some() && !self.is_closed;
    }

    /// Returns whether a ping was answered since the last call.
    pub(super) fn take_pong(&mut self) -> bool {
        std::mem::take(&mut self.has_pong)
    }

    /// Whether nothing more comes from the client.
    pub(super) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Decodes the frames in `input[start..]` in place, leaving their message payloads.
    pub(super) fn decode(&mut self, input: &mut Vec<u8>, start: usize) -> io::Result<()> {
        let (mut read, mut written) = (start, start);
        let outcome = loop {
            if read == input.len() || self.has_ended {
                break Ok(());
            }
            if let Some(frame) = &mut self.frame {
                let rest = input.len() - read;
                let bytes = usize::try_from(frame.remaining).map_or(rest, |remaining| remaining.min(rest));
                frame.unmask(&mut input[read..read + bytes]);
                if frame.opcode < CLOSE {
                    input.copy_within(read..read + bytes, written);
                    written += bytes;
                } else {
                    self.control.extend_from_slice(&input[read..read + bytes]);
                }
                read += bytes;
            } else {
                self.header.push(input[read]);
                read += 1;
                match Frame::parse(&self.header, self.in_message, self.text_frames.is_some()) {
                    Ok(None) => continue,
                    Ok(frame) => self.frame = frame,
                    Err((status, problem)) => {
                        self.close(status);
                        break Err(io::Error::new(ErrorKind::InvalidData, problem));
                    }
                }
                self.header.clear();
            }
            if let Some(frame) = self.frame.take_if(|frame| frame.remaining == 0) {
                self.end(&frame);
            }
        };
        input.truncate(written);
        outcome
    }

    fn end(&mut self, frame: &Frame) {
        let control = std::mem::take(&mut self.control);
        match frame.opcode {
            PING => self.ping = Some(control),
            PONG => self.has_pong = self.text_frames.is_some(),
            CLOSE => {
                self.has_ended = true;
                self.close(Status::answering(&control));
            }
            _ => self.in_message = !frame.is_last,
        }
    }

    /// Queues a normal close frame, once.
    pub(super) fn queue_close(&mut self) {
        self.close(Status::NORMAL);
    }

    fn close(&mut self, status: Status) {
        if !std::mem::replace(&mut self.is_closed, true) {
            self.closing = Some(status);
        }
    }

    /// Writes slices as one message. Returns how many bytes were accepted; the next call must start with the rest.
    pub(super) fn write(
        &mut self,
        parts: &[IoSlice<'_>],
        mut write: impl FnMut(&[IoSlice<'_>]) -> io::Result<usize>,
    ) -> io::Result<usize> {
        if self.promised == 0 {
            if self.is_closed && self.closing.is_none() {
                // No message may follow the close frame.
                return Err(ErrorKind::BrokenPipe.into());
            }
            if self.text_frames.is_some() && !self.write_head(&mut write)? {
                return Err(ErrorKind::WouldBlock.into());
            }
            self.add_ping_and_pong();
            match self.add_whole_frames(parts) {
                0 => self.begin_message(parts),
                bytes => return self.write_head(&mut write).map(|_| bytes),
            }
        }
        let mut all = Vec::with_capacity(1 + parts.len());
        all.push(IoSlice::new(&self.head));
        all.extend(within(parts, self.promised).map(IoSlice::new));
        let taken = write(&all)?;
        let of_head = taken.min(self.head.len());
        self.head.drain(..of_head);
        self.promised -= taken - of_head;
        match taken - of_head {
            0 => Err(ErrorKind::WouldBlock.into()),
            bytes => Ok(bytes),
        }
    }

    /// Copies the small frames of a text protocol at the start of `parts` into messages. Returns their bytes.
    fn add_whole_frames(&mut self, parts: &[IoSlice<'_>]) -> usize {
        let (Some(frame_bytes), Some(first)) = (self.text_frames, parts.first()) else { return 0 };
        let mut at = 0;
        while at < BATCH_BYTES
            && let Some(bytes) = frame_bytes(&first[at..]).filter(|bytes| *bytes < BATCH_BYTES)
            && let Some(frame) = first.get(at..at + bytes)
        {
            add_header(&mut self.head, if str::from_utf8(frame).is_ok() { TEXT } else { BINARY }, bytes);
            self.head.extend_from_slice(frame);
            at += bytes;
        }
        at
    }

    /// Begins a message with all of `parts`, or with the first frame of a text protocol.
    fn begin_message(&mut self, parts: &[IoSlice<'_>]) {
        let frame_bytes = self.text_frames.and_then(|frame_bytes| frame_bytes(parts.first()?));
        self.promised = frame_bytes.unwrap_or_else(|| parts.iter().map(|part| part.len()).sum());
        // A body by reference is a part of its own, so no character spans two.
        let is_text =
            frame_bytes.is_some() && within(parts, self.promised).all(|part| str::from_utf8(part).is_ok());
        add_header(&mut self.head, if is_text { TEXT } else { BINARY }, self.promised);
    }

    /// Writes control frames. Returns whether nothing is left. The session writes the rest of a partly written message.
    pub(super) fn flush(
        &mut self,
        mut write: impl FnMut(&[IoSlice<'_>]) -> io::Result<usize>,
    ) -> io::Result<bool> {
        if !self.has_pending() {
            return Ok(true);
        }
        self.add_control_frames();
        self.write_head(&mut write)
    }

    /// Returns whether all of the head is written.
    fn write_head(
        &mut self,
        write: &mut impl FnMut(&[IoSlice<'_>]) -> io::Result<usize>,
    ) -> io::Result<bool> {
        while !self.head.is_empty() {
            match write(&[IoSlice::new(&self.head)]) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(bytes) => drop(self.head.drain(..bytes)),
                Err(problem) if problem.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(problem) => return Err(problem),
            }
        }
        if self.head.capacity() > CONTROL_BYTES_MAX as usize {
            self.head = Vec::new();
        }
        Ok(true)
    }

    /// Whether there is something to write between messages.
    #[inline]
    pub(super) fn has_pending(&self) -> bool {
        self.promised == 0
            && (self.pings || self.ping.is_some() || self.closing.is_some() || !self.head.is_empty())
    }

    fn add_ping_and_pong(&mut self) {
        if std::mem::take(&mut self.pings) {
            add_header(&mut self.head, PING, 0);
        }
        if let Some(payload) = self.ping.take() {
            add_header(&mut self.head, PONG, payload.len());
            self.head.extend(payload);
        }
    }

    fn add_control_frames(&mut self) {
        self.add_ping_and_pong();
        if let Some(status) = self.closing.take() {
            let payload = status.0.to_be_bytes();
            add_header(&mut self.head, CLOSE, payload.len());
            self.head.extend(payload);
        }
    }
}

impl Frame {
    /// Reads a header of a client; none while it is not whole.
    fn parse(
        header: &[u8],
        in_message: bool,
        has_text: bool,
    ) -> Result<Option<Self>, (Status, &'static str)> {
        let wrong = |problem| Err((Status::PROTOCOL_ERROR, problem));
        let [first, second, rest @ ..] = header else { return Ok(None) };
        let (opcode, is_last) = (first & 0xf, first & HIGHEST_BIT != 0);
        if first & 0x70 != 0 {
            return wrong("expected a WebSocket frame without extensions");
        }
        match opcode {
            CONTINUATION if in_message => {}
            BINARY if !in_message => {}
            TEXT if !has_text => {
                return Err((Status::NOT_BINARY, "expected binary WebSocket messages, got text"));
            }
            TEXT if !in_message => {}
            CONTINUATION | BINARY | TEXT => {
                return wrong("expected the frames of a WebSocket message one after the other");
            }
            CLOSE | PING | PONG => {}
            _ => return wrong("expected a WebSocket frame of a known kind"),
        }
        if second & HIGHEST_BIT == 0 {
            return wrong("expected a masked WebSocket frame");
        }
        let short = u64::from(second & !HIGHEST_BIT);
        if opcode >= CLOSE && (!is_last || short > CONTROL_BYTES_MAX) {
            return wrong("expected a WebSocket control frame of at most 125 bytes");
        }
        let length_bytes = match short {
            126 => 2,
            127 => 8,
            _ => 0,
        };
        let Some((length, mask)) = rest.split_at_checked(length_bytes) else { return Ok(None) };
        let Ok(mask) = mask.try_into() else { return Ok(None) };
        let long = length.iter().fold(0, |length, byte| length << 8 | u64::from(*byte));
        if long >> 63 != 0 {
            return wrong("expected a WebSocket frame whose length has 63 bits at most");
        }
        let remaining = if length_bytes == 0 { short } else { long };
        Ok(Some(Self { opcode, is_last, remaining, mask }))
    }

    /// Unmasks the next bytes of the payload.
    fn unmask(&mut self, payload: &mut [u8]) {
        for part in payload.chunks_mut(4) {
            for (byte, mask) in part.iter_mut().zip(self.mask) {
                *byte ^= mask;
            }
        }
        self.mask.rotate_left(payload.len() % 4);
        self.remaining -= payload.len() as u64;
    }
}

/// Returns the first so many bytes of `parts`.
fn within<'a>(parts: &'a [IoSlice<'_>], mut bytes: usize) -> impl Iterator<Item = &'a [u8]> {
    parts.iter().map(move |part| {
        let part = &part[..part.len().min(bytes)];
        bytes -= part.len();
        part
    })
}

/// Adds the header of a frame that has all of its message.
fn add_header(head: &mut Vec<u8>, opcode: u8, bytes: usize) {
    head.push(HIGHEST_BIT | opcode);
    match bytes {
        0..126 => head.push(bytes as u8),
        126..0x1_0000 => {
            head.push(126);
            head.extend((bytes as u16).to_be_bytes());
        }
        _ => {
            head.push(127);
            head.extend((bytes as u64).to_be_bytes());
        }
    }
}

/// Reads frames whole, and in pieces of the sizes in the first two bytes. Payloads and answers must be the same.
#[cfg(feature = "fuzzing")]
pub fn fuzz(input: &[u8]) {
    let &[first, second, ref frames @ ..] = input else { return };
    let read = |sizes: [usize; 2]| {
        let (mut socket, mut rest) = (WebSocket::default(), frames);
        let (mut payloads, mut answers, mut is_valid) = (Vec::new(), Vec::new(), true);
        for size in sizes.into_iter().cycle() {
            let Some(piece) =
                rest.split_off(..size.min(rest.len())).filter(|piece| is_valid && !piece.is_empty())
            else {
                break;
            };
            let start = payloads.len();
            payloads.extend_from_slice(piece);
            is_valid = socket.decode(&mut payloads, start).is_ok();
        }
        assert!(socket.flush(|parts| io::Write::write_vectored(&mut answers, parts)).is_ok());
        (payloads, answers, is_valid, socket.has_ended())
    };
    assert_eq!(read([first, second].map(|size| usize::from(size) + 1)), read([usize::MAX; 2]));
}

#[cfg(test)]
mod tests;
