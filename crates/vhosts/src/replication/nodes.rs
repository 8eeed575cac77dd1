//! The broker's view of the other cluster nodes: data and notification interfaces. The logic is in `shared`.

use std::collections::BTreeSet;

use posthouse_cluster::RecoveredGroup;
use posthouse_cluster::features::Feature;
use posthouse_cluster::membership::first_member::{FIRST, STANDALONE};
pub use posthouse_cluster::membership::removal::{Removal, RemovalPlan};
use posthouse_model::ids::QueueId;
use posthouse_model::name::Name;

/// The bit offset of a node's number in the ids of its queues.
const NODE_SHIFT: u32 = 40;

/// The number of a node in its cluster, from 1; 0 for a standalone broker.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct NodeNumber(pub u16);

impl NodeNumber {
    /// The node that created a queue.
    pub fn of(id: QueueId) -> Self {
        Self((id.without_backlog().0 >> NODE_SHIFT) as u16)
    }

    /// The first id of its queues.
    pub fn first_id(self) -> u64 {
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
    pub fn has_only_first_member(&self) -> bool {
        self.names.len() == 1 && self.former == [(NodeNumber(STANDALONE), NodeNumber(FIRST))]
    }

    /// Whether a node has this name.
    pub fn has(&self, name: &Name) -> bool {
        self.names.iter().any(|(_, known)| known == name)
    }

    /// All nodes except this one.
    pub fn others(&self) -> impl Iterator<Item = &(NodeNumber, Name)> {
        self.names.iter().filter(|(number, _)| *number != self.own)
    }

    /// Returns the node that owns the queues created by `node`: that node, unless it was replaced.
    pub fn heir_of(&self, node: NodeNumber) -> NodeNumber {
        self.former.iter().find(|(former, _)| *former == node).map_or(node, |(_, heir)| *heir)
    }

    /// The name of another node that a queue belongs to; `None` for this node's own.
    pub fn home_of(&self, id: QueueId) -> Option<Name> {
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

/// What all nodes say about their cluster, whichever nodes join or leave.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterIdentity {
    /// Tells it from all other clusters.
    pub id: String,
    /// Its name unless one is set: that of its first node.
    pub default_name: String,
}

/// Changes the nodes of the cluster.
pub trait Membership: Send + Sync + 'static {
    /// Reports a committed change of members or placement: see `members`.
    fn changed(&self);

    /// Gives the data directory the format of a node with replicated scheduled messages.
    fn require_shared_schedules(&self);

    /// The highest version of the links that all nodes are known to support.
    fn common_protocol(&self) -> u16;

    /// Whether all nodes are known to have a feature.
    fn all_have(&self, feature: Feature) -> bool {
        feature.is_in(self.common_protocol())
    }

    /// The replicas of each group of the usual size; `None` for one on every node.
    fn usual_replicas(&self) -> Option<usize>;

    /// The nodes that begin a new replication group, by id.
    fn founders(&self) -> BTreeSet<u64>;

    /// The node that leads the definitions, if this one knows any.
    fn leader_of_definitions(&self) -> Option<NodeNumber>;

    /// The cluster's id and name. The node must have caught up with the definitions.
    fn identity(&self) -> &ClusterIdentity;

    /// Whether this node's replica of the definitions has failed, and does not run again yet.
    fn have_definitions_failed(&self) -> bool;

    /// Whether the definitions would lack a majority without this node, if another one counts only if it `takes_over`.
    fn do_definitions_need_this_node(&self, takes_over: &dyn Fn(&str) -> bool) -> bool;

    /// Removes nodes that are lost for good, and recovers the groups that have no majority without them. Blocks until
    /// all groups have a leader, and returns the recovered ones, each with the name of its surviving node.
    ///
    /// # Errors
    /// That is not safe now; the reason is one line. The call can be repeated.
    fn force_forget(
        &self,
        nodes: &[String],
        removal: Removal,
    ) -> Result<Vec<(RecoveredGroup, String)>, String>;

    /// Takes only the first step of [`Removal::WithoutMajority`], which a node can do while it starts: the remaining
    /// nodes refuse these ones, and continue the definitions without them.
    ///
    /// # Errors
    /// As [`Self::force_forget`].
    fn recover_definitions(&self, nodes: &[String]) -> Result<(), String>;

    /// Describes the removal of stopped nodes, and changes nothing.
    ///
    /// # Errors
    /// The removal would be refused; the reason is one line.
    fn plan_removal(&self, nodes: &[String], removal: Removal) -> Result<RemovalPlan, String>;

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
