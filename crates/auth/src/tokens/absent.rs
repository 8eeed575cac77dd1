//! Stands in for the verifier in a build without the feature `tokens`.

use super::{Grant, TokenSettings};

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

    /// Refuses the token.
    pub fn verify(&self, _token: &[u8]) -> Result<Grant, &'static str> {
        Err(ABSENT)
    }
}
