//! What a restart of this node loses.

use posthouse_node::broker::Broker;

use super::{Loss, named};

/// Counts the messages of this node that are not kept on disk. In a long backlog that mixes them with persistent ones,
/// the number is an estimate.
pub fn transient_messages(broker: &Broker) -> Vec<Loss> {
    let mut losses = Vec::new();
    for vhost in broker.vhosts().list() {
        for queue in vhost.queues() {
            let sizes = queue.lock().machine.sizes(|location| location.len as usize).unwrap_or_default();
            if let count @ 1.. = sizes.all.messages.saturating_sub(sizes.persistent.messages) {
                let of = named("queue", &queue.definition.name, vhost.name());
                losses.push(Loss::new(count, "transient messages", of));
            }
        }
    }
    losses
}
