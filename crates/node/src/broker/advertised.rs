//! The addresses that clients are told to connect to. Clients of the stream protocol and of Kafka ask any node where a
//! stream is led, and then connect to what the answer names.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use posthouse_model::name::Name;
use posthouse_vhosts::connection::reply::Reply;
use serde::{Deserialize, Serialize};

use crate::broker::Broker;
use crate::broker::advertisements::LastAnswer;
pub use crate::broker::advertisements::{Advertisement, Arrival, NodeAddress};
use crate::cluster::requests::relay::{BRIEF_TIME, CallError, Command, SURVEY_TIME};

/// Asks a node for its listeners of a kind.
#[derive(Serialize, Deserialize)]
struct FindListeners(String);

impl Command for FindListeners {
    const NAME: &str = "find_listeners";
    const IS_BULKY: bool = false;
    type Output = Option<Advertisement>;
}

impl FindListeners {
    fn run(&self, broker: &Broker) -> Option<Advertisement> {
        let own = broker.advertised.own.lock().get(&self.0).cloned();
        own.filter(|_| !broker.connections().is_drained())
    }
}

impl Broker {
    /// Makes this node's listeners of a kind known, before they accept clients.
    pub fn advertise(&self, kind: &str, advertisement: Advertisement) {
        self.advertised.own.lock().insert(kind.to_owned(), advertisement);
    }

    /// Returns the address of this node for a client: where it has arrived, unless a setting says otherwise.
    pub fn own_address(&self, arrival: &Arrival) -> NodeAddress {
        let own = self.advertised.own.lock().get(arrival.kind).cloned().unwrap_or_default();
        let (host, port) = own.of_own(arrival);
        NodeAddress {
            number: self.nodes().own.0,
            node: Name::truncated(&self.settings().node_name),
            host,
            port,
        }
    }

    /// Returns the addresses of all nodes for a client, this node's first. Nodes that are down, are drained or have no
    /// listener of that kind are left out.
    pub fn node_addresses(self: &Arc<Self>, arrival: &Arrival) -> Reply<Vec<NodeAddress>> {
        let (own, nodes) = (self.own_address(arrival), self.nodes());
        let others =
            nodes.others().map(|(number, node)| self.address_of(number.0, node.clone(), arrival.clone()));
        let others = join_all(others);
        Reply::new(async move { [own].into_iter().chain(others.await.into_iter().flatten()).collect() })
    }

    /// Returns the other nodes that [`Self::node_addresses`] has found within this time, whether they still run or not.
    pub fn recent_addresses(&self, arrival: &Arrival, within: Duration) -> Vec<NodeAddress> {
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
                Err(CallError::TimedOut(_)) => return last?.address(number, node, &arrival),
                Err(_) => return None,
            };
            let linked = broker.requests.get().and_then(|requests| requests.ip_of(&node));
            let answer = LastAnswer { advertisement, linked, at: Instant::now() };
            broker.advertised.others.lock().insert(key, answer.clone());
            answer.address(number, node, &arrival)
        })
    }
}

/// Registers the handler of this module's command.
pub(crate) fn serve_commands(broker: &Arc<Broker>) {
    broker.serve_command(|broker, command: FindListeners| Ok(command.run(broker)));
}
