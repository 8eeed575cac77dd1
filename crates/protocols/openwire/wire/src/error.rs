//! Why bytes are not OpenWire.

use crate::Version;
use crate::primitives::MAX_DEPTH;

/// What is wrong with a frame, or with the properties or the body of a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the texts say it")]
pub enum WireError {
    #[error("expected a frame of 1 to {max} bytes, got {bytes}")]
    FrameSize { bytes: u32, max: usize },
    #[error("a field needs {needed} bytes, but {left} are left")]
    Truncated { needed: usize, left: usize },
    #[error("expected the end of {after}, got {bytes} more bytes")]
    Trailing { after: &'static str, bytes: usize },
    #[error("expected {expected}, got the code {code}")]
    Code { expected: &'static str, code: u8 },
    #[error("expected a value for {0}, got null")]
    Null(&'static str),
    #[error("expected a WireFormatInfo that begins with 'ActiveMQ', got other bytes")]
    Magic,
    #[error("expected OpenWire version {oldest} or later, got {0}", oldest = Version::OLDEST.0)]
    Version(i32),
    #[error("maps and lists are nested more than {MAX_DEPTH} deep")]
    TooDeep,
    #[error("{0} is not supported")]
    Unsupported(&'static str),
}
