//! A message's path: the brokers from which bridges have forwarded it, oldest first. It prevents loops.

use std::fmt::{self, Write};
use std::hash::Hasher;

use fnv::FnvHasher;

/// The user property, and the header, with the path: identities separated by commas.
pub const RECEIVED_FROM: &str = "x-mqtt-received-from";

/// The user property of a CONNECT that asks for the broker's identity and for paths, and of the CONNACK that has the
/// identity.
pub const BROKER_ID: &str = "x-posthouse-broker-id";

/// Brokers in a path at most.
pub const HOPS_MAX: usize = 16;

/// Bytes of the longest path.
pub const PATH_BYTES_MAX: usize = HOPS_MAX * 17 - 1;

/// The identity of a virtual host of a broker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BrokerId(pub u64);

impl BrokerId {
    /// Derives an identity. The node's name separates machines whose data directories are copies of one image.
    pub fn new(store: u64, node: &str, vhost: &str) -> Self {
        // FNV-1a, because the result must be the same in every release.
        let mut hasher = FnvHasher::default();
        for part in [&store.to_be_bytes()[..], node.as_bytes(), &[0], vhost.as_bytes()] {
            hasher.write(part);
        }
        Self(hasher.finish())
    }

    /// Reads an identity as it is displayed.
    pub fn read(text: &str) -> Option<Self> {
        u64::from_str_radix(text, 16).ok().map(Self)
    }
}

impl fmt::Display for BrokerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Why a message is not forwarded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stop {
    /// The next broker has had it, or this one has forwarded it before.
    Loop,
    /// Its path would exceed [`HOPS_MAX`].
    TooFar,
    /// Its user properties leave no capacity for the path.
    TooManyProperties,
}

/// Writes the path that a message has after a hop. Brokers other than Posthouse have no identity.
pub(super) fn extend(
    path: &str,
    from: Option<BrokerId>,
    to: Option<BrokerId>,
    out: &mut String,
) -> Result<(), Stop> {
    // A message that leaves `from` for the second time has returned to it through a broker without an identity.
    if path.split(',').filter_map(BrokerId::read).any(|passed| [from, to].contains(&Some(passed))) {
        return Err(Stop::Loop);
    }
    out.clear();
    out.push_str(path);
    if let Some(from) = from {
        // Writing to a string cannot fail.
        let _ = write!(out, "{}{from}", if path.is_empty() { "" } else { "," });
    }
    if out.len() > PATH_BYTES_MAX { Err(Stop::TooFar) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_ends_at_a_broker_that_it_has_or_at_its_limit() {
        let (mut path, mut next) = (String::new(), String::new());
        let id = |number: usize| Some(BrokerId(number as u64));
        for hop in 0..HOPS_MAX {
            assert_eq!(extend(&path, id(hop), id(hop + 1), &mut next), Ok(()));
            path.clone_from(&next);
        }
        assert_eq!(extend(&path, id(HOPS_MAX), id(3), &mut next), Err(Stop::Loop));
        assert_eq!(extend(&path, id(3), None, &mut next), Err(Stop::Loop));
        assert_eq!(extend(&path, id(HOPS_MAX), None, &mut next), Err(Stop::TooFar));
    }

    #[test]
    fn identities_differ_by_store_node_and_virtual_host() {
        let id = BrokerId::new(1, "a", "/");
        assert_eq!(id.to_string(), "70c294d5894a8c8c", "the same in every release");
        assert_eq!(BrokerId::read(&id.to_string()), Some(id));
        assert!(
            ![BrokerId::new(2, "a", "/"), BrokerId::new(1, "b", "/"), BrokerId::new(1, "a", "v")]
                .contains(&id)
        );
    }
}
