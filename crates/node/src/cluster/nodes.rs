//! The broker's view of the other cluster nodes: data and notification interfaces. The logic is in `shared`.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use posthouse_cluster::membership::first_member::{FIRST, STANDALONE};
use posthouse_model::ids::QueueId;
use posthouse_model::name::Name;
use posthouse_model::sync::Mutex;

use crate::queue::handle::QueueHandle;
use crate::session::waker::SessionWaker;

/// The bit offset of a node's number in the ids of its queues.
const NODE_SHIFT: u32 = 40;

/// The number of a node in its cluster, from 1; 0 for a standalone broker.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct NodeNumber(pub u16);

impl NodeNumber {
    /// The node that created a queue.
    pub(crate) fn of(id: QueueId) -> Self {
        Self((id.without_backlog().0 >> NODE_SHIFT) as u16)
    }

    /// The first id of its queues.
    pub(crate) fn first_id(self) -> u64 {
        (u64::from(self.0) << NODE_SHIFT) + 1
    }
}

/// The names of a cluster's nodes by their numbers, and which of them this one is.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Nodes {
    /// This node.
    pub own: NodeNumber,
    /// All nodes.
    pub names: Vec<(NodeNumber, Name)>,
    /// Departed nodes, each with the replacement that inherited its queues.
    pub former: Vec<(NodeNumber, NodeNumber)>,
}

impl Nodes {
    /// Whether the only node is a broker that has run alone before.
    pub(crate) fn has_only_first_member(&self) -> bool {
        self.names.len() == 1 && self.former == [(NodeNumber(STANDALONE), NodeNumber(FIRST))]
    }

    /// Whether a node has this name.
    pub(crate) fn has(&self, name: &Name) -> bool {
        self.names.iter().any(|(_, known)| known == name)
    }

    /// All nodes except this one.
    pub(crate) fn others(&self) -> impl Iterator<Item = &(NodeNumber, Name)> {
        self.names.iter().filter(|(number, _)| *number != self.own)
    }

    /// Returns the node that owns the queues created by `node`: that node, unless it was replaced.
    pub(crate) fn heir_of(&self, node: NodeNumber) -> NodeNumber {
        self.former.iter().find(|(former, _)| *former == node).map_or(node, |(_, heir)| *heir)
    }

    /// The name of another node that a queue belongs to; `None` for this node's own.
    pub(crate) fn home_of(&self, id: QueueId) -> Option<Name> {
        let node = self.heir_of(NodeNumber::of(id));
        if node == self.own || self.own == NodeNumber::default() {
            return None;
        }
        let name = self.names.iter().find(|(number, _)| *number == node).map(|(_, name)| name.clone());
        Some(name.unwrap_or_else(|| Name::truncated(&format!("node {}", node.0))))
    }
}

/// A virtual host, and the identifier of an MQTT client there.
pub type ClientName = (String, String);

/// Changes the nodes of the cluster.
pub trait Membership: Send + Sync + 'static {
    /// Reports a committed change of members or placement: see [`members`](crate::cluster::shared::members).
    fn changed(&self);

    /// Whether all nodes can have replicas of streams. If so, older ones are refused from now on.
    fn replicates_streams(&self) -> bool;

    /// Checks that all nodes can follow the replacement of a queue by a replicated one.
    ///
    /// # Errors
    /// One may not; the reason is one line.
    fn check_conversions(&self) -> Result<(), String>;

    /// Whether all nodes are known to be able to replicate scheduled messages.
    fn can_share_schedules(&self) -> bool;

    /// Refuses versions from now on that cannot, as other nodes and on this data directory.
    fn require_shared_schedules(&self);

    /// Whether the named node is still receiving its replicas.
    fn is_joining(&self, node: &str) -> bool;

    /// The zone of the named node, if it has one.
    fn zone_of(&self, node: &str) -> Option<String>;

    /// Removes a stopped node from the cluster. Blocks until that is done.
    ///
    /// # Errors
    /// The node cannot be removed; the reason is one line.
    fn forget(&self, node: &str) -> Result<(), String>;
}

/// The transport to other nodes.
pub trait Carrier: Send + Sync + 'static {
    /// Sends a batch of messages to a node and blocks for the response; `None` if there is none for now.
    fn carry(&self, node: &str, batch: Bytes) -> Option<Bytes>;
}

/// The threads that forward messages to the queues of other nodes, by node name.
pub(crate) struct Forwarding {
    pub(crate) carrier: Arc<dyn Carrier>,
    /// This node's boot number.
    pub(crate) boot: u32,
    threads: Mutex<HashMap<Name, Arc<Forwarder>>>,
}

impl Forwarding {
    pub(crate) fn new(carrier: Arc<dyn Carrier>, boot: u32) -> Self {
        Self { carrier, boot, threads: Mutex::default() }
    }

    /// Whether there is a thread for a node.
    pub(crate) fn knows(&self, node: &Name) -> bool {
        self.threads.lock().contains_key(node)
    }

    /// Registers the thread for a node.
    pub(crate) fn meet(&self, node: Name, thread: Arc<Forwarder>) {
        self.threads.lock().insert(node, thread);
    }

    /// Ends the threads of all nodes but these.
    pub(crate) fn keep(&self, nodes: &[Name]) {
        for (_, gone) in self.threads.lock().extract_if(|name, _| !nodes.contains(name)) {
            gone.is_retired.store(true, Ordering::Release);
            gone.waker.resume();
        }
    }

    /// Starts forwarding a queue's messages to `node`.
    pub(crate) fn add(&self, queue: Arc<QueueHandle>, node: &Name) {
        let forwarder = self.threads.lock().get(node).cloned();
        if let Some(forwarder) = forwarder {
            forwarder.new.lock().push(queue);
            forwarder.waker.resume();
        }
    }

    /// Wakes all threads.
    pub(crate) fn wake(&self) {
        self.threads.lock().values().for_each(|forwarder| forwarder.waker.resume());
    }
}

/// The handle for signalling a forwarding thread.
#[derive(Default)]
pub(crate) struct Forwarder {
    pub(crate) waker: Arc<SessionWaker>,
    new: Mutex<Vec<Arc<QueueHandle>>>,
    /// The node is permanently gone.
    is_retired: AtomicBool,
}

impl Forwarder {
    /// Whether the node is permanently gone, along with its queues.
    pub(crate) fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Acquire)
    }

    /// Queues that were added since the last call.
    pub(crate) fn take_new(&self) -> Vec<Arc<QueueHandle>> {
        std::mem::take(&mut *self.new.lock())
    }
}
