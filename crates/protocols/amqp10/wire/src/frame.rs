//! Protocol headers and frames.
//!
//! ```text
//! header:  'A' 'M' 'Q' 'P' | 0, or 3 for SASL | 1 0 0
//! frame:   size of all of it u32 | offset of the body in words u8 | 0, or 1 for SASL u8 | channel u16 | ignored | body
//! body:    nothing, for a heartbeat; or a performative, and in a transfer a part of its message
//! ```

use crate::composites::Field;
use crate::types::Writer;

/// The header with which a connection begins.
pub const SASL_HEADER: [u8; 8] = *b"AMQP\x03\x01\x00\x00";

/// The header that follows a login.
pub const AMQP_HEADER: [u8; 8] = *b"AMQP\x00\x01\x00\x00";

/// The bytes before the body of a frame that this crate writes.
pub const HEAD_BYTES: usize = 8;

/// The frame size that every peer must accept.
pub const MIN_MAX_BYTES: u32 = 512;

/// A frame without a body.
pub const HEARTBEAT: [u8; 8] = [0, 0, 0, 8, 2, 0, 0, 0];

/// The layer that a frame belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// After the login.
    Amqp = 0,
    /// The login.
    Sasl = 1,
}

/// A frame, in the bytes that it was read from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Frame<'a> {
    /// The channel of its session.
    pub channel: u16,
    /// Empty in a heartbeat.
    pub body: &'a [u8],
    /// The size of the whole frame.
    pub bytes: usize,
}

/// Why bytes are no frame. Its text is the description of an `amqp:connection:framing-error`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the texts say it")]
pub enum FrameError {
    #[error("expected a frame of {HEAD_BYTES} to {max} bytes, got {size}")]
    Size { size: u32, max: u32 },
    #[error("expected the body of a frame at byte {HEAD_BYTES} to {size}, got {offset}")]
    Offset { offset: usize, size: u32 },
    #[error("expected a frame of type {}, got {actual}", *expected as u8)]
    Kind { expected: Kind, actual: u8 },
}

/// Returns the frame at the start of `input`, if it is complete.
///
/// # Errors
/// Its head shows that it is of another kind, malformed or longer than `max` bytes.
#[inline]
pub fn next(input: &[u8], expected: Kind, max: u32) -> Result<Option<Frame<'_>>, FrameError> {
    let Some(&[size @ .., words, actual, high, low]) = input.first_chunk::<HEAD_BYTES>() else {
        return Ok(None);
    };
    let size = u32::from_be_bytes(size);
    let (bytes, offset) = (size as usize, usize::from(words) * 4);
    if bytes < HEAD_BYTES || size > max {
        return Err(FrameError::Size { size, max });
    }
    if offset < HEAD_BYTES || offset > bytes {
        return Err(FrameError::Offset { offset, size });
    }
    if actual != expected as u8 {
        return Err(FrameError::Kind { expected, actual });
    }
    Ok(input.get(offset..bytes).map(|body| Frame { channel: u16::from_be_bytes([high, low]), body, bytes }))
}

/// Appends a frame that holds a performative. Returns where it begins, for [`set_size`].
#[inline]
pub fn write<'a>(out: &mut Vec<u8>, kind: Kind, channel: u16, performative: &impl Field<'a>) -> usize {
    let (start, [high, low]) = (out.len(), channel.to_be_bytes());
    out.extend_from_slice(&[0, 0, 0, 0, 2, kind as u8, high, low]);
    performative.write(&mut Writer::new(out));
    let bytes = out.len() - start;
    set_size(out, start, bytes);
    start
}

/// Changes the size of the frame at `start`, because a payload follows its performative.
#[inline]
pub fn set_size(out: &mut [u8], start: usize, bytes: usize) {
    out[start..start + 4].copy_from_slice(&(bytes as u32).to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_is_found_when_it_is_complete_and_its_extended_header_is_passed_over() {
        let bytes = [0, 0, 0, 13, 3, 0, 1, 2, 9, 9, 9, 9, 0x40, 7];
        assert_eq!(next(&bytes, Kind::Amqp, 512), Ok(Some(Frame { channel: 258, body: &[0x40], bytes: 13 })));
        assert!((0..13).all(|length| next(&bytes[..length], Kind::Amqp, 512) == Ok(None)));
    }

    #[test]
    fn a_bad_head_is_refused_before_the_body_has_come() {
        let refusal = |head: [u8; 8]| next(&head, Kind::Amqp, 512).unwrap_err();
        assert_eq!(refusal([0, 0, 2, 1, 2, 0, 0, 0]), FrameError::Size { size: 513, max: 512 });
        assert_eq!(refusal([0, 0, 0, 7, 2, 0, 0, 0]), FrameError::Size { size: 7, max: 512 });
        assert_eq!(refusal([0, 0, 0, 9, 1, 0, 0, 0]), FrameError::Offset { offset: 4, size: 9 });
        assert_eq!(refusal([0, 0, 0, 9, 3, 0, 0, 0]), FrameError::Offset { offset: 12, size: 9 });
        assert_eq!(refusal([0, 0, 0, 9, 2, 1, 0, 0]), FrameError::Kind { expected: Kind::Amqp, actual: 1 });
    }
}
