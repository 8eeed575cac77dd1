//! Tracks which virtual hosts have clients with node-local queues.

use std::collections::HashMap;

use posthouse_model::name::Name;

/// Such clients by virtual host.
#[derive(Debug, Default)]
pub(crate) struct Listeners {
    vhosts: HashMap<Name, OfVhost>,
    /// The epochs at which virtual hosts were searched for persistent sessions.
    pub(super) searched_at: HashMap<Name, u64>,
}

#[derive(Debug)]
struct OfVhost {
    clients: usize,
    /// The position of definitions from which other nodes forward their messages.
    forwarded_from: u64,
}

impl Listeners {
    /// Counts a client that arrives at a position of definitions. Returns the position that it must wait for, which is
    /// that of the first client.
    pub(crate) fn add(&mut self, vhost: &Name, position: u64) -> u64 {
        let known =
            self.vhosts.entry(vhost.clone()).or_insert(OfVhost { clients: 0, forwarded_from: position });
        known.clients += 1;
        known.forwarded_from
    }

    /// Counts a client that leaves. Returns whether it was the last.
    pub(crate) fn remove(&mut self, vhost: &Name) -> bool {
        let Some(known) = self.vhosts.get_mut(vhost) else { return false };
        known.clients -= 1;
        known.clients == 0 && self.vhosts.remove(vhost).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_wait_for_the_position_of_the_first_one_that_is_still_in_force() {
        let (mut listeners, vhost) = (Listeners::default(), Name::truncated("/"));
        assert_eq!([listeners.add(&vhost, 5), listeners.add(&vhost, 9)], [5, 5]);
        assert_eq!([(); 3].map(|()| listeners.remove(&vhost)), [false, true, false]);
        assert_eq!(listeners.add(&vhost, 12), 12);
    }
}
