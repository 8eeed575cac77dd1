//! The hashes of Mosquitto's password files. They are verified, and never made.
//!
//! ```text
//! $6$<base64 salt>$<base64 SHA-512(password, salt)>
//! $7$<rounds>$<base64 salt>$<base64 PBKDF2-HMAC-SHA512(password, salt)>
//! ```

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pbkdf2::pbkdf2_hmac_array;
use sha2::{Digest, Sha512};
use subtle::ConstantTimeEq;

use crate::password::PasswordError;

/// No hash is accepted that takes more rounds to verify, about a second.
const ROUNDS_MAX: u32 = 1_000_000;

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct MosquittoHash {
    /// None for `$6$`.
    rounds: Option<u32>,
    salt: Vec<u8>,
    hash: Box<[u8; 64]>,
}

impl MosquittoHash {
    pub(crate) fn parse(text: &str) -> Result<Self, PasswordError> {
        let read = || {
            let (rounds, salt, hash) = match text.split('$').collect::<Vec<_>>()[..] {
                ["", "6", salt, hash] => (None, salt, hash),
                ["", "7", rounds, salt, hash] => (
                    Some(rounds.parse().ok().filter(|rounds| (1..=ROUNDS_MAX).contains(rounds))?),
                    salt,
                    hash,
                ),
                _ => return None,
            };
            Some(Self {
                rounds,
                salt: STANDARD.decode(salt).ok()?,
                hash: STANDARD.decode(hash).ok()?.try_into().ok()?,
            })
        };
        let expected = "$6$SALT$HASH, or $7$ROUNDS$SALT$HASH with at most 1,000,000 rounds";
        read().ok_or(PasswordError::Malformed { algorithm: "mosquitto", expected })
    }

    pub(crate) fn to_text(&self) -> String {
        let head = self.rounds.map_or_else(|| "6".to_owned(), |rounds| format!("7${rounds}"));
        format!("${head}${}${}", STANDARD.encode(&self.salt), STANDARD.encode(*self.hash))
    }

    pub(crate) fn verify(&self, password: &[u8]) -> bool {
        let found: [u8; 64] = match self.rounds {
            Some(rounds) => pbkdf2_hmac_array::<Sha512, 64>(password, &self.salt, rounds),
            None => Sha512::new_with_prefix(password).chain_update(&self.salt).finalize().into(),
        };
        found[..].ct_eq(&self.hash[..]).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_of_mosquitto_passwd_are_verified() {
        for text in [
            "$6$tRGntYAxRFrbU8YP$7jj13vYgTNoyFJimTOBXmB9n7dkAOumXSP1E0KfP\
             gV/xC/VRAIFE1semCGW2QAddgXHQdA6BZ7CEkqvpRCU+8w==",
            "$7$101$tOWi8fWdPsKNOPGd$alWfYJeCnnt9bdA5AlxF+Kx46ojRHEW5+0TH\
             2FzGTzqdGJJbS/X8NxAq4sZJdhuxNP9F+HjTx0WfkEIcMoPGfA==",
        ] {
            let hash = MosquittoHash::parse(text).unwrap();
            assert!(hash.verify(b"secret") && !hash.verify(b"Secret"));
            assert_eq!(hash.to_text(), text);
            for wrong in
                [&text[..text.len() - 4], &text[1..], &text.replace("$101$", "$0$").replace("$6$", "$5$")]
            {
                assert!(MosquittoHash::parse(wrong).is_err(), "{wrong}");
            }
        }
    }
}
