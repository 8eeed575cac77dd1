//! What a restart of this node loses.

use posthouse_node::broker::Broker;
use posthouse_queue::chunks::Persistence;

use super::{Loss, named};

/// Counts the messages of this node that are not kept on disk.
pub fn transient_messages(broker: &Broker) -> Vec<Loss> {
    let mut losses = Vec::new();
    for vhost in broker.vhosts().list() {
        for queue in vhost.queues() {
            let blocks = queue.lock().machine.queue().map(|queue| {
                queue.close_transient_tails();
                queue.blocks()
            });
            let chunks = blocks.iter().flat_map(|blocks| blocks.chunks());
            let transient = chunks.filter(|held| held.persistence == Persistence::Transient);
            let count: u64 = transient.map(|held| u64::from(held.live)).sum();
            if count > 0 {
                let of = named("queue", &queue.definition.name, vhost.name());
                losses.push(Loss::new(count, "transient messages", of));
            }
        }
    }
    losses
}
