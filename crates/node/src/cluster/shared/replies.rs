//! Replies to callers on other nodes. The name of a queue behind `amq.rabbitmq.reply-to` identifies its node, and one
//! queue for each other node takes the replies to all callers there: no node need know a queue that may end with the
//! first reply.

use posthouse_model::field::FieldTable;
use posthouse_model::name::Name;
use posthouse_vhosts::queue::handle::{Machine, QueueDefinition};
use posthouse_vhosts::queue::setup::QueueSetup;
use posthouse_vhosts::replication::nodes::{NodeNumber, Nodes};
use posthouse_vhosts::vhost::replies::AFTER_NODE;
use posthouse_vhosts::vhost::{REPLY_QUEUE_PREFIX, VirtualHost};

use crate::broker::Broker;
use crate::broker::declare::unique_name;

/// The name of the queue behind the `amq.rabbitmq.reply-to` of one channel.
pub(crate) fn new_name(nodes: &Nodes) -> String {
    match nodes.own {
        NodeNumber(0) => unique_name(REPLY_QUEUE_PREFIX),
        NodeNumber(own) => unique_name(&format!("{REPLY_QUEUE_PREFIX}{own}{AFTER_NODE}")),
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
    use posthouse_vhosts::vhost::replies::node_of;

    use super::*;

    #[test]
    fn reply_queue_names_identify_their_node() {
        let of = |own| node_of(&new_name(&Nodes { own: NodeNumber(own), ..Nodes::default() }));
        assert_eq!(of(12), Some(NodeNumber(12)));
        assert_eq!(of(0), None);
        assert_eq!(node_of("12.orders"), None);
    }
}
