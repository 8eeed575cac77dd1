//! Compressed bodies, which are zlib. That of a bytes message follows its plain size, of 32 bits.

use std::io::{Read, Write};

use flate2::Compression;
use flate2::bufread::ZlibDecoder;
use flate2::write::ZlibEncoder;

use super::ConvertError;
use crate::MessageKind;

/// What a text has besides its characters.
const LENGTH_BYTES: usize = 4;

/// Replaces the contents of `out` with the plain body, of about `max_bytes` at most.
pub(super) fn expand(
    kind: MessageKind,
    content: &[u8],
    max_bytes: usize,
    out: &mut Vec<u8>,
) -> Result<(), ConvertError> {
    out.clear();
    let mut read = |input: &[u8], bytes: usize| {
        ZlibDecoder::new(input).take(bytes as u64).read_to_end(out).map_err(|_| ConvertError::Damaged)
    };
    if content.is_empty() {
        return Ok(());
    }
    if kind != MessageKind::Bytes {
        let limit = max_bytes.saturating_add(LENGTH_BYTES);
        let is_within = read(content, limit.saturating_add(1))? <= limit;
        return if is_within { Ok(()) } else { Err(ConvertError::Expansion(max_bytes)) };
    }
    // Java compresses the unused end of its buffer too, so only the size says where the body ends.
    let (size, input) = content.split_first_chunk().ok_or(ConvertError::Damaged)?;
    match u32::from_be_bytes(*size) as usize {
        size if size > max_bytes => Err(ConvertError::Expansion(max_bytes)),
        size if read(input, size)? < size => Err(ConvertError::Damaged),
        _ => Ok(()),
    }
}

/// Replaces the contents of `out` with the compressed body. It fails only without memory.
pub(super) fn compress(kind: MessageKind, content: &[u8], out: &mut Vec<u8>) -> std::io::Result<()> {
    out.clear();
    if kind == MessageKind::Bytes {
        out.extend_from_slice(&(content.len() as u32).to_be_bytes());
    }
    let mut encoder = ZlibEncoder::new(out, Compression::fast());
    encoder.write_all(content)?;
    encoder.try_finish()
}
