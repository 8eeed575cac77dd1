//! A checkpoint of version 10, which is an ordinary one in [sealed](crate::keys) pieces. Little-endian:
//!
//! ```text
//! file:  magic "PHCK" u32 | version u16 | zero u16 | key id u32 | whole length u64 | crc32c of these 20 bytes u32 |
//!        header of the ordinary checkpoint | piece | piece | ... | what an earlier checkpoint has left
//! piece: length u32 | sealed bytes after that header, with the checkpoint's number and the piece's offset as the
//!        context, each u64
//! ```

use std::path::Path;

use super::{HEADER, MAGIC};
use crate::corrupt::{altered, bad_crc, corrupt, find_key};
use crate::error::StorageError;
use crate::fields::{put, u16_at, u32_at, u64_at};
use crate::keys::{Key, KeyId, Keyring};

pub(super) const VERSION: u16 = 10;

const CRC_AT: usize = 20;
pub(super) const OUTER_HEADER: usize = 24;
pub(super) const FIRST_PIECE_AT: u64 = (OUTER_HEADER + HEADER) as u64;

/// Returns what comes before the first piece, in a file of `length` bytes.
pub(super) fn headers(inner: &[u8], key: KeyId, length: u64) -> Vec<u8> {
    let mut outer = [0; OUTER_HEADER];
    put(&mut outer, 0, MAGIC);
    put(&mut outer, 4, VERSION.to_le_bytes());
    put(&mut outer, 8, KeyId::field(Some(key)));
    put(&mut outer, 12, length.to_le_bytes());
    crate::fields::seal(&mut outer, CRC_AT);
    [&outer[..], inner].concat()
}

/// Makes a piece of some bytes, for this offset.
pub(super) fn make_piece(bytes: &mut Vec<u8>, key: &Key, number: u64, offset: u64) {
    key.seal(&context(number, offset), bytes, 0);
    bytes.splice(..0, (bytes.len() as u32).to_le_bytes());
}

fn context(number: u64, offset: u64) -> [u8; 16] {
    (u128::from(offset) << 64 | u128::from(number)).to_le_bytes()
}

/// Whether a file of at least 6 bytes says that it is of this version.
pub(super) fn is_sealed(file: &[u8]) -> bool {
    file[..4] == MAGIC && u16_at(file, 4) == VERSION
}

/// Returns the ordinary checkpoint in a file of at least 24 bytes, and the length of the sealed one.
pub(super) fn open(
    mut file: Vec<u8>,
    path: &Path,
    number: u64,
    keys: Option<&Keyring>,
) -> Result<(Vec<u8>, u64), StorageError> {
    let (stored, crc) = (u32_at(&file, CRC_AT), crc32c::crc32c(&file[..CRC_AT]));
    let Some(key) = KeyId::of_field(u32_at(&file, 8)).filter(|_| stored == crc) else {
        return Err(bad_crc(path, 0, "checkpoint header checksum", stored, crc));
    };
    let length = u64_at(&file, 12);
    if !(FIRST_PIECE_AT..=file.len() as u64).contains(&length) {
        return Err(corrupt(
            path,
            12,
            "checkpoint length",
            format_args!("at most {} bytes", file.len()),
            length,
        ));
    }
    let (key, mut at) = (find_key(keys, key, path)?, FIRST_PIECE_AT as usize);
    let mut plain = file[OUTER_HEADER..at].to_vec();
    while let Some((head, rest)) = file[at..length as usize].split_first_chunk_mut() {
        let bytes = u32::from_le_bytes(*head) as usize;
        let piece = rest.get_mut(..bytes).and_then(|piece| key.open(&context(number, at as u64), piece));
        plain.extend_from_slice(piece.ok_or_else(|| altered(path, at as u64, "checkpoint"))?);
        at += size_of::<u32>() + bytes;
    }
    Ok((plain, length))
}
