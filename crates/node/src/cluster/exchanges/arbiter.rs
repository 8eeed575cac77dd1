//! Grants the claims of all nodes in the order of their arrival. A claim names all of its keys at once, so claims
//! cannot wait for each other in a circle.

use std::collections::HashMap;
use std::time::Instant;

use posthouse_vhosts::vhost::claims::CLAIM_TIME;
use serde::{Deserialize, Serialize};

/// Identifies a claim in the cluster.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub(super) struct ClaimId {
    pub(super) node: String,
    pub(super) number: u64,
}

/// Hashes of what is claimed. A collision only makes one claim wait for another.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Keys {
    pub(super) exclusive: Vec<u64>,
    pub(super) shared: Vec<u64>,
}

impl Keys {
    /// Each key, and whether it is exclusive.
    fn iter(&self) -> impl Iterator<Item = (u64, bool)> {
        self.exclusive.iter().map(|&key| (key, true)).chain(self.shared.iter().map(|&key| (key, false)))
    }
}

/// The claims that are granted or wait.
#[derive(Debug, Default)]
pub(super) struct Arbiter {
    claims: HashMap<ClaimId, OpenClaim>,
    /// The claims of each key, oldest first.
    lines: HashMap<u64, Vec<Claimant>>,
    arrivals: u64,
}

#[derive(Debug)]
struct OpenClaim {
    arrival: u64,
    keys: Keys,
    asked_at: Instant,
}

#[derive(Debug)]
struct Claimant {
    arrival: u64,
    is_exclusive: bool,
}

impl Arbiter {
    /// Returns whether a claim is granted. If not, it keeps its place for as long as its node asks again.
    pub(super) fn acquire(&mut self, id: ClaimId, keys: Keys, now: Instant) -> bool {
        let claim = self.claims.entry(id).or_insert_with(|| {
            self.arrivals += 1;
            for (key, is_exclusive) in keys.iter() {
                self.lines.entry(key).or_default().push(Claimant { arrival: self.arrivals, is_exclusive });
            }
            OpenClaim { arrival: self.arrivals, keys, asked_at: now }
        });
        claim.asked_at = now;
        claim.keys.iter().all(|(key, is_exclusive)| {
            let line = self.lines.get(&key).into_iter().flatten();
            let mut earlier = line.take_while(|other| other.arrival < claim.arrival);
            earlier.all(|other| !is_exclusive && !other.is_exclusive)
        })
    }

    /// Ends a claim, if it is still open.
    pub(super) fn release(&mut self, id: &ClaimId) {
        let Some(claim) = self.claims.remove(id) else { return };
        for (key, _) in claim.keys.iter() {
            let Some(line) = self.lines.get_mut(&key) else { continue };
            line.retain(|other| other.arrival != claim.arrival);
            if line.is_empty() {
                self.lines.remove(&key);
            }
        }
    }

    /// Ends the claims that are too old, and those of nodes that are offline.
    pub(super) fn expire(&mut self, now: Instant, is_offline: impl Fn(&str) -> bool) {
        let claims = self.claims.iter();
        let over = claims.filter(|(id, claim)| now > claim.asked_at + CLAIM_TIME || is_offline(&id.node));
        let over: Vec<_> = over.map(|(id, _)| id.clone()).collect();
        over.iter().for_each(|id| self.release(id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(node: &str) -> ClaimId {
        ClaimId { node: node.to_owned(), number: 1 }
    }

    fn keys(exclusive: &[u64], shared: &[u64]) -> Keys {
        Keys { exclusive: exclusive.to_vec(), shared: shared.to_vec() }
    }

    #[test]
    fn exclusive_claim_waits_for_earlier_ones_and_is_not_overtaken() {
        let (mut arbiter, now) = (Arbiter::default(), Instant::now());
        assert!(arbiter.acquire(id("a"), keys(&[1, 1], &[7]), now));
        assert!(arbiter.acquire(id("b"), keys(&[2], &[7]), now));
        for holder in ["a", "b"] {
            assert!(!arbiter.acquire(id("c"), keys(&[7], &[]), now));
            assert!(!arbiter.acquire(id("d"), keys(&[], &[7]), now));
            arbiter.release(&id(holder));
        }
        assert!(arbiter.acquire(id("c"), keys(&[7], &[]), now));
        arbiter.release(&id("c"));
        assert!(arbiter.acquire(id("d"), keys(&[], &[7]), now));
        arbiter.release(&id("d"));
        assert!(arbiter.lines.is_empty());
    }

    #[test]
    fn claim_ends_with_its_node_or_its_time() {
        let (mut arbiter, now) = (Arbiter::default(), Instant::now());
        let granted = ["a", "b", "c"].map(|node| arbiter.acquire(id(node), keys(&[1], &[]), now));
        assert_eq!(granted, [true, false, false]);
        arbiter.expire(now, |node| node == "a");
        assert!(arbiter.acquire(id("b"), keys(&[1], &[]), now));
        let later = now + 2 * CLAIM_TIME;
        assert!(!arbiter.acquire(id("c"), keys(&[1], &[]), later));
        arbiter.expire(later, |_| false);
        assert!(arbiter.acquire(id("c"), keys(&[1], &[]), later));
    }
}
