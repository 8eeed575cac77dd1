//! Connections whose clients have not logged in. Silent ones from one address can neither lock out other clients nor
//! hold much memory. Clients that have logged in do not count, so many may share an address.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use posthouse_model::sync::Mutex;

/// Limit of pending logins: each takes memory, more so with TLS.
const PENDING_MAX: usize = 10_000;

/// Counts the connections of a server's listeners whose clients have not logged in.
#[derive(Debug, Default)]
pub struct PendingLogins(Mutex<Counts>);

#[derive(Debug, Default)]
struct Counts {
    all: usize,
    by_source: HashMap<IpAddr, usize>,
}

/// A connection whose client has not logged in, until this is dropped.
#[derive(Debug)]
pub struct PendingLogin {
    source: IpAddr,
    of: Arc<PendingLogins>,
}

impl PendingLogins {
    /// Counts a new connection. Returns none when its source has as many already as the server can still accept, of
    /// which `free` is the number: however many a source opens, it leaves as many to others.
    pub fn add(self: &Arc<Self>, source: IpAddr, free: usize) -> Option<PendingLogin> {
        let source = network(source);
        let mut counts = self.0.lock();
        let free = free.min(PENDING_MAX - counts.all);
        let own = counts.by_source.get(&source).copied().unwrap_or_default();
        if own >= free {
            return None;
        }
        counts.all += 1;
        counts.by_source.insert(source, own + 1);
        Some(PendingLogin { source, of: self.clone() })
    }
}

impl Drop for PendingLogin {
    fn drop(&mut self) {
        let mut counts = self.of.0.lock();
        counts.all -= 1;
        if let Some(own) = counts.by_source.get_mut(&self.source) {
            *own -= 1;
            if *own == 0 {
                counts.by_source.remove(&self.source);
            }
        }
    }
}

/// The part of an address that identifies one client: for IPv6, where every client has many addresses, the first half.
pub(super) fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Opens as many connections from an address as are accepted.
    fn open(pending: &Arc<PendingLogins>, address: &str, sockets: usize) -> Vec<PendingLogin> {
        let mut opened = Vec::new();
        loop {
            let free = sockets - pending.0.lock().all;
            match pending.add(address.parse().unwrap(), free) {
                Some(one) => opened.push(one),
                None => return opened,
            }
        }
    }

    #[test]
    fn silent_connections_from_one_address_leave_sockets_to_others() {
        let pending = Arc::new(PendingLogins::default());
        let first = open(&pending, "10.0.0.1", 1_000);
        assert_eq!(first.len(), 500);
        let second = open(&pending, "10.0.0.2", 1_000);
        assert_eq!(second.len(), 250);
        drop(first);
        assert_eq!(open(&pending, "::ffff:10.0.0.2", 1_000).len(), 250, "the same address");
        drop(second);
        assert!(pending.0.lock().all == 0 && pending.0.lock().by_source.is_empty());
    }

    #[test]
    fn memory_is_bounded_however_many_sockets_there_are() {
        let pending = Arc::new(PendingLogins::default());
        let from_one_network = open(&pending, "2001:db8::1", usize::MAX);
        assert_eq!(from_one_network.len(), PENDING_MAX / 2);
        assert_eq!(open(&pending, "2001:db8::2", usize::MAX).len(), 0, "the same network");
        assert_eq!(open(&pending, "2001:db8:0:1::1", usize::MAX).len(), PENDING_MAX / 4);
    }
}
