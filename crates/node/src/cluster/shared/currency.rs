//! Whether this node has all definitions that clients of other nodes may rely on. A change does not wait for a node
//! that is paused or cut off, and that node notices neither at once. So the proof is a recent round of the definitions.

use std::sync::Weak;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::broker::Broker;
use crate::broker::condition::Minority;

/// How long a round counts. A change of definitions waits longer than this for a node that was just cut off.
pub(crate) const LEASE: Duration = Duration::from_secs(1);

/// How often a waiter checks whether this node still has a majority.
const MAJORITY_CHECK: Duration = Duration::from_millis(100);

impl Broker {
    /// When the last successful [catch-up](Self::catch_up_then) began.
    fn caught_up_at(&self) -> Option<Instant> {
        *self.shared.get().and_then(Weak::upgrade)?.caught_up_at.lock()
    }

    /// Whether another node may have acknowledged a definition that this one lacks.
    #[inline]
    pub fn may_lack_definitions(&self) -> bool {
        crate::cluster::IS_BUILT
            && self.shared.get().is_some()
            && self.caught_up_at().is_none_or(|at| at.elapsed() > LEASE)
    }

    /// Catches up with the definitions, if necessary. Returns false if this node has no majority.
    pub async fn until_current(&self) -> bool {
        let is_hopeless = || self.minority() == Some(Minority::InCluster) || self.workers().are_stopping();
        if !self.may_lack_definitions() {
            return true;
        }
        if is_hopeless() {
            return false;
        }
        let (done, mut caught_up) = oneshot::channel();
        self.catch_up_then(Box::new(move || _ = done.send(())));
        while !is_hopeless() {
            if let Ok(outcome) = timeout(MAJORITY_CHECK, &mut caught_up).await {
                return outcome.is_ok();
            }
        }
        false
    }
}
