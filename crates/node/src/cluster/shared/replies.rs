//! Replies to callers on other nodes. The name of a queue behind `amq.rabbitmq.reply-to` identifies its node, and one
//! queue for each other node takes the replies to all callers there: no node need know a queue that may end with the
//! first reply.

use posthouse_model::field::FieldTable;
use posthouse_model::ids::QueueId;
use posthouse_model::name::Name;

use crate::broker::Broker;
use crate::broker::declare::unique_name;
use crate::cluster::nodes::{NodeNumber, Nodes};
use crate::queue::handle::{Machine, QueueDefinition, QueueHandle};
use crate::queue::setup::QueueSetup;
use crate::vhost::{Inner, REPLY_QUEUE_PREFIX, VirtualHost};

/// Ends the node's number in a name. The rest of the name has none.
const AFTER_NODE: char = '.';

/// The name of the queue behind the `amq.rabbitmq.reply-to` of one channel.
pub(crate) fn new_name(nodes: &Nodes) -> String {
    match nodes.own {
        NodeNumber(0) => unique_name(REPLY_QUEUE_PREFIX),
        NodeNumber(own) => unique_name(&format!("{REPLY_QUEUE_PREFIX}{own}{AFTER_NODE}")),
    }
}

/// The node of the caller whose reply queue has this name.
pub(crate) fn node_of(queue: &str) -> Option<NodeNumber> {
    let (node, _) = queue.strip_prefix(REPLY_QUEUE_PREFIX)?.split_once(AFTER_NODE)?;
    node.parse().ok().map(NodeNumber)
}

/// The node to whose callers a queue takes replies, if it is such a queue.
pub(crate) fn way_to(queue: &QueueHandle) -> Option<NodeNumber> {
    queue.definition.name.strip_prefix(REPLY_QUEUE_PREFIX)?.parse().ok().map(NodeNumber)
}

/// The virtual host of such a queue, by which the other node finds the callers.
pub(crate) fn vhost_of_way(queue: &QueueHandle) -> Option<Name> {
    way_to(queue).map(|_| queue.definition.vhost.clone())
}

impl Inner {
    /// The queue for replies to callers of another node.
    pub(crate) fn way_of_reply(&self, key: &str) -> Option<QueueId> {
        let node = node_of(key)?;
        self.replies.iter().find(|(other, _)| *other == node).map(|(_, queue)| *queue)
    }
}

impl Broker {
    /// Lets replies reach callers on the other nodes, once these are known.
    pub(crate) fn open_ways_of_replies(&self, vhost: &VirtualHost) {
        let nodes = self.nodes();
        if self.shards.get().is_none() {
            return;
        }
        for &(node, _) in nodes.others() {
            let definition = QueueDefinition {
                vhost: vhost.name().clone(),
                name: Name::truncated(&format!("{REPLY_QUEUE_PREFIX}{}", node.0)),
                durable: false,
                auto_delete: false,
                owner: None,
                group: None,
            };
            let setup = QueueSetup::declared(FieldTable::default());
            let queue = self.stand_in(self.store().next_queue_id(), definition, setup, Machine::default());
            vhost.change(|inner| {
                if inner.replies.iter().all(|(known, _)| *known != node) {
                    inner.replies.push((node, queue.id));
                    inner.reply_queues += 1;
                    inner.queues.insert(queue.id, queue.clone());
                }
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_queue_names_identify_their_node() {
        let of = |own| node_of(&new_name(&Nodes { own: NodeNumber(own), ..Nodes::default() }));
        assert_eq!(of(12), Some(NodeNumber(12)));
        assert_eq!(of(0), None);
        assert_eq!(node_of("12.orders"), None);
    }
}
