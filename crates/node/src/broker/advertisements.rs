//! What a node knows of its own listeners and those of the other nodes, and the addresses that follow for a client.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use posthouse_model::name::Name;
use posthouse_model::sync::Mutex;
use serde::{Deserialize, Serialize};

/// The listeners of one kind on one node, and what its operator has set for them.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Advertisement {
    /// Where they listen.
    pub listeners: Vec<SocketAddr>,
    /// Replaces their IP addresses.
    pub host: Option<String>,
    /// Replaces their ports.
    pub port: Option<u16>,
}

/// How a client has reached this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Arrival {
    /// The kind of its listener, such as `stream` or `kafka/ssl`.
    pub kind: &'static str,
    /// The address that it has connected to; none for a Unix socket.
    pub local: Option<SocketAddr>,
    /// The host name that stands for that address.
    name: Option<Arc<str>>,
}

impl Arrival {
    /// An arrival at a listener of this kind, whose address is not known yet.
    pub fn at(kind: &'static str) -> Self {
        Self { kind, local: None, name: None }
    }

    /// Notes the host name in the client's TLS handshake, after `local`. A cluster's name may lead to any of its
    /// machines, so there the name counts only for a client on this machine.
    pub fn note_name(&mut self, name: &str, is_in_cluster: bool) {
        let is_local = self.local.is_some_and(|local| local.ip().to_canonical().is_loopback());
        self.name = (!is_in_cluster || is_local).then(|| name.into());
    }

    fn host_of(&self, ip: IpAddr) -> String {
        let is_called = self.local.is_some_and(|local| local.ip().to_canonical() == ip);
        self.name.as_deref().filter(|_| is_called).map_or_else(|| ip.to_string(), str::to_owned)
    }
}

/// Where a client reaches a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeAddress {
    /// The node's number in its cluster, from 1; 0 for a standalone broker.
    pub number: u16,
    /// The node's name.
    pub node: Name,
    /// A host name, or an IP address without brackets.
    pub host: String,
    /// The port.
    pub port: u16,
}

/// The advertisements that a node knows, by the kind of listener.
#[derive(Default, Debug)]
pub(crate) struct Advertised {
    pub(super) own: Mutex<BTreeMap<String, Advertisement>>,
    /// The last answer of each other node, which stands in for one that is late.
    pub(super) others: Mutex<BTreeMap<(u16, &'static str), LastAnswer>>,
}

#[derive(Clone, Debug)]
pub(super) struct LastAnswer {
    pub(super) advertisement: Advertisement,
    /// The node's end of the cluster link.
    pub(super) linked: Option<IpAddr>,
    pub(super) at: Instant,
}

impl LastAnswer {
    pub(super) fn address(&self, number: u16, node: Name, arrival: &Arrival) -> Option<NodeAddress> {
        let (host, port) = self.advertisement.of_other(arrival, self.linked)?;
        Some(NodeAddress { number, node, host, port })
    }
}

impl Advertisement {
    /// Returns host and port for a client of this node.
    pub(super) fn of_own(&self, arrival: &Arrival) -> (String, u16) {
        let local = arrival.local.or(self.listeners.first().copied());
        let ip = local.map(|local| local.ip()).filter(|ip| !ip.is_unspecified());
        self.or(arrival, ip, local.map_or(0, |local| local.port()))
    }

    /// Returns host and port for a client that has reached another node. That node has its cluster link to
    /// this one at `linked`.
    fn of_other(&self, arrival: &Arrival, linked: Option<IpAddr>) -> Option<(String, u16)> {
        let is_local = |ip: IpAddr| ip.to_canonical().is_loopback();
        let listener = self.listeners.iter().min_by_key(|listener| is_local(listener.ip()))?;
        let ip = match listener.ip().is_unspecified() {
            // A node on the same machine has the same addresses.
            true => linked.filter(|ip| !is_local(*ip)).or(arrival.local.map(|local| local.ip())),
            false => Some(listener.ip()),
        };
        Some(self.or(arrival, ip, listener.port()))
    }

    fn or(&self, arrival: &Arrival, ip: Option<IpAddr>, port: u16) -> (String, u16) {
        let found = || ip.map_or_else(|| "localhost".to_owned(), |ip| arrival.host_of(ip.to_canonical()));
        (self.host.clone().unwrap_or_else(found), self.port.unwrap_or(port))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listening(addresses: &[&str]) -> Advertisement {
        let listeners = addresses.iter().map(|address| address.parse().unwrap()).collect();
        Advertisement { listeners, ..Advertisement::default() }
    }

    fn arrival(local: &str) -> Arrival {
        Arrival { local: local.parse().ok(), ..Arrival::at("stream") }
    }

    #[test]
    fn name_of_the_handshake_is_advertised_unless_it_may_lead_to_another_node() {
        for (local, is_in_cluster, host) in
            [("10.0.0.1:1", false, "mq"), ("10.0.0.1:1", true, "10.0.0.1"), ("127.0.0.1:1", true, "mq")]
        {
            let mut arrived = arrival(local);
            arrived.note_name("mq", is_in_cluster);
            assert_eq!(listening(&[local]).of_own(&arrived).0, host);
            assert_eq!(listening(&["10.0.0.2:1"]).of_other(&arrived, None).unwrap().0, "10.0.0.2");
        }
    }

    #[test]
    fn own_address_is_where_the_client_arrived_unless_it_is_set() {
        let (all, arrived) = (listening(&["[::]:5552"]), &arrival("[::ffff:10.0.0.1]:5553"));
        assert_eq!(all.of_own(arrived), ("10.0.0.1".to_owned(), 5553));
        assert_eq!(all.of_own(&Arrival::at("stream")), ("localhost".to_owned(), 5552));
        let set = Advertisement { host: Some("a.example".to_owned()), port: Some(1), ..all };
        assert_eq!(set.of_own(arrived), ("a.example".to_owned(), 1));
    }

    #[test]
    fn wildcard_of_another_node_becomes_a_reachable_address() {
        let arrived = &arrival("10.0.0.1:1");
        let [linked, loopback] = ["10.0.0.2", "127.0.0.1"].map(|ip| ip.parse().ok());
        let all = listening(&["127.0.0.1:1", "0.0.0.0:2"]);
        assert_eq!(all.of_other(arrived, linked), Some(("10.0.0.2".to_owned(), 2)));
        assert_eq!(all.of_other(arrived, loopback), Some(("10.0.0.1".to_owned(), 2)));
        assert_eq!(listening(&["10.0.0.3:3"]).of_other(arrived, linked), Some(("10.0.0.3".to_owned(), 3)));
        assert_eq!(listening(&[]).of_other(arrived, linked), None);
    }
}
