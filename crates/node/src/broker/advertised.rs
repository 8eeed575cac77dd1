//! The addresses that clients are told to connect to. Clients of the stream protocol and of Kafka ask any node where a
//! stream is led, and then connect to what the answer names.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use posthouse_model::name::Name;
use posthouse_model::sync::Mutex;
use serde::{Deserialize, Serialize};

use crate::admin::relay::{BRIEF_TIME, CallError, Command, SURVEY_TIME};
use crate::broker::Broker;
use crate::session::reply::Reply;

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
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Arrival {
    /// The kind of its listener, such as `stream` or `kafka/ssl`.
    pub kind: &'static str,
    /// The address that it has connected to; none for a Unix socket.
    pub local: Option<SocketAddr>,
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
    own: Mutex<BTreeMap<String, Advertisement>>,
    /// The last answer of each other node, which stands in for one that is late.
    others: Mutex<BTreeMap<(u16, &'static str), LastAnswer>>,
}

#[derive(Clone, Debug)]
struct LastAnswer {
    advertisement: Advertisement,
    /// The node's end of the cluster link.
    linked: Option<IpAddr>,
    at: Instant,
}

impl LastAnswer {
    fn address(&self, number: u16, node: Name, arrival: Arrival) -> Option<NodeAddress> {
        let (host, port) = self.advertisement.of_other(arrival.local.map(|local| local.ip()), self.linked)?;
        Some(NodeAddress { number, node, host, port })
    }
}

/// Asks a node for its listeners of a kind.
#[derive(Serialize, Deserialize)]
pub(crate) struct FindListeners(String);

impl Command for FindListeners {
    const NAME: &str = "find_listeners";
    const IS_BULKY: bool = false;
    type Output = Option<Advertisement>;
}

impl FindListeners {
    pub(crate) fn run(&self, broker: &Broker) -> Option<Advertisement> {
        let own = broker.advertised.own.lock().get(&self.0).cloned();
        own.filter(|_| !broker.connections().is_drained())
    }
}

impl Advertisement {
    /// Returns host and port for a client of this node.
    fn of_own(&self, local: Option<SocketAddr>) -> (String, u16) {
        let local = local.or(self.listeners.first().copied());
        let ip = local.map(|local| local.ip()).filter(|ip| !ip.is_unspecified());
        self.or(ip, local.map_or(0, |local| local.port()))
    }

    /// Returns host and port for a client that has reached another node at `arrived`. That node has its cluster link to
    /// this one at `linked`.
    fn of_other(&self, arrived: Option<IpAddr>, linked: Option<IpAddr>) -> Option<(String, u16)> {
        let is_local = |ip: IpAddr| ip.to_canonical().is_loopback();
        let listener = self.listeners.iter().min_by_key(|listener| is_local(listener.ip()))?;
        let ip = match listener.ip().is_unspecified() {
            // A node on the same machine has the same addresses.
            true => linked.filter(|ip| !is_local(*ip)).or(arrived),
            false => Some(listener.ip()),
        };
        Some(self.or(ip, listener.port()))
    }

    fn or(&self, ip: Option<IpAddr>, port: u16) -> (String, u16) {
        let found = || ip.map_or_else(|| "localhost".to_owned(), |ip| ip.to_canonical().to_string());
        (self.host.clone().unwrap_or_else(found), self.port.unwrap_or(port))
    }
}

impl Broker {
    /// Makes this node's listeners of a kind known, before they accept clients.
    pub fn advertise(&self, kind: &str, advertisement: Advertisement) {
        self.advertised.own.lock().insert(kind.to_owned(), advertisement);
    }

    /// Returns the address of this node for a client: where it has arrived, unless a setting says otherwise.
    pub fn own_address(&self, arrival: Arrival) -> NodeAddress {
        let own = self.advertised.own.lock().get(arrival.kind).cloned().unwrap_or_default();
        let (host, port) = own.of_own(arrival.local);
        NodeAddress {
            number: self.nodes().own.0,
            node: Name::truncated(&self.settings().node_name),
            host,
            port,
        }
    }

    /// Returns the addresses of all nodes for a client, this node's first. Nodes that are down, are drained or have no
    /// listener of that kind are left out.
    pub fn node_addresses(self: &Arc<Self>, arrival: Arrival) -> Reply<Vec<NodeAddress>> {
        let (own, nodes) = (self.own_address(arrival), self.nodes());
        let others = nodes.others().map(|(number, node)| self.address_of(number.0, node.clone(), arrival));
        let others = join_all(others);
        Reply::new(async move { [own].into_iter().chain(others.await.into_iter().flatten()).collect() })
    }

    /// Returns the other nodes that [`Self::node_addresses`] has found within this time, whether they still run or not.
    pub fn recent_addresses(&self, arrival: Arrival, within: Duration) -> Vec<NodeAddress> {
        let (nodes, others) = (self.nodes(), self.advertised.others.lock());
        let recent = nodes.others().filter_map(|(number, node)| {
            let last = others.get(&(number.0, arrival.kind)).filter(|last| last.at.elapsed() < within)?;
            last.address(number.0, node.clone(), arrival)
        });
        recent.collect()
    }

    fn address_of(self: &Arc<Self>, number: u16, node: Name, arrival: Arrival) -> Reply<Option<NodeAddress>> {
        let (broker, key) = (self.clone(), (number, arrival.kind));
        let last = self.advertised.others.lock().get(&key).cloned();
        let timeout = if last.is_some() { SURVEY_TIME } else { BRIEF_TIME };
        self.call_within(&node, &FindListeners(arrival.kind.to_owned()), timeout).map(move |answer| {
            let advertisement = match answer {
                Ok(advertisement) => advertisement?,
                Err(CallError::TimedOut(_)) => return last?.address(number, node, arrival),
                Err(_) => return None,
            };
            let linked = broker.requests.get().and_then(|requests| requests.ip_of(&node));
            let answer = LastAnswer { advertisement, linked, at: Instant::now() };
            broker.advertised.others.lock().insert(key, answer.clone());
            answer.address(number, node, arrival)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listening(addresses: &[&str]) -> Advertisement {
        let listeners = addresses.iter().map(|address| address.parse().unwrap()).collect();
        Advertisement { listeners, ..Advertisement::default() }
    }

    #[test]
    fn own_address_is_where_the_client_arrived_unless_it_is_set() {
        let (all, arrived) = (listening(&["[::]:5552"]), "[::ffff:10.0.0.1]:5553".parse().ok());
        assert_eq!(all.of_own(arrived), ("10.0.0.1".to_owned(), 5553));
        assert_eq!(all.of_own(None), ("localhost".to_owned(), 5552));
        let set = Advertisement { host: Some("a.example".to_owned()), port: Some(1), ..all };
        assert_eq!(set.of_own(arrived), ("a.example".to_owned(), 1));
    }

    #[test]
    fn wildcard_of_another_node_becomes_a_reachable_address() {
        let [arrived, linked, loopback] = ["10.0.0.1", "10.0.0.2", "127.0.0.1"].map(|ip| ip.parse().ok());
        let all = listening(&["127.0.0.1:1", "0.0.0.0:2"]);
        assert_eq!(all.of_other(arrived, linked), Some(("10.0.0.2".to_owned(), 2)));
        assert_eq!(all.of_other(arrived, loopback), Some(("10.0.0.1".to_owned(), 2)));
        assert_eq!(listening(&["10.0.0.3:3"]).of_other(arrived, linked), Some(("10.0.0.3".to_owned(), 3)));
        assert_eq!(listening(&[]).of_other(arrived, linked), None);
    }
}
