//! Stands in for the verifier in a build without the feature `tokens`.

use super::TokenSettings;
use crate::grant::Grant;

const ABSENT: &str = "this build has no logins by token";

/// A verifier that accepts neither keys nor tokens.
#[derive(Debug)]
pub struct Verifier(());

impl Verifier {
    /// Creates a verifier without keys.
    pub fn new(_settings: TokenSettings) -> Self {
        Self(())
    }

    /// Refuses the keys.
    pub fn add_keys(&mut self, _id: Option<&str>, _file: &[u8]) -> Result<(), &'static str> {
        Err(ABSENT)
    }

    /// Refuses the keys.
    pub fn replace_fetched_keys(&self, _document: &[u8]) -> Result<(), &'static str> {
        Err(ABSENT)
    }

    /// Returns false: no key would help.
    pub fn lacks_key_of(&self, _token: &[u8]) -> bool {
        false
    }

    /// Refuses the ID token.
    pub fn verify_id_token(&self, _token: &[u8], _client_id: &str, _nonce: &str) -> Result<(), &'static str> {
        Err(ABSENT)
    }

    /// Returns no line.
    pub fn describe(&self, _token: &[u8]) -> Vec<String> {
        Vec::new()
    }

    /// Refuses the token.
    pub fn verify(&self, _token: &[u8]) -> Result<Grant, &'static str> {
        Err(ABSENT)
    }
}
