//! WebSocket between a connection and its session (RFC 6455). A client's binary messages form one byte stream, whatever
//! their boundaries; each write of the session is one message.

use std::io::{self, ErrorKind, IoSlice};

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
                match Frame::parse(&self.header, self.in_message) {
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
            PONG => {}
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
            self.add_pong();
            self.promised = parts.iter().map(|part| part.len()).sum();
            add_header(&mut self.head, BINARY, self.promised);
        }
        let mut all = Vec::with_capacity(1 + parts.len());
        all.push(IoSlice::new(&self.head));
        let mut left = self.promised;
        for part in parts {
            let part = &part[..part.len().min(left)];
            left -= part.len();
            all.push(IoSlice::new(part));
        }
        let taken = write(&all)?;
        let of_head = taken.min(self.head.len());
        self.head.drain(..of_head);
        self.promised -= taken - of_head;
        match taken - of_head {
            0 => Err(ErrorKind::WouldBlock.into()),
            bytes => Ok(bytes),
        }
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
        while !self.head.is_empty() {
            match write(&[IoSlice::new(&self.head)]) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(bytes) => drop(self.head.drain(..bytes)),
                Err(problem) if problem.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(problem) => return Err(problem),
            }
        }
        Ok(true)
    }

    /// Whether there is something to write between messages.
    pub(super) fn has_pending(&self) -> bool {
        self.promised == 0 && (self.ping.is_some() || self.closing.is_some() || !self.head.is_empty())
    }

    fn add_pong(&mut self) {
        if let Some(payload) = self.ping.take() {
            add_header(&mut self.head, PONG, payload.len());
            self.head.extend(payload);
        }
    }

    fn add_control_frames(&mut self) {
        self.add_pong();
        if let Some(status) = self.closing.take() {
            let payload = status.0.to_be_bytes();
            add_header(&mut self.head, CLOSE, payload.len());
            self.head.extend(payload);
        }
    }
}

impl Frame {
    /// Reads a header of a client; none while it is not whole.
    fn parse(header: &[u8], in_message: bool) -> Result<Option<Self>, (Status, &'static str)> {
        let wrong = |problem| Err((Status::PROTOCOL_ERROR, problem));
        let [first, second, rest @ ..] = header else { return Ok(None) };
        let (opcode, is_last) = (first & 0xf, first & HIGHEST_BIT != 0);
        if first & 0x70 != 0 {
            return wrong("expected a WebSocket frame without extensions");
        }
        match opcode {
            CONTINUATION if in_message => {}
            BINARY if !in_message => {}
            TEXT => return Err((Status::NOT_BINARY, "expected binary WebSocket messages, got text")),
            CONTINUATION | BINARY => {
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
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// A frame of a client.
    fn frame(first: u8, payload: &[u8], mask: [u8; 4]) -> Vec<u8> {
        let mut frame = Vec::new();
        add_header(&mut frame, first, payload.len());
        frame[0] = first;
        frame[1] |= HIGHEST_BIT;
        frame.extend(mask);
        frame.extend(payload.iter().zip(mask.iter().cycle()).map(|(byte, mask)| byte ^ mask));
        frame
    }

    /// The bytes that the session gets of `bytes`, read in pieces of these sizes.
    fn decoded(socket: &mut WebSocket, bytes: &[u8], sizes: &[usize]) -> io::Result<Vec<u8>> {
        let (mut input, mut rest, mut sizes) = (Vec::new(), bytes, sizes.iter().cycle());
        while !rest.is_empty() {
            let start = input.len();
            let (now, later) = rest.split_at(rest.len().min(*sizes.next().unwrap()));
            input.extend_from_slice(now);
            socket.decode(&mut input, start)?;
            rest = later;
        }
        Ok(input)
    }

    /// The frames of a server: opcodes and payloads.
    fn frames(mut bytes: &[u8]) -> Vec<(u8, Vec<u8>)> {
        let mut frames = Vec::new();
        while let [first, second, rest @ ..] = bytes {
            let length_bytes = [0, 2, 8][usize::from(second.saturating_sub(125))];
            let (length, rest) = rest.split_at(length_bytes);
            let long = length.iter().fold(0, |length, byte| length << 8 | usize::from(*byte));
            let (payload, rest) = rest.split_at(if length_bytes == 0 { usize::from(*second) } else { long });
            frames.push((first & !HIGHEST_BIT, payload.to_vec()));
            bytes = rest;
        }
        frames
    }

    proptest! {
        #[test]
        fn messages_are_one_stream_however_they_are_cut(
            messages in vec((vec(any::<u8>(), 0..300), any::<[u8; 4]>(), any::<bool>()), 0..12),
            sizes in vec(1_usize..200, 1..5),
        ) {
            let (mut bytes, mut expected, mut in_message) = (Vec::new(), Vec::new(), false);
            for (payload, mask, is_last) in &messages {
                let opcode = if in_message { CONTINUATION } else { BINARY };
                bytes.extend(frame(opcode | if *is_last { HIGHEST_BIT } else { 0 }, payload, *mask));
                bytes.extend(frame(HIGHEST_BIT | PING, &payload[..payload.len().min(125)], *mask));
                expected.extend_from_slice(payload);
                in_message = !is_last;
            }
            let mut socket = WebSocket::default();
            prop_assert_eq!(decoded(&mut socket, &bytes, &sizes).unwrap(), expected);
            prop_assert_eq!(socket.ping.is_some(), !messages.is_empty());
        }

        #[test]
        fn any_bytes_are_read_or_refused(bytes in vec(any::<u8>(), 0..200), sizes in vec(1_usize..50, 1..3)) {
            let mut socket = WebSocket::default();
            if decoded(&mut socket, &bytes, &sizes).is_err() {
                prop_assert!(socket.closing.is_some());
            }
        }

        #[test]
        fn every_byte_is_written_once_whatever_the_connection_takes(
            messages in vec(vec(any::<u8>(), 1..400), 1..6),
            takes in vec(0_usize..300, 1..20),
        ) {
            let (mut socket, mut taken, mut takes) = (WebSocket::default(), Vec::new(), takes.into_iter().cycle());
            let mut stuck = 0;
            let mut write = |parts: &[IoSlice<'_>]| {
                let all: Vec<u8> = parts.iter().flat_map(|part| part.to_vec()).collect();
                stuck += 1;
                let bytes = all.len().min(takes.next().unwrap() + stuck / 100);
                taken.extend_from_slice(&all[..bytes]);
                if bytes == 0 { Err(ErrorKind::WouldBlock.into()) } else { Ok(bytes) }
            };
            for (place, message) in messages.iter().enumerate() {
                socket.ping = Some(vec![place as u8]);
                let mut rest = &message[..];
                while !rest.is_empty() {
                    let (first, second) = rest.split_at(rest.len() / 2);
                    match socket.write(&[IoSlice::new(first), IoSlice::new(second)], &mut write) {
                        Ok(bytes) => rest = &rest[bytes..],
                        Err(problem) => prop_assert_eq!(problem.kind(), ErrorKind::WouldBlock),
                    }
                    prop_assert!(rest.is_empty() || !socket.has_pending() || !socket.head.is_empty());
                }
            }
            socket.queue_close();
            socket.queue_close();
            while !socket.flush(&mut write).unwrap() {}
            let mut expected: Vec<(u8, Vec<u8>)> = Vec::new();
            for (place, message) in messages.into_iter().enumerate() {
                expected.extend([(PONG, vec![place as u8]), (BINARY, message)]);
            }
            expected.push((CLOSE, vec![3, 232]));
            prop_assert_eq!(frames(&taken), expected);
        }
    }

    #[test]
    fn closing_is_answered_and_ends_the_stream() {
        let mut socket = WebSocket::default();
        let mut bytes = frame(HIGHEST_BIT | BINARY, b"last", [1, 2, 3, 4]);
        bytes.extend(frame(HIGHEST_BIT | CLOSE, &[3, 233], [9; 4]));
        bytes.extend(b"whatever follows");
        assert_eq!(decoded(&mut socket, &bytes, &[1000]).unwrap(), b"last");
        assert!(socket.has_ended() && socket.closing == Some(Status(1001)));
    }

    #[test]
    fn wrong_frames_are_refused_with_the_status_for_it() {
        let unmasked = [HIGHEST_BIT | BINARY, 1, b'x'].to_vec();
        for (bytes, status) in [
            (frame(HIGHEST_BIT | TEXT, b"{}", [0; 4]), Status::NOT_BINARY),
            (unmasked, Status::PROTOCOL_ERROR),
            (frame(HIGHEST_BIT | CONTINUATION, b"x", [0; 4]), Status::PROTOCOL_ERROR),
            (frame(HIGHEST_BIT | 0x40 | BINARY, b"x", [0; 4]), Status::PROTOCOL_ERROR),
            (frame(HIGHEST_BIT | 3, b"x", [0; 4]), Status::PROTOCOL_ERROR),
            (frame(PING, b"x", [0; 4]), Status::PROTOCOL_ERROR),
            (frame(HIGHEST_BIT | PING, &[0; 126], [0; 4]), Status::PROTOCOL_ERROR),
            ([frame(BINARY, b"x", [0; 4]), frame(BINARY, b"y", [0; 4])].concat(), Status::PROTOCOL_ERROR),
        ] {
            let mut socket = WebSocket::default();
            assert!(decoded(&mut socket, &bytes, &[1000]).is_err(), "{bytes:?}");
            assert_eq!(socket.closing, Some(status), "{bytes:?}");
        }
    }
}
