//! The keys of encryption at rest, and the one way in which bytes are sealed with them:
//!
//! ```text
//! sealed:   | ciphertext | tag 16 bytes | salt 24 bytes |
//! labelled: | ciphertext | tag 16 bytes | salt 24 bytes | key id u32, little-endian |
//! ```
//!
//! The cipher is AES-256-GCM with a nonce of zeroes, under a key that HKDF-SHA-256 derives from the operator's key and
//! the random salt. No derived key is used twice, so no nonce has to be remembered across crashes and reused files. A
//! unit that is only sealed has the id of its key in a header.

pub(crate) mod source;

use std::fmt;
use std::num::NonZeroU32;
use std::sync::Arc;

use posthouse_model::sync::RwLock;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce};
use ring::rand::{SecureRandom, SystemRandom};
use ring::{hkdf, hmac};
pub use source::{KeySource, add_key};

/// Bytes of an operator's key.
pub const KEY_BYTES: usize = 32;

const TAG_BYTES: usize = 16;
const SALT_BYTES: usize = 24;

/// Bytes that sealing adds.
pub const SEAL_BYTES: usize = TAG_BYTES + SALT_BYTES;

/// Bytes that sealing with a label adds.
pub const LABELLED_BYTES: usize = SEAL_BYTES + size_of::<KeyId>();

/// A fingerprint of a key, which is no secret.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct KeyId(NonZeroU32);

impl KeyId {
    /// Reads the field of a header, which is zero for data in the clear.
    pub fn of_field(field: u32) -> Option<Self> {
        NonZeroU32::new(field).map(Self)
    }

    /// The inverse of [`Self::of_field`].
    pub fn field(key: Option<Self>) -> [u8; 4] {
        key.map_or(0, |key| key.0.get()).to_le_bytes()
    }

    /// Reads what [`fmt::Display`] writes.
    pub fn parse(text: &str) -> Option<Self> {
        Self::of_field(u32::from_str_radix(text, 16).ok()?)
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

/// An operator's key.
pub struct Key {
    id: KeyId,
    sealing: hkdf::Prk,
    naming: hmac::Key,
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "key {}", self.id)
    }
}

impl Key {
    /// Derives all that is needed from the secret.
    pub fn new(secret: &[u8; KEY_BYTES]) -> Self {
        let derive = |purpose: &[u8]| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, purpose), secret);
        let id = crate::fields::u32_at(derive(b"posthouse key id").as_ref(), 0);
        Self {
            id: KeyId::of_field(id).unwrap_or(KeyId(NonZeroU32::MIN)),
            sealing: hkdf::Salt::new(hkdf::HKDF_SHA256, b"posthouse sealing").extract(secret),
            naming: hmac::Key::new(hmac::HMAC_SHA256, derive(b"posthouse naming").as_ref()),
        }
    }

    /// Returns its fingerprint.
    pub fn id(&self) -> KeyId {
        self.id
    }

    /// Returns a name for some bytes that reveals nothing about them.
    pub fn name(&self, bytes: &[u8]) -> impl AsRef<[u8]> + use<> {
        hmac::sign(&self.naming, bytes)
    }

    /// Seals the bytes of `buffer` from `from` on, in place. They open only with the same `context`.
    pub fn seal(&self, context: &[u8], buffer: &mut Vec<u8>, from: usize) {
        let mut salt = [0; SALT_BYTES];
        let tag = SystemRandom::new().fill(&mut salt).and_then(|()| {
            self.cipher(&salt)?.seal_in_place_separate_tag(nonce(), Aad::from(context), &mut buffer[from..])
        });
        // Units are far below the 64 GiB of AES-GCM, and Linux has random numbers once it has booted.
        buffer.extend_from_slice(tag.expect("a unit can be sealed").as_ref());
        buffer.extend_from_slice(&salt);
    }

    /// Opens a sealed unit in place, and returns its plaintext, which is its beginning. `None` if it was altered.
    pub fn open<'a>(&self, context: &[u8], unit: &'a mut [u8]) -> Option<&'a mut [u8]> {
        let (sealed, salt) = unit.split_last_chunk_mut::<SALT_BYTES>()?;
        self.cipher(salt).ok()?.open_in_place(nonce(), Aad::from(context), sealed).ok()
    }

    /// Seals a whole buffer, and labels it with the id of this key.
    pub fn seal_labelled(&self, context: &[u8], buffer: &mut Vec<u8>) {
        buffer.reserve_exact(LABELLED_BYTES);
        self.seal(context, buffer, 0);
        buffer.extend_from_slice(&KeyId::field(Some(self.id)));
    }

    fn cipher(&self, salt: &[u8]) -> Result<LessSafeKey, ring::error::Unspecified> {
        Ok(LessSafeKey::new(self.sealing.expand(&[salt], &AES_256_GCM)?.into()))
    }
}

fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

/// At least one key. New data is sealed with the newest. Clones share them.
#[derive(Clone)]
pub struct Keyring(Arc<RwLock<Keys>>);

#[derive(Clone)]
struct Keys {
    newest: Arc<Key>,
    older: Vec<Arc<Key>>,
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.ids()).finish()
    }
}

impl Keyring {
    /// Creates a ring of these keys, the last of which is the newest. `None` without any.
    pub fn new(keys: impl IntoIterator<Item = Key>) -> Option<Self> {
        let mut older: Vec<_> = keys.into_iter().map(Arc::new).collect();
        let newest = older.pop()?;
        Some(Self(Arc::new(RwLock::new(Keys { newest, older }))))
    }

    /// Returns the key that new data is sealed with.
    pub fn newest(&self) -> Arc<Key> {
        self.0.read().newest.clone()
    }

    /// Finds a key.
    pub fn get(&self, id: KeyId) -> Option<Arc<Key>> {
        let keys = self.0.read();
        keys.older.iter().chain([&keys.newest]).find(|key| key.id == id).cloned()
    }

    /// Returns the ids of all keys, the newest last.
    pub fn ids(&self) -> Vec<KeyId> {
        let keys = self.0.read();
        keys.older.iter().chain([&keys.newest]).map(|key| key.id).collect()
    }

    /// Takes the keys of another ring, and its newest. Keys that it lacks stay, for readers that are at work.
    pub(crate) fn adopt(&self, other: &Self) {
        let mut adopted = other.0.read().clone();
        let ids = other.ids();
        let mut keys = self.0.write();
        let lacking = keys.older.iter().chain([&keys.newest]).filter(|key| !ids.contains(&key.id));
        adopted.older.extend(lacking.cloned());
        *keys = adopted;
    }

    /// Opens a labelled unit in place. Returns false if it was altered, or its label names no key of this ring.
    pub fn open_labelled(&self, context: &[u8], buffer: &mut Vec<u8>) -> bool {
        let Some((unit, label)) = buffer.split_last_chunk_mut() else { return false };
        let key = KeyId::of_field(u32::from_le_bytes(*label)).and_then(|id| self.get(id));
        let length = key.and_then(|key| Some(key.open(context, unit)?.len()));
        length.map(|length| buffer.truncate(length)).is_some()
    }
}

/// Returns a ring with a key for each of these bytes.
#[cfg(test)]
pub(crate) fn ring_of(secrets: impl IntoIterator<Item = u8>) -> Keyring {
    Keyring::new(secrets.into_iter().map(|byte| Key::new(&[byte; KEY_BYTES]))).unwrap()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unit_opens_only_unaltered_with_its_key_and_context() {
        let (keys, mut sealed) = (ring_of([1, 2]), b"a secret".to_vec());
        keys.newest().seal_labelled(b"here", &mut sealed);
        assert_eq!(sealed.len(), 8 + LABELLED_BYTES);
        for bit in 0..8 * sealed.len() {
            let mut altered = sealed.clone();
            altered[bit / 8] ^= 1 << (bit % 8);
            assert!(!keys.open_labelled(b"here", &mut altered), "bit {bit}");
        }
        assert!(!keys.open_labelled(b"there", &mut sealed.clone()));
        assert!(!ring_of([1]).open_labelled(b"here", &mut sealed.clone()));
        assert!(ring_of([2, 3]).open_labelled(b"here", &mut sealed));
        assert_eq!(sealed, b"a secret");
    }

    #[test]
    fn equal_bytes_are_sealed_differently() {
        let (key, mut units) = (ring_of([1]).newest(), [vec![0; 32], vec![0; 32]]);
        units.iter_mut().for_each(|unit| key.seal(b"", unit, 0));
        assert_ne!(units[0][..32], units[1][..32]);
    }

    /// Python's `hmac` and `cryptography` have made this unit, by the description at the top.
    #[test]
    fn bytes_are_fixed() {
        let hex = "60ebca24397b07a6f8997acb7440fa9595b12ff6000102030405060708090a0b0c0d0e0f1011121314151617d9892a84";
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        let mut unit = (0..hex.len()).step_by(2).map(byte).collect();
        assert!(ring_of([7]).open_labelled(b"context", &mut unit));
        assert_eq!(unit, b"body");
    }
}
