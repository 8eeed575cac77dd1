//! Authentication, and authorisation by RabbitMQ's user tags: `administrator` for everything, `monitoring` to see
//! everything, `policymaker` for policies and parameters of the user's own virtual hosts, `management` for the
//! operations of a client there. Our own tag `standby` allows only what a standby needs.

use std::net::IpAddr;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{AUTHORIZATION, HeaderMap};
use posthouse_auth::authorities::Identity;
use posthouse_auth::providers::Backend;
use posthouse_node::session::logins::{self, Proof};
use posthouse_vhosts::connection::info::Peer;

use crate::http::response::reply::Refusal;
use crate::http::sessions::CONSOLE;
use crate::shared::Shared;

/// The permission that a route requires.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Needs {
    /// Nothing: load balancers and probes do not log in.
    Nothing,
    /// A login. The handler checks permissions, as for a client of a protocol.
    Login,
    /// Any of the four tags.
    Management,
    /// Read access to all virtual hosts.
    Monitoring,
    /// Setting policies and parameters.
    Policymaker,
    /// Reading all messages and definitions, and demoting the broker.
    Standby,
    /// Full access.
    Administrator,
}

impl Needs {
    /// Returns the tags that grant this permission; any one is enough.
    fn tags(self) -> &'static [&'static str] {
        match self {
            Self::Nothing | Self::Login => &[],
            Self::Management => &["management", "policymaker", "monitoring", "administrator"],
            Self::Monitoring => &["monitoring", "administrator"],
            Self::Policymaker => &["policymaker", "administrator"],
            Self::Standby => &["standby", "administrator"],
            Self::Administrator => &["administrator"],
        }
    }

    /// Refuses a user without a sufficient tag.
    pub(crate) fn check(self, user: &Identity) -> Result<(), Refusal> {
        let reason = match self {
            Self::Nothing | Self::Login => return Ok(()),
            Self::Management => "Not management user",
            Self::Monitoring => "Not monitor user",
            Self::Policymaker => "Not policymaker user",
            Self::Standby => "Not standby user",
            Self::Administrator => "Not administrator user",
        };
        match self.tags().iter().any(|tag| user.has_tag(tag)) {
            true => Ok(()),
            false => Err(Refusal::not_allowed(reason)),
        }
    }
}

/// Authenticates a request by the password or the token in its headers, or by its web console session.
pub(crate) async fn log_in(
    shared: &Shared,
    headers: &HeaderMap,
    address: IpAddr,
) -> Result<Arc<Identity>, Refusal> {
    let Some(header) = headers.get(AUTHORIZATION) else {
        // A challenge would open the browser's own password prompt. The console has a login page instead.
        if !headers.contains_key(CONSOLE) {
            return Err(Refusal::no_login());
        }
        let is_of_other_page = headers.get("sec-fetch-site").is_some_and(|site| site != "same-origin");
        let user = shared.sessions.find(&shared.broker, headers).await.filter(|_| !is_of_other_page);
        // The cookie may have been copied to another machine.
        let is_loopback = address.is_loopback();
        let user =
            user.filter(|user| shared.broker.authorities().check_origin(&user.user, is_loopback).is_ok());
        return user.filter(|user| may_have_session(shared, user)).ok_or_else(Refusal::no_session);
    };
    let password =
        || credentials(header.as_bytes()).map(|response| Proof::Response("PLAIN".to_owned(), response));
    let proof = bearer(header.as_bytes()).map(|token| Proof::Token(token.to_vec())).or_else(password);
    verify(shared, proof.ok_or_else(Refusal::wrong_login)?, address).await
}

/// Whether the console accepts the way in which a user has logged in.
pub(crate) fn may_have_session(shared: &Shared, user: &Identity) -> bool {
    user.backend() == Backend::OAuth2
        || (shared.facts.sign_on.as_ref().is_none_or(|sign_on| !sign_on.is_required)
            && shared.broker.authorities().settings().password_logins.contains("http"))
}

/// Authenticates a client by a password or a token.
pub(crate) async fn verify(shared: &Shared, proof: Proof, address: IpAddr) -> Result<Arc<Identity>, Refusal> {
    let peer = Peer { protocol: "http", address, is_unlisted_page: false };
    let broker = &shared.broker;
    let proof = proof.or_token(broker.authorities());
    let mechanism = proof.mechanism().to_owned();
    logins::verifying::log_in(broker, peer, proof, None).await.map_err(|refusal| {
        tracing::warn!(peer = %address, %refusal, "HTTP login refused");
        broker.events().emit("user.authentication.failure", |fields| {
            let fields = fields.text("error", &refusal.to_string()).text("peer_host", &address.to_string());
            fields.text("auth_mechanism", &mechanism).text("protocol", "http")
        });
        Refusal::wrong_login()
    })
}

/// Returns the token of a `Bearer` header.
fn bearer(header: &[u8]) -> Option<&[u8]> {
    let (scheme, token) = header.split_at_checked("Bearer ".len())?;
    scheme.eq_ignore_ascii_case(b"Bearer ").then(|| token.trim_ascii())
}

/// Converts a `Basic` header to a SASL PLAIN response.
pub(crate) fn credentials(header: &[u8]) -> Option<Vec<u8>> {
    let (scheme, encoded) = header.split_at_checked("Basic ".len())?;
    if !scheme.eq_ignore_ascii_case(b"Basic ") {
        return None;
    }
    let decoded = STANDARD.decode(encoded.trim_ascii()).ok()?;
    let colon = decoded.iter().position(|&byte| byte == b':')?;
    Some([&b"\0"[..], &decoded[..colon], b"\0", &decoded[colon + 1..]].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn basic_header_becomes_a_plain_response() {
        assert_eq!(credentials(b"Basic Z3Vlc3Q6YTpi").unwrap(), b"\0guest\0a:b");
        assert_eq!(credentials(b"basic  Z3Vlc3Q6 ").unwrap(), b"\0guest\0");
        for wrong in [&b"Bearer Z3Vlc3Q6"[..], b"Basic", b"Basic ???", b"Basic Z3Vlc3Q="] {
            assert_eq!(credentials(wrong), None);
        }
    }
}
