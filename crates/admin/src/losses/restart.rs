//! What a restart of this node loses.

use posthouse_node::broker::Broker;
use posthouse_queue::backlog::Backlog;
use posthouse_queue::chunks::Persistence;

use super::{Loss, named};

/// Counts the messages of this node that are not kept on disk.
pub fn transient_messages(broker: &Broker) -> Vec<Loss> {
    let mut losses = Vec::new();
    for vhost in broker.vhosts().list() {
        for queue in vhost.queues() {
            let count = queue.lock().machine.queue().map_or(0, |queue| {
                // Planning turns the open tails of transient messages into chunks.
                queue.plan_persisting(&mut Vec::new());
                let chunks = queue.backlogs().flat_map(Backlog::held);
                let transient = chunks.filter(|held| held.persistence == Persistence::Transient);
                transient.map(|held| u64::from(held.live)).sum::<u64>()
            });
            if count > 0 {
                let of = named("queue", &queue.definition.name, vhost.name());
                losses.push(Loss::new(count, "transient messages", of));
            }
        }
    }
    losses
}
