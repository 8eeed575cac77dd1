//! Messages leased over HTTP, held until they are settled or the lease expires.

use std::collections::HashMap;
use std::time::Instant;

use posthouse_model::sync::{Mutex, MutexGuard};
use posthouse_node::admin::messages::take::Lease;
use posthouse_node::session::survey::{LeaseHolder, Leased, Wanted};

/// All open leases.
#[derive(Debug, Default)]
pub(crate) struct Leases(Mutex<HashMap<u64, Held>>);

/// The messages leased by one call.
#[derive(Debug)]
pub(crate) struct Held {
    pub(crate) user: String,
    /// `None` while a call is settling some of the messages.
    pub(crate) lease: Option<Lease>,
    pub(crate) until: Instant,
}

impl Leases {
    /// Returns when the next lease expires, if there is any.
    pub(crate) fn next_expiry(&self) -> Option<Instant> {
        self.lock().values().map(|held| held.until).min()
    }

    /// Requeues the messages of expired leases.
    pub(crate) fn requeue_expired(&self) {
        let now = Instant::now();
        let overdue: Vec<Held> = self
            .lock()
            .extract_if(|_, held| held.until <= now && held.lease.is_some())
            .map(|(_, held)| held)
            .collect();
        // Drop outside of the lock: requeueing may wait for a queue.
        drop(overdue);
    }

    /// Locks the map of leases by id.
    pub(crate) fn lock(&self) -> MutexGuard<'_, HashMap<u64, Held>> {
        self.0.lock()
    }
}

impl LeaseHolder for Leases {
    fn lent(&self, wanted: &Wanted) -> Vec<Leased> {
        let now = Instant::now();
        let lent = |held: &Held| {
            Some(Leased {
                user: held.user.clone(),
                left: held.until.saturating_duration_since(now),
                runs: held.lease.as_ref()?.held(wanted),
            })
        };
        self.lock().values().filter_map(lent).filter(|lent| !lent.runs.is_empty()).collect()
    }
}
