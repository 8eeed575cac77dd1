//! Checks a client's proof, and delays a refusal.

use std::sync::Arc;
use std::time::Duration;

use posthouse_auth::authorities::{Authorities, Identity, Refusal};
use posthouse_auth::providers::{self, Attempt, Device, Password};
use posthouse_model::name::Name;
use posthouse_vhosts::clock::monotonic_us;
use posthouse_vhosts::connection::info::Peer;

use super::sharing::LoginReport;
use super::{Origin, Proof, backends, passwords};
use crate::broker::Broker;

/// How long the offer of mechanisms waits for servers.
const OFFER_PATIENCE: Duration = Duration::from_secs(1);

/// Authenticates a client. A refusal may take seconds.
///
/// # Errors
/// The mechanism is unknown, the response malformed, or the user or password wrong.
pub async fn log_in(
    broker: &Broker,
    peer: Peer,
    proof: Proof,
    device: Option<Device>,
) -> Result<Arc<Identity>, Refusal> {
    let login = Box::pin(verify(broker, peer, proof, device)).await;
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

/// Whether a login by a certificate that names this user may succeed. It may if a server is slow to say. The question
/// is no login, so it is neither counted nor audited.
pub async fn may_accept_certified(broker: &Broker, peer: Peer, user: &str) -> bool {
    let trial = verify(broker, peer, Proof::Certificate(user.to_owned()), None);
    !matches!(tokio::time::timeout(OFFER_PATIENCE, trial).await, Ok(Err(_)))
}

async fn verify(
    broker: &Broker,
    peer: Peer,
    proof: Proof,
    device: Option<Device>,
) -> Result<Arc<Identity>, Refusal> {
    let (authorities, is_loopback) =
        (broker.authorities(), peer.address.is_loopback() && !peer.is_unlisted_page);
    let is_password = match &proof {
        Proof::Response(mechanism, _) => mechanism != "ANONYMOUS",
        Proof::Scram(..) => true,
        // Other protocols send a token in place of a password.
        Proof::Token(_) => peer.protocol != "http",
        Proof::Certificate(_) | Proof::Waived(_) => false,
    };
    if is_password && !authorities.settings().password_logins.contains(peer.protocol) {
        return Err(Refusal::UnknownMechanism(proof.mechanism().to_owned()));
    }
    let origin = providers::Origin { address: Some(peer.address.to_canonical()), device };
    match attempt_of(authorities, &proof, &origin) {
        Some(attempt) => {
            Box::pin(backends::log_in(authorities, &broker.logins().1, attempt, is_loopback)).await
        }
        None => Box::pin(log_in_here(authorities, proof, origin, is_loopback)).await,
    }
}

/// Checks a proof that no server is asked about. One may still give the permissions.
pub(super) async fn log_in_here(
    authorities: &Arc<Authorities>,
    proof: Proof,
    origin: providers::Origin,
    is_loopback: bool,
) -> Result<Arc<Identity>, Refusal> {
    let (verified, password) = match proof {
        Proof::Response(mechanism, response) => {
            (passwords::authenticate(authorities.clone(), is_loopback, mechanism, response).await?, None)
        }
        Proof::Certificate(user) => (authorities.authenticate_certified(&user, is_loopback)?, None),
        Proof::Waived(user) => (authorities.authenticate_certified(&user, true)?, None),
        Proof::Scram(_, user, is_right) => (authorities.end_scram(&user, is_right, is_loopback)?, None),
        Proof::Token(token) => (verify_token(authorities, &token, is_loopback).await?, Some(Password(token))),
    };
    let attempt = Attempt { user: verified.user.to_string(), password, origin };
    let login = backends::authorize(authorities, verified, &attempt).await;
    login.map_err(|denial| Refusal::ByBackends { user: attempt.user, reasons: denial.to_string() })
}

/// Returns the login that servers are to be asked about; none if there are none, or the proof is not for them.
fn attempt_of(authorities: &Authorities, proof: &Proof, origin: &providers::Origin) -> Option<Attempt> {
    let (user, password) = match proof {
        _ if !authorities.settings().providers.has_servers() => return None,
        Proof::Response(mechanism, response) => {
            let credentials = authorities.credentials(mechanism, response)?;
            (credentials.user, Some(Password(credentials.password.to_vec())))
        }
        Proof::Certificate(user) => (user.as_str(), None),
        Proof::Scram(..) | Proof::Token(_) | Proof::Waived(_) => return None,
    };
    Name::new(user).is_ok().then(|| Attempt { user: user.to_owned(), password, origin: origin.clone() })
}

/// Verifies a token, with the provider's newest keys if need be.
async fn verify_token(
    authorities: &Authorities,
    token: &[u8],
    is_loopback: bool,
) -> Result<Arc<Identity>, Refusal> {
    let login = authorities.authenticate_token(token, is_loopback);
    let Some(keys) = login.as_ref().err().and_then(|_| authorities.source_of_missing_key(token)) else {
        return login;
    };
    match keys.refresh().await {
        Ok(()) => authorities.authenticate_token(token, is_loopback),
        Err(_) => Err(Refusal::InvalidToken("its key is unknown, and the provider's keys cannot be fetched")),
    }
}
