//! Objects are named by their content, so unchanged data is written once. Numbers of segment files would not do: they
//! recur after a restart, and on other nodes.
//!
//! The name is the SHA-256 of a piece, in hexadecimal. In an encrypted backup it is the key's HMAC of that hash, and
//! the object is the [sealed](posthouse_storage::keys) piece, with the name as the context.

use std::fmt;

use posthouse_storage::keys::{Key, SEAL_BYTES};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use crate::manifest::Piece;

pub(crate) const FOLDER: &str = "objects";

/// The most bytes of a piece.
pub const PIECE_BYTES: u64 = 16 << 20;

/// The hash of a piece.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Digest([u8; 32]);

impl Digest {
    /// Hashes some bytes.
    pub fn of(bytes: &[u8]) -> Self {
        Self::from(digest(&SHA256, bytes).as_ref())
    }

    fn from(hash: &[u8]) -> Self {
        Self(std::array::from_fn(|at| hash[at]))
    }

    /// Returns the object for a piece of this hash and length.
    pub(crate) fn object(self, bytes: u64, key: Option<&Key>) -> Piece {
        match key {
            None => Piece { name: self.to_string(), bytes },
            Some(key) => Piece {
                name: Self::from(key.name(&self.0).as_ref()).to_string(),
                bytes: bytes + SEAL_BYTES as u64,
            },
        }
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// Whether a name has the form of an object's. Nothing else is ever deleted.
pub(crate) fn is_name(name: &str) -> bool {
    name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

pub(crate) fn path(name: &str) -> String {
    format!("{FOLDER}/{name}")
}

/// Returns the piece in an object; none if that is damaged.
pub(crate) fn open(piece: &Piece, mut bytes: Vec<u8>, key: Option<&Key>) -> Option<Vec<u8>> {
    if let Some(key) = key {
        let length = key.open(piece.name.as_bytes(), &mut bytes)?.len();
        bytes.truncate(length);
    }
    (Digest::of(&bytes).object(bytes.len() as u64, key) == *piece).then_some(bytes)
}
