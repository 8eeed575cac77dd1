//! The Ed25519 keys that sign and verify records, in the PEM files that OpenSSL writes too (RFC 8410).

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use posthouse_model::text::files::{self, NotText};
use ring::rand::{SecureRandom, SystemRandom};
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};

/// Bytes that are read of a key's file.
const FILE_BYTES_MAX: u64 = 64 << 10;

/// The DER before the 32 bytes of a key.
const BEFORE_PRIVATE: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
const BEFORE_PUBLIC: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";

/// The labels of PEM.
const PRIVATE: &str = "PRIVATE KEY";
const PUBLIC: &str = "PUBLIC KEY";

/// Why a key cannot be read or made. No text quotes the file.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The file cannot be read or written.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file is no text.
    #[error(transparent)]
    NotText(#[from] NotText),
    /// The file has no such part.
    #[error("expected a line \"-----BEGIN {0}-----\", got none")]
    Missing(&'static str),
    /// The key is damaged, or of another algorithm.
    #[error("expected an Ed25519 key, got another kind or a damaged one")]
    Unsupported,
}

/// Signs records.
#[derive(Debug)]
pub struct SigningKey(Ed25519KeyPair);

/// Verifies records.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PublicKey(Vec<u8>);

impl SigningKey {
    /// Reads a private key.
    ///
    /// # Errors
    /// The file cannot be read, or has no unencrypted Ed25519 key.
    pub fn read(path: &Path) -> Result<Self, KeyError> {
        Self::parse(&read(path)?)
    }

    pub(crate) fn parse(file: &[u8]) -> Result<Self, KeyError> {
        let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(&from_pem(file, PRIVATE)?);
        pair.map(Self).map_err(|_| KeyError::Unsupported)
    }

    pub(crate) fn from_seed(seed: &[u8; 32]) -> Result<Self, KeyError> {
        Ed25519KeyPair::from_seed_unchecked(seed).map(Self).map_err(|_| KeyError::Unsupported)
    }

    /// Returns the key that verifies its signatures.
    pub fn public(&self) -> PublicKey {
        PublicKey(self.0.public_key().as_ref().to_vec())
    }

    /// Returns a signature in Base64.
    pub(crate) fn sign(&self, message: &[u8]) -> String {
        STANDARD.encode(self.0.sign(message))
    }
}

impl PublicKey {
    /// Reads a public key.
    ///
    /// # Errors
    /// The file cannot be read, or has no public Ed25519 key.
    pub fn read(path: &Path) -> Result<Self, KeyError> {
        Self::parse(&read(path)?)
    }

    pub(crate) fn parse(file: &[u8]) -> Result<Self, KeyError> {
        let der = from_pem(file, PUBLIC)?;
        let key = der.strip_prefix(BEFORE_PUBLIC).filter(|key| key.len() == 32);
        key.map(|key| Self(key.to_vec())).ok_or(KeyError::Unsupported)
    }

    /// Returns the middle line of its file.
    pub fn text(&self) -> String {
        STANDARD.encode([BEFORE_PUBLIC, &self.0].concat())
    }

    /// Checks a signature in Base64.
    pub(crate) fn verifies(&self, message: &[u8], signature: &[u8]) -> bool {
        let key = UnparsedPublicKey::new(&ED25519, &self.0);
        STANDARD.decode(signature).is_ok_and(|signature| key.verify(message, &signature).is_ok())
    }
}

/// Writes a new private key that only its owner may read, and the public key to the same path with `.pub` added,
/// which it returns.
///
/// # Errors
/// One of the files exists or cannot be written. Then no new file is left.
pub fn make_pair(path: &Path) -> Result<PathBuf, KeyError> {
    let mut seed = [0; 32];
    SystemRandom::new().fill(&mut seed).map_err(|_| io::Error::other("cannot generate random numbers"))?;
    let (public, public_path) = (SigningKey::from_seed(&seed)?.public(), path.with_added_extension("pub"));
    write_pem(path, 0o600, PRIVATE, &STANDARD.encode([BEFORE_PRIVATE, &seed].concat()))?;
    if let Err(error) = write_pem(&public_path, 0o644, PUBLIC, &public.text()) {
        std::fs::remove_file(path)?;
        return Err(io::Error::new(error.kind(), format!("{}: {error}", public_path.display())).into());
    }
    Ok(public_path)
}

fn write_pem(path: &Path, mode: u32, label: &str, base64: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path)?;
    let written = write!(file, "-----BEGIN {label}-----\n{base64}\n-----END {label}-----\n");
    written.and_then(|()| file.sync_all()).inspect_err(|_| _ = std::fs::remove_file(path))
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn from_pem(file: &[u8], label: &'static str) -> Result<Vec<u8>, KeyError> {
    let text = files::decode(file)?;
    let (_, rest) = text.split_once(&format!("-----BEGIN {label}-----")).ok_or(KeyError::Missing(label))?;
    let base64: String = rest.split('-').next().unwrap_or_default().split_whitespace().collect();
    STANDARD.decode(base64).map_err(|_| KeyError::Unsupported)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pair_is_made_once_and_read_as_editors_save_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.key");
        let public = PublicKey::read(&make_pair(&path).unwrap()).unwrap();
        assert!(make_pair(&path).is_err());
        let text = std::fs::read_to_string(&path).unwrap().replace('\n', "\r\n");
        let wide: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(SigningKey::parse(&wide).unwrap().public(), public);
        assert!(matches!(PublicKey::read(&path), Err(KeyError::Missing(PUBLIC))));
    }
}
