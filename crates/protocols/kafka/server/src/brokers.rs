//! The nodes as Kafka's brokers. A broker's id is the node's number, which is 0 for a standalone broker.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use posthouse_node::broker::Broker;
use posthouse_node::broker::advertised::{Arrival, NodeAddress};
use posthouse_node::log::{Leader, Log};
use posthouse_vhosts::connection::reply::Reply;
use tokio::time::sleep;

/// How long Metadata lists a node after its last answer.
const LISTED_AFTER_ANSWER: Duration = Duration::from_secs(15);
const WATCH_INTERVAL: Duration = Duration::from_secs(2);

/// How long after a start Metadata waits for the first answers of the other nodes, and how often it asks them.
const FIRST_ANSWER_TIME: Duration = Duration::from_secs(5);
const FIRST_ANSWER_INTERVAL: Duration = Duration::from_millis(100);

/// A node, and where a client reaches it.
#[derive(Clone, Debug)]
pub(super) struct Node {
    pub(super) id: i32,
    pub(super) host: String,
    pub(super) port: i32,
    /// Its zone.
    pub(super) rack: Option<String>,
}

/// The nodes as the client of one connection is to see them.
#[derive(Clone, Debug)]
pub(super) struct Brokers {
    pub(super) broker: Arc<Broker>,
    pub(super) arrival: Arrival,
}

impl Brokers {
    pub(super) fn own_id(&self) -> i32 {
        self.broker.nodes().own.0.into()
    }

    /// Returns the id of the node with this name.
    pub(super) fn id_of(&self, name: &str) -> Option<i32> {
        if name == self.broker.settings().node_name {
            return Some(self.own_id());
        }
        self.broker
            .nodes()
            .names
            .iter()
            .find(|(_, known)| known.as_str() == name)
            .map(|(number, _)| number.0.into())
    }

    /// Returns the id of the node that leads a stream, if one is known.
    pub(super) fn leader_id(&self, log: &Log) -> Option<i32> {
        match log.leader() {
            Leader::Here => Some(self.own_id()),
            Leader::Node(name) => self.id_of(&name),
            Leader::Unknown => None,
        }
    }

    /// Returns the nodes that accept clients now, this one first.
    pub(super) fn list(&self) -> Reply<Vec<Node>> {
        let brokers = self.clone();
        let addresses = self.broker.node_addresses(&self.arrival);
        addresses
            .map(move |addresses| addresses.into_iter().map(|address| brokers.node_at(address)).collect())
    }

    /// Adds the nodes that have only just gone, as Kafka lists a broker until its session ends. A transactional
    /// producer of librdkafka waits for ever if the coordinator of its group is no longer listed when it looks for it.
    pub(super) fn with_departed(&self, nodes: &[Node]) -> Vec<Node> {
        self.with_those_seen(nodes, LISTED_AFTER_ANSWER)
    }

    /// Adds the nodes that have served clients within this time.
    pub(super) fn with_those_seen(&self, nodes: &[Node], within: Duration) -> Vec<Node> {
        let recent = self.broker.recent_addresses(&self.arrival, within);
        let recent = recent.into_iter().map(|address| self.node_at(address));
        let departed = recent.filter(|recent| nodes.iter().all(|node| node.id != recent.id));
        nodes.iter().cloned().chain(departed).collect()
    }

    /// Waits until this node, which serves clients `since` then, has the addresses of all others, but not for long.
    /// When nodes start together, the first would otherwise make its clients discard the rest.
    pub(super) async fn until_all_known(&self, since: Instant) {
        while since.elapsed() < FIRST_ANSWER_TIME {
            let nodes = self.list().await;
            if self.with_departed(&nodes).len() > self.broker.nodes().others().count() {
                return;
            }
            sleep(FIRST_ANSWER_INTERVAL).await;
        }
    }

    /// Keeps asking the other nodes, so that this one knows of a departure even if no client has asked before.
    pub(super) async fn watch(broker: Weak<Broker>, kind: &'static str) {
        while let Some(asking) = broker.upgrade().map(|it| it.node_addresses(&Arrival::at(kind))) {
            asking.await;
            sleep(WATCH_INTERVAL).await;
        }
    }

    fn node_at(&self, address: NodeAddress) -> Node {
        Node {
            id: address.number.into(),
            rack: self.broker.membership().and_then(|membership| membership.zone_of(&address.node)),
            host: address.host,
            port: address.port.into(),
        }
    }

    /// Returns the node that leads a stream, if it accepts clients.
    pub(super) fn leader_of(&self, log: &Log) -> Reply<Option<Node>> {
        let leader = self.leader_id(log);
        self.list().map(move |nodes| nodes.into_iter().find(|node| Some(node.id) == leader))
    }

    /// Returns what tells this cluster from others.
    pub(super) fn cluster_id(&self) -> String {
        let of_cluster = self.broker.membership().map(|membership| membership.identity().id.clone());
        of_cluster.unwrap_or_else(|| self.broker.cluster_name())
    }
}
