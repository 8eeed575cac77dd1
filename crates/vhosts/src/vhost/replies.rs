//! Finds the queue that carries direct replies to the callers of another node.

use posthouse_model::ids::QueueId;
use posthouse_model::name::Name;

use crate::queue::handle::QueueHandle;
use crate::replication::nodes::NodeNumber;
use crate::vhost::{Inner, REPLY_QUEUE_PREFIX};

/// Ends the node's number in a name. The rest of the name has none.
pub const AFTER_NODE: char = '.';

/// The node of the caller whose reply queue has this name.
pub fn node_of(queue: &str) -> Option<NodeNumber> {
    let (node, _) = queue.strip_prefix(REPLY_QUEUE_PREFIX)?.split_once(AFTER_NODE)?;
    node.parse().ok().map(NodeNumber)
}

/// The node to whose callers a queue takes replies, if it is such a queue.
pub fn way_to(queue: &QueueHandle) -> Option<NodeNumber> {
    queue.definition.name.strip_prefix(REPLY_QUEUE_PREFIX)?.parse().ok().map(NodeNumber)
}

/// The virtual host of such a queue, by which the other node finds the callers.
pub fn vhost_of_way(queue: &QueueHandle) -> Option<Name> {
    way_to(queue).map(|_| queue.definition.vhost.clone())
}

impl Inner {
    /// The queue for replies to callers of another node.
    pub(crate) fn way_of_reply(&self, key: &str) -> Option<QueueId> {
        let node = node_of(key)?;
        self.replies.iter().find(|(other, _)| *other == node).map(|(_, queue)| *queue)
    }
}
