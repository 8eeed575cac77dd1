//! Decodes the bodies of frames and entries. Missing or excess bytes are an error and cause no allocation.

use bytes::{Buf, TryGetError};

/// A decoding error, naming what was expected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("malformed bytes: expected {0}")]
pub struct Malformed(pub(crate) &'static str);

impl From<TryGetError> for Malformed {
    fn from(_: TryGetError) -> Self {
        Self("more bytes")
    }
}

/// Reads a list: its length as u32, then the items, each of which has at least `item_bytes`.
pub(crate) fn list<B: Buf, T>(
    body: &mut B,
    item_bytes: usize,
    mut read: impl FnMut(&mut B) -> Result<T, Malformed>,
) -> Result<Vec<T>, Malformed> {
    let count = body.try_get_u32_le()? as usize;
    if count > body.remaining() / item_bytes {
        return Err(Malformed("a list that fits into the rest"));
    }
    (0..count).map(|_| read(body)).collect()
}

/// Checks that everything was read.
pub(crate) fn end(body: &impl Buf) -> Result<(), Malformed> {
    if body.has_remaining() { Err(Malformed("no more bytes")) } else { Ok(()) }
}
