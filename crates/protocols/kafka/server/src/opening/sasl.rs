//! The mechanisms of SASL, and how a client names its virtual host in each.

use posthouse_auth::authorities::{Identity, Refusal};
use posthouse_auth::mechanism::Credentials;
use posthouse_auth::scram::Exchange;
use posthouse_auth::scram_keys::ScramMechanism;
use posthouse_node::broker::Broker;
use posthouse_node::session::logins::Proof;
use posthouse_vhosts::clock::now_ms;

const PLAIN: &str = "PLAIN";
const OAUTHBEARER: &str = "OAUTHBEARER";

/// A week. Clients convert a lifetime to nanoseconds, which must not overflow.
const MAX_LIFETIME_MS: u64 = 7 * 24 * 3_600_000;

/// Returns the mechanisms that the broker's settings allow.
pub(super) fn offered(broker: &Broker) -> Vec<&'static str> {
    let authorities = broker.authorities();
    let scram =
        ScramMechanism::ALL.into_iter().filter(|_| authorities.settings().scram).map(ScramMechanism::name);
    [PLAIN].into_iter().chain(scram).chain(authorities.accepts_tokens().then_some(OAUTHBEARER)).collect()
}

/// A login by one of the [`offered`] mechanisms.
pub(crate) struct Sasl {
    pub(super) mechanism: &'static str,
    /// The virtual host that the client has named.
    pub(super) vhost: Option<String>,
    /// The last message of the broker, which only a client that is logged in gets.
    pub(super) signature: String,
    scram: Option<Exchange>,
}

/// What follows a message of the client.
pub(super) enum Next {
    Challenge(String),
    Login(Proof),
}

impl Sasl {
    /// Begins a login, if the mechanism is among those offered.
    pub(super) fn choose(offered: &[&'static str], asked: &str) -> Option<Self> {
        let mechanism = *offered.iter().find(|mechanism| **mechanism == asked)?;
        Some(Self { mechanism, vhost: None, signature: String::new(), scram: None })
    }

    /// Returns the time in which the client must renew its login, or 0. One whose password is a token has no other.
    pub(super) fn lifetime_ms(&self, identity: &Identity) -> i64 {
        let grant = identity.grant.as_ref().filter(|_| self.mechanism == OAUTHBEARER);
        grant.map_or(0, |grant| grant.expires_at_ms.saturating_sub(now_ms()).clamp(1, MAX_LIFETIME_MS) as i64)
    }

    /// Reads a message of the client.
    pub(super) fn step(&mut self, broker: &Broker, message: &[u8]) -> Result<Next, Refusal> {
        let malformed = Refusal::MalformedResponse(self.mechanism);
        let (vhost, proof) = match (ScramMechanism::named(self.mechanism), &self.scram) {
            (None, _) if self.mechanism == PLAIN => {
                let credentials = Credentials::from_plain(message).ok_or(malformed)?;
                let (vhost, user) = split(broker, credentials.user);
                (vhost, Proof::password(user, credentials.password))
            }
            (None, _) => {
                let (token, vhost) = read_bearer(message).ok_or(malformed)?;
                (vhost, Proof::Token(token.into()))
            }
            (Some(mechanism), None) => {
                let exchange =
                    broker.authorities().begin_scram(mechanism, message, |name| split(broker, name).1)?;
                return Ok(Next::Challenge(self.scram.insert(exchange).challenge().to_owned()));
            }
            (Some(mechanism), Some(exchange)) => {
                let (outcome, (vhost, user)) =
                    (exchange.end(message).ok_or(malformed)?, split(broker, exchange.user()));
                self.signature = outcome.signature;
                (vhost, Proof::Scram(mechanism, user.to_owned(), outcome.is_right))
            }
        };
        self.vhost = vhost.map(str::to_owned);
        Ok(Next::Login(proof))
    }
}

/// Splits `VHOST:USER`. A name is a user's as a whole unless it begins with a virtual host that exists.
fn split<'a>(broker: &Broker, name: &'a str) -> (Option<&'a str>, &'a str) {
    match name.split_once(':') {
        Some((vhost, user)) if broker.vhost(vhost).is_ok() => (Some(vhost), user),
        _ => (None, name),
    }
}

/// Returns the token and the extension `vhost` of a message of RFC 7628. The token alone says who the user is.
pub(super) fn read_bearer(message: &[u8]) -> Option<(&str, Option<&str>)> {
    let (_authorization_id, pairs) = str::from_utf8(message).ok()?.strip_prefix("n,")?.split_once(",\x01")?;
    let value = |name| pairs.split('\x01').find_map(|pair| pair.strip_prefix(name));
    let (scheme, token) = value("auth=")?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| (token, value("vhost=")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bearer_message_has_a_token_and_may_have_a_virtual_host() {
        assert_eq!(read_bearer(b"n,,\x01auth=Bearer t\x01\x01"), Some(("t", None)));
        assert_eq!(read_bearer(b"n,a=u,\x01auth=Bearer t\x01vhost=v\x01\x01"), Some(("t", Some("v"))));
        assert_eq!(read_bearer(b"n,,\x01auth=Basic t\x01\x01"), None);
    }
}
