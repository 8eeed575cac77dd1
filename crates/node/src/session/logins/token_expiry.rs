//! Closes a connection when its token expires.

use std::sync::Arc;
use std::time::Duration;

use posthouse_model::errors::BrokerError;
use tokio::task::JoinHandle;

use crate::clock::now_ms;
use crate::session::waker::SessionWaker;

/// The longest sleep: the expiry is a time of the system's clock, which may be set meanwhile.
const SLEEP_MAX_MS: u64 = 60_000;

/// Closes a connection at a time, unless it is dropped before.
#[derive(Debug)]
pub(in crate::session) struct ExpiryTimer(JoinHandle<()>);

impl ExpiryTimer {
    pub(in crate::session) fn start(session: Arc<SessionWaker>, expires_at_ms: u64) -> Self {
        Self(tokio::spawn(async move {
            while let left_ms @ 1.. = expires_at_ms.saturating_sub(now_ms()) {
                tokio::time::sleep(Duration::from_millis(left_ms.min(SLEEP_MAX_MS))).await;
            }
            session.close(BrokerError::TokenExpired);
        }))
    }
}

impl Drop for ExpiryTimer {
    fn drop(&mut self) {
        self.0.abort();
    }
}
