//! Closes a connection when its token expires, or its backend withdraws the login.

use std::sync::Arc;
use std::time::Duration;

use posthouse_auth::authorities::Authorities;
use posthouse_auth::grant::Grant;
use posthouse_model::errors::BrokerError;
use posthouse_model::lasting;
use posthouse_vhosts::clock::now_ms;
use posthouse_vhosts::connection::info::ConnectionInfo;
use posthouse_vhosts::connection::protocol::Protocol;
use tokio::task::JoinHandle;

use super::renewing;

/// The longest sleep: the expiry is a time of the system's clock, which may be set meanwhile.
const SLEEP_MAX_MS: u64 = 60_000;

/// How long a connection of Kafka outlives its token. An idle client renews it only before its next request, and the
/// session accepts nothing else meanwhile.
const KAFKA_GRACE_MS: u64 = 600_000;

/// Closes a connection at a time, unless it is dropped before.
#[derive(Debug)]
pub(in crate::session) struct ExpiryTimer(JoinHandle<()>);

impl ExpiryTimer {
    pub(in crate::session) fn start(
        connection: &ConnectionInfo,
        authorities: Arc<Authorities>,
        grant: Arc<Grant>,
    ) -> Self {
        let grace_ms = if connection.protocol == Protocol::Kafka { KAFKA_GRACE_MS } else { 0 };
        let (session, end_ms) = (connection.waker.clone(), grant.expires_at_ms.saturating_add(grace_ms));
        let interval_ms =
            renewing::interval(&authorities, &grant).map(|interval| interval.as_millis() as u64);
        let sleep_max_ms = interval_ms.map_or(SLEEP_MAX_MS, |interval_ms| interval_ms.min(SLEEP_MAX_MS));
        Self(tokio::spawn(lasting::task("login-expiry", async move {
            while let left_ms @ 1.. = end_ms.saturating_sub(now_ms()) {
                tokio::time::sleep(Duration::from_millis(left_ms.min(sleep_max_ms))).await;
                renewing::renew(&authorities, &grant).await;
                if grant.standing.is_withdrawn() {
                    return session.close(BrokerError::ClosedByOperator(renewing::WITHDRAWN.to_owned()));
                }
            }
            session.close(BrokerError::TokenExpired);
        })))
    }
}

impl Drop for ExpiryTimer {
    fn drop(&mut self) {
        self.0.abort();
    }
}
