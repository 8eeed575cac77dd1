//! Tests of the framing.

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

/// Frames of this test's protocol begin with their length as one letter: `a` is 1, and `z` is 40,000.
fn lettered(output: &[u8]) -> Option<usize> {
    output.first().map(|letter| if *letter == b'z' { 40_000 } else { usize::from(letter - b'a') + 1 })
}

#[test]
fn each_frame_of_a_text_protocol_is_one_message_however_little_the_socket_takes() {
    let large = [b"z".as_slice(), &[b'x'; 39_999]].concat();
    let expected = [b"\x81\x02b1\x82\x02b\xff\x81\x7e\x9c\x40".as_slice(), &large, b"\x81\x01a"].concat();
    for step in [3, 1 << 20] {
        let (mut socket, mut written, mut is_full) =
            (WebSocket::new(Some(lettered)), Vec::<u8>::new(), false);
        let mut write = |parts: &[IoSlice<'_>]| {
            is_full = !is_full;
            let before = written.len();
            written.extend(parts.iter().flat_map(|part| part.iter()).take(if is_full { 0 } else { step }));
            if is_full { Err(ErrorKind::WouldBlock.into()) } else { Ok(written.len() - before) }
        };
        let mut parts = [IoSlice::new(b"b1b\xffz"), IoSlice::new(&large[1..]), IoSlice::new(b"a")];
        let mut rest = &mut parts[..];
        while !rest.is_empty() {
            let taken = socket.write(rest, &mut write).unwrap_or(0);
            IoSlice::advance_slices(&mut rest, taken);
        }
        while !socket.flush(&mut write).unwrap() {}
        assert!(written == expected, "in steps of {step}");
    }
}
