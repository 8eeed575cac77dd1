//! The mechanisms of SASL, and how a client names its virtual host in each.

use posthouse_auth::authorities::Refusal;
use posthouse_auth::mechanism::Credentials;
use posthouse_auth::scram::{Exchange, SCRAM};
use posthouse_node::broker::Broker;
use posthouse_node::session::logins::Proof;

const PLAIN: &str = "PLAIN";
const OAUTHBEARER: &str = "OAUTHBEARER";

/// Returns the mechanisms that the broker's settings allow.
pub(super) fn offered(broker: &Broker) -> Vec<&'static str> {
    let authorities = broker.authorities();
    let all =
        [(PLAIN, true), (SCRAM, authorities.settings().scram), (OAUTHBEARER, authorities.accepts_tokens())];
    all.into_iter().filter_map(|(mechanism, is_on)| is_on.then_some(mechanism)).collect()
}

/// A login by one of the [`offered`] mechanisms.
pub(super) struct Sasl {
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
    pub(super) fn new(mechanism: &'static str) -> Self {
        Self { mechanism, vhost: None, signature: String::new(), scram: None }
    }

    /// Reads a message of the client.
    pub(super) fn step(&mut self, broker: &Broker, message: &[u8]) -> Result<Next, Refusal> {
        let malformed = Refusal::MalformedResponse(self.mechanism);
        let (vhost, proof) = match (self.mechanism, &self.scram) {
            (PLAIN, _) => {
                let credentials = Credentials::from_plain(message).ok_or(malformed)?;
                let (vhost, user) = split(broker, credentials.user);
                (vhost, Proof::password(user, credentials.password))
            }
            (OAUTHBEARER, _) => {
                let (token, vhost) = read_bearer(message).ok_or(malformed)?;
                (vhost, Proof::Token(token.into()))
            }
            (_, None) => {
                let exchange = broker.authorities().begin_scram(message, |name| split(broker, name).1)?;
                return Ok(Next::Challenge(self.scram.insert(exchange).challenge().to_owned()));
            }
            (_, Some(exchange)) => {
                let (outcome, (vhost, user)) =
                    (exchange.end(message).ok_or(malformed)?, split(broker, exchange.user()));
                self.signature = outcome.signature;
                (vhost, Proof::Scram(user.to_owned(), outcome.is_right))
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
