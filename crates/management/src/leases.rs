//! Messages leased over HTTP, held until they are settled or the lease expires.
//!
//! A lease stays on the node that has granted it. Its number says which that is, so any node can have it settled.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Instant;

use posthouse_admin::AdminError;
use posthouse_admin::messages::take::Lease;
use posthouse_auth::providers::Backend;
use posthouse_model::name::Name;
use posthouse_model::queue_record::attempts::Return;
use posthouse_model::sync::{Mutex, MutexGuard};
use posthouse_node::broker::Broker;
use posthouse_node::cluster::requests::relay::Command;
use posthouse_node::session::consuming::settling::Verdict;
use posthouse_queue::removal::removed::Reason;
use posthouse_vhosts::connection::reports::{LeaseHolder, Leased, Wanted};
use posthouse_vhosts::limits::{Kind, Ledger, Share};
use serde::{Deserialize, Serialize};

use crate::http::login::Login;

/// The random bits of a lease's number. Its node's number is above them.
const RANDOM_BITS: u32 = 48;

/// Maximum number of concurrent leases of one virtual host on a node.
pub(crate) const LEASES_MAX: usize = 10_000;

/// Returns the number for a new lease of this node.
pub(crate) fn new_id(broker: &Broker) -> Result<u64, getrandom::Error> {
    Ok((u64::from(broker.nodes().own.0) << RANDOM_BITS) | (getrandom::u64()? >> (u64::BITS - RANDOM_BITS)))
}

/// The other node that has granted a lease, if any.
pub(crate) fn granted_elsewhere(broker: &Broker, id: u64) -> Option<Name> {
    let nodes = broker.nodes();
    let mut others = nodes.names.into_iter().filter(|(number, _)| *number != nodes.own);
    others.find(|(number, _)| u64::from(number.0) == id >> RANDOM_BITS).map(|(_, name)| name)
}

/// What becomes of leased messages.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Settled {
    Acknowledged,
    Rejected,
    /// They return to their queue as failed deliveries.
    Failed,
    Returned,
}

/// Settles the messages of a user's lease that have these tags, or all.
#[derive(Serialize, Deserialize)]
pub(crate) struct Settle {
    pub(crate) id: u64,
    pub(crate) user: String,
    pub(crate) backend: Backend,
    pub(crate) tags: Option<Vec<u64>>,
    pub(crate) how: Settled,
}

impl Command for Settle {
    const NAME: &str = "settle_lease";
    type Output = Settlement;
}

/// The result of [`Settle`].
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Settlement {
    Messages(u64),
    /// The user has no such lease.
    Unknown,
    /// Another call is settling messages of the lease.
    InUse,
}

/// All open leases.
#[derive(Default)]
pub(crate) struct Leases {
    by_id: Mutex<HashMap<u64, Held>>,
    /// By the address of the ledger, which tells a virtual host from a deleted one of its name.
    counts: Mutex<HashMap<usize, Weak<Count>>>,
}

/// The number of leases in one virtual host.
#[derive(Debug)]
struct Count {
    open: Mutex<usize>,
    share: Share,
}

impl Count {
    /// Changes the number, and returns true, unless it would exceed the limit.
    fn change(&self, by: isize) -> bool {
        let mut open = self.open.lock();
        let Some(new) = open.checked_add_signed(by).filter(|new| *new <= LEASES_MAX) else { return false };
        *open = new;
        self.share.set(new, new * size_of::<Held>());
        self.share.set_fill("", new as u64, LEASES_MAX as u64);
        true
    }
}

/// Counts a lease for its virtual host until it is dropped.
#[derive(Debug)]
pub(crate) struct Place(Arc<Count>);

impl Drop for Place {
    fn drop(&mut self) {
        self.0.change(-1);
    }
}

// Derived, it would compile the formatting of all that a virtual host contains.
impl std::fmt::Debug for Leases {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Leases").finish_non_exhaustive()
    }
}

/// The messages leased by one call.
#[derive(Debug)]
pub(crate) struct Held {
    pub(crate) user: String,
    pub(crate) backend: Backend,
    /// The lease ends with the login of its call.
    pub(crate) login: Option<Login>,
    /// `None` while a call is settling some of the messages.
    pub(crate) lease: Option<Lease>,
    pub(crate) until: Instant,
    pub(crate) _place: Place,
}

impl Leases {
    /// Counts a new lease in the virtual host with this ledger; none at the limit.
    pub(crate) fn reserve(&self, ledger: &Arc<Ledger>) -> Option<Place> {
        let (mut counts, key) = (self.counts.lock(), Arc::as_ptr(ledger).addr());
        let count = counts.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            let count = Arc::new(Count { open: Mutex::default(), share: ledger.share(Kind::Leases) });
            counts.retain(|_, other| other.strong_count() > 0);
            counts.insert(key, Arc::downgrade(&count));
            count
        });
        if !count.change(1) {
            ledger.note_refused(Kind::Leases);
            return None;
        }
        Some(Place(count))
    }

    /// Settles leases for other nodes from now on.
    pub(crate) fn serve(self: &Arc<Self>, broker: &Arc<Broker>) {
        // The leases end with the server.
        let leases = Arc::downgrade(self);
        broker.serve_command(move |_, settle: Settle| {
            leases.upgrade().map_or(Ok(Settlement::Unknown), |leases| leases.settle(settle))
        });
    }

    /// Settles messages of a lease of this node, and blocks until that is done.
    pub(crate) fn settle(
        &self,
        Settle { id, user, backend, tags, how }: Settle,
    ) -> Result<Settlement, AdminError> {
        let verdict = match how {
            Settled::Acknowledged => Verdict::Acknowledge,
            Settled::Rejected => Verdict::Reject(Reason::Rejected),
            Settled::Failed => Verdict::Return(Return::Failed),
            Settled::Returned => Verdict::Return(Return::Released),
        };
        let is_own = |held: &&mut Held| held.user == user && held.backend == backend;
        // Take the lease out of the map: settling waits for the disk and must not block other calls.
        let mut lease = match self.lock().get_mut(&id).filter(is_own).map(|held| held.lease.take()) {
            Some(Some(lease)) => lease,
            Some(None) => return Ok(Settlement::InUse),
            None => return Ok(Settlement::Unknown),
        };
        let settled = lease.settle(tags.as_deref(), verdict);
        let mut leases = self.lock();
        if lease.is_settled() {
            leases.remove(&id);
        } else if let Some(held) = leases.get_mut(&id) {
            held.lease = Some(lease);
        }
        settled.map(Settlement::Messages)
    }

    /// Returns when the next lease expires, if there is any.
    pub(crate) fn next_expiry(&self) -> Option<Instant> {
        self.lock().values().map(|held| held.until).min()
    }

    /// Requeues the messages of leases that have expired, or whose logins no longer hold.
    pub(crate) fn requeue_expired(&self, broker: &Broker) {
        let now = Instant::now();
        let is_void =
            |held: &Held| held.login.as_ref().is_some_and(|login| login.check(broker.authorities()).is_err());
        let overdue: Vec<Held> = self
            .lock()
            .extract_if(|_, held| (held.until <= now || is_void(held)) && held.lease.is_some())
            .map(|(_, held)| held)
            .collect();
        // Drop outside of the lock: requeueing may wait for a queue.
        drop(overdue);
    }

    /// Locks the map of leases by id.
    pub(crate) fn lock(&self) -> MutexGuard<'_, HashMap<u64, Held>> {
        self.by_id.lock()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_virtual_host_has_its_own_limit_of_leases() {
        let (leases, memory) = (Leases::default(), Arc::default());
        let [full, other] = ["full", "other"].map(|name| Ledger::new(Some(Name::truncated(name)), &memory));
        let mut places: Vec<_> = (0..=LEASES_MAX).filter_map(|_| leases.reserve(&full)).collect();
        let usage = &full.usage()[&Kind::Leases];
        assert_eq!((places.len(), usage.count, usage.refused), (LEASES_MAX, LEASES_MAX, 1));
        assert!(leases.reserve(&other).is_some());
        places.pop();
        assert!(leases.reserve(&full).is_some());
    }
}
