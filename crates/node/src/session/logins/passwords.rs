//! Verifies the passwords of the broker's own users, few at a time.

use std::sync::Arc;

use posthouse_auth::authorities::{Authorities, Identity, Refusal};
use tokio::sync::Semaphore;

/// Passwords verified at a time: each takes 19 MiB and a core, and an attempt costs an attacker nothing.
static VERIFYING: Semaphore = Semaphore::const_new(8);

pub(super) async fn authenticate(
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
