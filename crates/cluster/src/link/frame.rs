//! Frames between nodes. Little-endian:
//!
//! ```text
//! | length of the body u32 | kind u8 | flags u8 | group u16 | stream u64 | crc32c of all the rest u32 | body |
//! ```
//!
//! TCP's own checksum misses one damaged packet in 65,536, and what arrives here is stored as it is.

use bytes::{Buf, Bytes, BytesMut};
use posthouse_storage::wal::{Content, join_crcs};

/// Bytes before the body.
pub(crate) const HEADER_BYTES: usize = 20;
const CRC_AT: usize = 16;

/// A shorter frame is copied out of the read buffer. Logs and queues keep parts of frames for long, and each part would
/// keep the whole buffer.
const SHARED_BYTES_MIN: usize = super::READ_BYTES / 2;

/// A message from one node to another.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Frame {
    /// The meaning of the rest.
    pub kind: u8,
    /// Details of the kind.
    pub flags: u8,
    /// The replication group concerned, or 0.
    pub group: u16,
    /// Matches a response to its request.
    pub stream: u64,
    /// The content.
    pub body: Bytes,
    /// More content, so that it need not be copied to be sent. Frames that arrive have none.
    pub rest: Vec<Bytes>,
    /// The checksum of all content, if it is known, so that [large entries](Content) are read only once.
    pub crc: Option<u32>,
}

/// An invalid frame from a peer. The connection must be closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BadFrame {
    /// The body is too long.
    #[error("a frame of kind {kind} has {got} bytes, expected at most {expected}")]
    TooLong {
        /// Its kind.
        kind: u8,
        /// The limit.
        expected: u32,
        /// The length.
        got: u32,
    },
    /// The frame was corrupted in transit.
    #[error("a frame of kind {kind} has checksum {got:#010x}, expected {expected:#010x}")]
    Damaged {
        /// Its kind.
        kind: u8,
        /// The checksum of what arrived.
        expected: u32,
        /// The checksum in the frame.
        got: u32,
    },
}

impl Frame {
    /// Bytes of its content.
    pub fn body_bytes(&self) -> usize {
        self.body.len() + self.rest.iter().map(Bytes::len).sum::<usize>()
    }

    /// The bytes before the body. The body must be below 4 GiB.
    pub(crate) fn header(&self) -> [u8; HEADER_BYTES] {
        let mut header = [0; HEADER_BYTES];
        header[..4].copy_from_slice(&(self.body_bytes() as u32).to_le_bytes());
        (header[4], header[5]) = (self.kind, self.flags);
        header[6..8].copy_from_slice(&self.group.to_le_bytes());
        header[8..16].copy_from_slice(&self.stream.to_le_bytes());
        let head = crc32c::crc32c(&header[..CRC_AT]);
        let crc = match self.crc {
            Some(crc) => join_crcs(head, crc, self.body_bytes()),
            None => [&self.body]
                .into_iter()
                .chain(&self.rest)
                .fold(head, |crc, part| crc32c::crc32c_append(crc, part)),
        };
        header[CRC_AT..].copy_from_slice(&crc.to_le_bytes());
        header
    }

    /// Takes the first frame from `received`, if it is complete. Its body may have `limit` bytes. Otherwise makes
    /// room for the rest of it and the next header, once its length is known.
    pub(crate) fn take(received: &mut BytesMut, limit: u32) -> Result<Option<Self>, BadFrame> {
        let Some(&header) = received.first_chunk::<HEADER_BYTES>() else { return Ok(None) };
        let mut fields = &header[..];
        let (length, kind, flags) = (fields.get_u32_le(), fields.get_u8(), fields.get_u8());
        let (group, stream, crc) = (fields.get_u16_le(), fields.get_u64_le(), fields.get_u32_le());
        if length > limit {
            return Err(BadFrame::TooLong { kind, expected: limit, got: length });
        }
        let bytes = HEADER_BYTES + length as usize;
        if received.len() < bytes {
            if !received.try_reclaim(bytes - received.len()) {
                // Growing the buffer would also copy the frames that were taken from it.
                let begun = std::mem::replace(received, BytesMut::with_capacity(bytes + HEADER_BYTES));
                received.extend_from_slice(&begun);
            }
            return Ok(None);
        }
        let mut body = received.split_to(bytes).freeze();
        body.advance(HEADER_BYTES);
        if bytes < SHARED_BYTES_MIN {
            body = Bytes::copy_from_slice(&body);
        }
        let body = Content::summed(body);
        let expected = body.crc_after(crc32c::crc32c(&header[..CRC_AT]));
        if crc != expected {
            return Err(BadFrame::Damaged { kind, expected, got: crc });
        }
        Ok(Some(Self {
            kind,
            flags,
            group,
            stream,
            crc: body.crc(),
            body: body.into_bytes(),
            rest: Vec::new(),
        }))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn frame() -> impl Strategy<Value = Frame> {
        let fields = any::<(u8, u8, u16, u64)>();
        (fields, prop::collection::vec(any::<u8>(), 0..300)).prop_map(
            |((kind, flags, group, stream), body)| Frame {
                kind,
                flags,
                group,
                stream,
                body: body.into(),
                ..Frame::default()
            },
        )
    }

    fn bytes(frames: &[Frame]) -> Vec<u8> {
        frames.iter().flat_map(|frame| [&frame.header(), &frame.body[..]].concat()).collect()
    }

    #[test]
    fn encoding_is_stable() {
        let frame = Frame {
            kind: 7,
            flags: 1,
            group: 0x0201,
            stream: 3,
            body: Bytes::from_static(b"ab"),
            ..Frame::default()
        };
        let crc = crc32c::crc32c(&[2, 0, 0, 0, 7, 1, 1, 2, 3, 0, 0, 0, 0, 0, 0, 0, b'a', b'b']);
        assert_eq!(frame.header()[..16], [2, 0, 0, 0, 7, 1, 1, 2, 3, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(frame.header()[16..], crc.to_le_bytes());
        let (body, rest) = (Bytes::from_static(b"a"), vec![Bytes::new(), Bytes::from_static(b"b")]);
        assert_eq!(Frame { body, rest, ..frame.clone() }.header(), frame.header());
    }

    #[test]
    fn known_checksum_changes_no_byte_and_exposes_damage_before_sending() {
        let plain = Frame { body: vec![7; Content::SUMMED_BYTES_MIN].into(), ..Frame::default() };
        let summed = Frame { crc: Some(crc32c::crc32c(&plain.body)), ..plain.clone() };
        assert_eq!(summed.header(), plain.header());
        let pass = |frame| Frame::take(&mut BytesMut::from(&bytes(&[frame])[..]), u32::MAX);
        assert_eq!(pass(plain), Ok(Some(summed.clone())));
        assert!(pass(Frame { body: vec![6; summed.body.len()].into(), ..summed }).is_err());
    }

    #[test]
    fn short_frame_does_not_keep_the_read_buffer() {
        let sent = Frame { body: Bytes::from_static(b"entry"), ..Frame::default() };
        let mut received = BytesMut::with_capacity(crate::link::READ_BYTES);
        received.extend_from_slice(&bytes(std::slice::from_ref(&sent)));
        let kept = Frame::take(&mut received, u32::MAX).unwrap();
        assert!(received.try_reclaim(crate::link::READ_BYTES));
        assert_eq!(kept, Some(sent));
    }

    proptest! {
        #[test]
        fn frames_arrive_however_they_are_cut(
            frames in prop::collection::vec(frame(), 0..6),
            cuts in prop::collection::vec(1..200usize, 1..20),
        ) {
            let (sent, mut received, mut found) = (bytes(&frames), BytesMut::new(), Vec::new());
            let (mut rest, mut cuts) = (&sent[..], cuts.iter().cycle());
            while let Some(cut) = cuts.next().filter(|_| !rest.is_empty()) {
                let (some, after) = rest.split_at((*cut).min(rest.len()));
                received.extend_from_slice(some);
                rest = after;
                while let Some(frame) = Frame::take(&mut received, 300).unwrap() {
                    found.push(frame);
                }
            }
            prop_assert_eq!(found, frames);
            prop_assert!(received.is_empty());
        }

        #[test]
        fn any_bytes_are_refused_or_awaited(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
            let mut received = BytesMut::from(&bytes[..]);
            let taken = Frame::take(&mut received, 1000);
            prop_assert!(!matches!(taken, Ok(Some(_))), "four bytes of checksum are unlikely to fit");
            prop_assert!(received.capacity() <= 4 * 1020);
        }

        #[test]
        fn changed_byte_is_noticed(frame in frame(), at in any::<prop::sample::Index>(), mask in 1..=255u8) {
            let mut bytes = bytes(&[frame]);
            let at = at.index(bytes.len());
            bytes[at] ^= mask;
            let taken = Frame::take(&mut BytesMut::from(&bytes[..]), u32::MAX);
            // A length that grew waits for the rest.
            prop_assert!(taken.is_err() || at < 4 && taken == Ok(None), "{taken:?}");
        }
    }
}
