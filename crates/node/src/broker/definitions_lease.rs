//! With `cluster.pause_minority`, a node acts on its definitions only while it holds a lease on them.
//!
//! Whoever routes or admits checks the lease after it has the message or the login, and before it reads definitions.
//! Without one it waits, so that an election disconnects nobody. A node that has also lost its majority is *paused*:
//! it closes its listeners and connections.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use posthouse_cluster::shared::LEASE;
use posthouse_model::errors::BrokerError;
use posthouse_vhosts::clock::steady_ns;
use tracing::{info, warn};

use super::Broker;
use super::condition::Minority;
use crate::broker::condition::Defect;
use crate::session::connections::Absence;

/// How often a waiter checks the lease.
pub const LEASE_CHECK: Duration = Duration::from_millis(50);

/// A lease that has lapsed for longer is not explained by an election.
const PATIENCE: Duration = Duration::from_secs(4);

impl Broker {
    /// Makes this node depend on a lease, which it does not hold yet.
    pub fn require_lease(&self) {
        // It is set once.
        let _ = self.condition.lease_until_ns.set(AtomicI64::new(steady_ns()));
    }

    /// Extends the lease if `renewal` succeeds, and pauses or resumes the node.
    pub async fn renew_lease(&self, renewal: impl Future<Output = bool>) {
        let until_ns = steady_ns() + LEASE.as_nanos() as i64;
        if renewal.await {
            self.condition.lease_until_ns.get().inspect(|lease| lease.store(until_ns, Ordering::Release));
        }
        let connections = self.connections();
        let is_paused =
            self.lacks_lease() && (connections.is_paused() || self.minority() == Some(Minority::InCluster));
        match (connections.set_absent(Absence::Paused, is_paused), is_paused) {
            (true, true) => {
                warn!("{}: clients are refused, as cluster.pause_minority says", BrokerError::Paused);
                connections.close(|_| true, &BrokerError::Paused);
            }
            (true, false) => info!("this node is no longer paused: it has the definitions of the majority"),
            (false, _) => {}
        }
    }

    /// Whether this node must neither route messages nor admit users now.
    #[inline]
    pub fn lacks_lease(&self) -> bool {
        self.lapse().is_some()
    }

    /// How long ago the lease has ended.
    #[inline]
    fn lapse(&self) -> Option<Duration> {
        let until_ns = self.condition.lease_until_ns.get()?.load(Ordering::Acquire);
        u64::try_from(steady_ns() - until_ns).ok().map(Duration::from_nanos)
    }

    /// Waits while this node [lacks its lease](Self::lacks_lease).
    ///
    /// # Errors
    /// The node is paused, or a few seconds have passed.
    pub async fn until_leased(&self) -> Result<(), BrokerError> {
        let since = Instant::now();
        while self.awaits_lease(since)? {
            // Boxed, so that the task of every connection does not grow.
            Box::pin(tokio::time::sleep(LEASE_CHECK)).await;
        }
        Ok(())
    }

    /// Like [`Self::until_leased`], but blocks.
    pub fn wait_for_lease(&self) -> Result<(), BrokerError> {
        let since = Instant::now();
        while self.awaits_lease(since)? {
            std::thread::sleep(LEASE_CHECK);
        }
        Ok(())
    }

    fn awaits_lease(&self, since: Instant) -> Result<bool, BrokerError> {
        match self.lacks_lease() {
            true if self.connections().is_paused() || since.elapsed() > PATIENCE => Err(BrokerError::Paused),
            lacks_lease => Ok(lacks_lease),
        }
    }

    /// Reports a node that lacks its lease.
    pub fn lease_defect(&self) -> Option<Defect> {
        (self.connections().is_paused() || self.lapse() > Some(PATIENCE))
            .then(|| Defect { reason: BrokerError::Paused.to_string(), is_unready: true })
    }
}
