//! Checks a client's proof, and delays a refusal.

use std::sync::Arc;

use posthouse_auth::authorities::{Authorities, Identity, Refusal};
use tokio::sync::Semaphore;

use super::sharing::LoginReport;
use super::{Origin, Peer, Proof};
use crate::broker::Broker;
use crate::clock::monotonic_us;

/// Passwords verified at a time: each takes 19 MiB and a core, and an attempt costs an attacker nothing.
static VERIFYING: Semaphore = Semaphore::const_new(8);

/// Authenticates a client. A refusal may take seconds.
///
/// # Errors
/// The mechanism is unknown, the response malformed, or the user or password wrong.
pub async fn log_in(broker: &Broker, peer: Peer, proof: Proof) -> Result<Arc<Identity>, Refusal> {
    let (authorities, is_loopback) =
        (broker.authorities(), peer.address.is_loopback() && !peer.is_unlisted_page);
    let login = match proof {
        Proof::Response(mechanism, response) => {
            authenticate(authorities.clone(), is_loopback, mechanism, response).await
        }
        Proof::Certificate(user) => authorities.authenticate_certified(&user, is_loopback),
        Proof::Scram(user, is_right) => authorities.end_scram(&user, is_right, is_loopback),
        Proof::Token(token) => authorities.authenticate_token(&token, is_loopback),
    };
    crate::session::audit::note_login(broker, peer.protocol, peer.address, login.as_deref());
    let user = match &login {
        Ok(identity) => identity.user.as_str(),
        Err(refusal) => refusal.user(),
    };
    if broker.is_in_cluster() {
        // Boxed, so that the task of every connection does not grow.
        Box::pin(LoginReport { origin: Origin::new(peer, user), succeeded: login.is_ok() }.send(broker))
            .await;
    }
    let delay = broker.logins().count(peer, user, login.is_ok(), monotonic_us());
    if !delay.is_zero() {
        tokio::time::sleep(delay).await;
    }
    login
}

async fn authenticate(
    authorities: Arc<Authorities>,
    is_loopback: bool,
    mechanism: String,
    response: Vec<u8>,
) -> Result<Arc<Identity>, Refusal> {
    if let Some(known) = authorities.authenticate_cached(&mechanism, &response, is_loopback) {
        return known;
    }
    let name = mechanism.clone();
    // Never closed, so never an error. The permit is held until the check ends, even if the client disconnects.
    let turn = VERIFYING.acquire().await;
    let checked = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        authorities.authenticate(&mechanism, &response, is_loopback)
    })
    .await;
    // The check does not panic; if it did, the login would be refused.
    checked.unwrap_or(Err(Refusal::UnknownMechanism(name)))
}
