//! Verifies tokens, and reads their claims.

use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Validation, decode, decode_header};
use posthouse_model::name::Name;
use serde_json::Value;

use super::keys::{self, Key};
use super::{Grant, Scopes, TokenSettings, signatures};

/// The longest token. It bounds the scopes that a connection keeps.
const TOKEN_BYTES_MAX: usize = 64 << 10;

/// Seconds by which the issuer's clock may be ahead, so that a new token is valid at once.
const CLOCK_SKEW_S: u64 = 5;

const NOT_SIGNED: &str = "expected the signature of a configured key, with that key's algorithm";

/// The settings and keys with which tokens are verified.
#[derive(Debug)]
pub struct Verifier {
    settings: TokenSettings,
    scope_prefix: String,
    keys: Vec<Key>,
}

impl Verifier {
    /// Creates a verifier without keys.
    pub fn new(settings: TokenSettings) -> Self {
        signatures::install();
        let usual = || format!("{}.", settings.resource_server_id);
        let scope_prefix = settings.scope_prefix.clone().unwrap_or_else(usual);
        Self { settings, scope_prefix, keys: Vec::new() }
    }

    /// Adds the keys of a PEM or JWKS file. `id` is the `kid` of those that have none.
    ///
    /// # Errors
    /// The file has no supported public key.
    pub fn add_keys(&mut self, id: Option<&str>, file: &[u8]) -> Result<(), &'static str> {
        let keys = keys::read(file);
        if keys.is_empty() {
            return Err("expected a public key (RSA, P-256, P-384 or Ed25519) as PEM or JWKS, got none");
        }
        self.keys.extend(keys.into_iter().map(|key| Key { id: key.id.or(id.map(str::to_owned)), ..key }));
        Ok(())
    }

    /// Verifies a token's signature, audience, issuer and times. Takes less than a millisecond for each key tried.
    ///
    /// # Errors
    /// The reason for the log, without any part of the token.
    pub fn verify(&self, token: &[u8]) -> Result<Grant, &'static str> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err("expected at most 64 KiB");
        }
        let header = decode_header(token).map_err(|_| "expected a signed JWT")?;
        if header.crit.is_some() {
            return Err("expected no critical extensions");
        }
        let is_named = |key: &&Key| key.id.is_none() || header.kid.is_none() || key.id == header.kid;
        for key in self.keys.iter().filter(is_named) {
            match decode::<Value>(token, &key.public, &self.validation(key))
                .map_err(|error| error.into_kind())
            {
                Ok(verified) => return self.read(&verified.claims),
                Err(ErrorKind::InvalidAlgorithm | ErrorKind::InvalidSignature) => {}
                Err(ErrorKind::ExpiredSignature) => return Err("it has expired"),
                Err(ErrorKind::ImmatureSignature) => return Err("it is not valid yet"),
                Err(ErrorKind::InvalidAudience) => return Err("expected resource_server_id as its audience"),
                Err(ErrorKind::InvalidIssuer) => return Err("expected the configured issuer"),
                Err(ErrorKind::MissingRequiredClaim(_)) => {
                    return Err("expected the claims exp and aud, and iss if an issuer is configured");
                }
                Err(_) => return Err("it is malformed"),
            }
        }
        Err(NOT_SIGNED)
    }

    fn validation(&self, key: &Key) -> Validation {
        let mut validation = Validation::new(key.algorithm);
        validation.set_audience(&[&self.settings.resource_server_id]);
        validation.required_spec_claims.insert("aud".to_owned());
        if let Some(issuer) = &self.settings.issuer {
            validation.set_issuer(&[issuer]);
            validation.required_spec_claims.insert("iss".to_owned());
        }
        validation.validate_nbf = true;
        validation.leeway = CLOCK_SKEW_S;
        // Cancels the leeway for the expiry: the connection would be closed at once.
        validation.reject_tokens_expiring_in_less_than = CLOCK_SKEW_S + 1;
        validation
    }

    pub(crate) fn read(&self, claims: &Value) -> Result<Grant, &'static str> {
        let preferred = self.settings.preferred_username_claims.iter().map(String::as_str);
        let mut names = preferred.chain(["sub", "client_id"]).filter_map(|claim| claims[claim].as_str());
        let user = names.find(|name| !name.is_empty()).and_then(|name| Name::new(name).ok());
        let user = user.ok_or("expected a user name of 1 to 255 bytes in its claims")?;
        let expires_at_s = claims["exp"].as_f64().ok_or("it is malformed")?;
        let scope_claims = ["scope"].into_iter().chain(self.settings.additional_scopes_key.as_deref());
        let texts = scope_claims.flat_map(|claim| match &claims[claim] {
            Value::Array(several) => several.as_slice(),
            one => std::slice::from_ref(one),
        });
        let scopes =
            Scopes::read(&self.scope_prefix, texts.filter_map(Value::as_str).flat_map(str::split_whitespace));
        Ok(Grant { user, expires_at_ms: (expires_at_s * 1_000.0) as u64, scopes })
    }
}
