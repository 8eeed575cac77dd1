//! Verifies the passwords of the broker's own users, few at a time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use posthouse_auth::authorities::{Authorities, Identity, Refusal};
use tokio::sync::Semaphore;

/// Passwords verified at a time: each takes 19 MiB and a core, and an attempt costs an attacker nothing.
pub(super) static VERIFYING: Semaphore = Semaphore::const_new(8);

/// How long the last verification took, in microseconds.
static LAST_US: AtomicU64 = AtomicU64::new(50_000);

/// Takes as long as a verification, without keeping another one waiting.
pub(super) async fn pretend() {
    tokio::time::sleep(Duration::from_micros(LAST_US.load(Ordering::Relaxed))).await;
}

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
        let (_turn, began) = (turn, Instant::now());
        let login = authorities.authenticate(&mechanism, &response, is_loopback);
        LAST_US.store(began.elapsed().as_micros() as u64, Ordering::Relaxed);
        login
    })
    .await;
    // The check does not panic; if it did, the login would be refused.
    checked.unwrap_or(Err(Refusal::UnknownMechanism(name)))
}
