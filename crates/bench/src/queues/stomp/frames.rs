//! Reads the frames of a broker. Each header is looked at once, and only those that the generator needs are kept.

use anyhow::{Context, Result, bail};
use memchr::memchr;

/// A frame, in the bytes that it was read from. Values are still escaped, and empty if the header is missing.
#[derive(Default, PartialEq, Eq, Debug)]
pub(super) struct Frame<'a> {
    /// Its command.
    pub(super) command: &'a [u8],
    /// The header `ack` or `receipt-id`.
    pub(super) id: &'a [u8],
    /// Its body.
    pub(super) body: &'a [u8],
}

/// Returns the frame at the start of `input` if it is complete, and its length with the line ends before it.
///
/// # Errors
/// It is malformed, or is an ERROR.
#[inline]
pub(super) fn next(input: &[u8]) -> Result<Option<(Frame<'_>, usize)>> {
    let (mut frame, mut length, mut message, mut rest) = (Frame::default(), None, &input[..0], input);
    loop {
        let Some(end) = memchr(b'\n', rest) else { return Ok(None) };
        let line = rest[..end].strip_suffix(b"\r").unwrap_or(&rest[..end]);
        rest = &rest[end + 1..];
        if frame.command.is_empty() {
            frame.command = line;
        } else if line.is_empty() {
            break;
        } else if let Some(id) = line.strip_prefix(b"ack:").or_else(|| line.strip_prefix(b"receipt-id:")) {
            frame.id = id;
        } else if let Some(digits) = line.strip_prefix(b"content-length:") {
            length = Some(number(digits, 10).context("expected a number in content-length")? as usize);
        } else if let Some(text) = line.strip_prefix(b"message:") {
            message = text;
        }
    }
    let Some(length) = length.or_else(|| memchr(0, rest)).filter(|&length| length < rest.len()) else {
        return Ok(None);
    };
    frame.body = &rest[..length];
    if rest[length] != 0 {
        bail!("expected NUL after a body of {length} bytes, got {:#04x}", rest[length]);
    }
    if frame.command == b"ERROR" {
        let [message, detail] = [message, frame.body].map(String::from_utf8_lossy);
        bail!("the broker sent ERROR: {message}: {}", detail.trim_end());
    }
    Ok(Some((frame, input.len() - rest.len() + length + 1)))
}

/// Reads the value of a header as a number.
#[inline]
pub(super) fn number(digits: &[u8], radix: u32) -> Option<u64> {
    let add = |sum: u64, digit: &u8| {
        sum.checked_mul(radix.into())?.checked_add(char::from(*digit).to_digit(radix)?.into())
    };
    digits.iter().try_fold(0, add).filter(|_| !digits.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_is_found_when_it_is_complete() {
        for (bytes, command, id, body) in [
            (
                &b"\n\r\nMESSAGE\ncontent-length:3\nack:a\\cb\nx:y\n\n\0\n\0\0"[..],
                "MESSAGE",
                "a\\cb",
                "\0\n\0",
            ),
            (b"RECEIPT\r\nreceipt-id:1f\r\n\r\ntext\0", "RECEIPT", "1f", "text"),
        ] {
            let [command, id, body] = [command, id, body].map(str::as_bytes);
            assert_eq!(next(bytes).unwrap(), Some((Frame { command, id, body }, bytes.len())));
            assert!((0..bytes.len()).all(|length| next(&bytes[..length]).unwrap().is_none()));
        }
    }

    #[test]
    fn errors_and_malformed_frames_end_the_run() {
        for (bytes, expected) in [
            (&b"ERROR\nmessage:not_found\n\nno queue\n\0"[..], "the broker sent ERROR: not_found: no queue"),
            (b"MESSAGE\ncontent-length:1\n\nab\0", "expected NUL after a body of 1 bytes, got 0x62"),
            (b"MESSAGE\ncontent-length:\n\n\0", "expected a number in content-length"),
        ] {
            assert_eq!(next(bytes).unwrap_err().to_string(), expected);
        }
    }
}
