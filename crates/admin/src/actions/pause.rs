//! Pauses queues: they accept messages but deliver none until they are resumed.

use std::sync::Arc;

use posthouse_node::actions::{AdminError, find_vhost};
use posthouse_node::broker::Broker;
use posthouse_node::cluster::requests::queue_command::{QueueCommand, on_leader};
use posthouse_queue::delivery::consumers::ConsumerId;
use posthouse_vhosts::definitions::records;
use posthouse_vhosts::monitoring::events::declarations::queue_fields;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::update::update;
use posthouse_vhosts::vhost::VirtualHost;
use serde::{Deserialize, Serialize};

/// Pauses or resumes a queue. Consumers stay, and delivered messages can be acknowledged. A durable queue is still
/// paused after a restart.
///
/// # Errors
/// The virtual host or the queue does not exist, its leader does not answer, or the change cannot be stored.
pub fn set_paused(broker: &Broker, vhost: &str, name: &str, paused: bool) -> Result<(), AdminError> {
    if on_leader(broker, vhost, name, &SetPaused(paused))?
        && let Some(queue) = find_vhost(broker.vhosts(), vhost)?.find_queue(name)
    {
        let event = if paused { "queue.paused" } else { "queue.resumed" };
        broker.events().emit(event, |fields| queue_fields(fields, &queue));
    }
    Ok(())
}

/// Pauses or resumes a queue, and tells whether that is a change.
#[derive(Serialize, Deserialize)]
struct SetPaused(bool);

impl QueueCommand for SetPaused {
    const NAME: &str = "set_paused";
    type Output = bool;

    fn run(
        &self,
        broker: &Broker,
        vhost: &VirtualHost,
        queue: &Arc<QueueHandle>,
    ) -> Result<bool, AdminError> {
        let Self(paused) = *self;
        // Under the virtual host's lock, so that a deleted queue is not stored again.
        let changes = vhost.change(|_| {
            let mut state = queue.lock();
            let changes = !state.deleted && std::mem::replace(&mut state.setup.paused, paused) != paused;
            if changes && queue.definition.durable {
                broker.store().persist(vec![records::put_queue(queue.id, &queue.definition, &state.setup)]);
            }
            changes
        });
        if !changes {
            return Ok(false);
        }
        broker.store().meta().flush()?;
        update(broker.services(), queue, |state, effects| match paused {
            true => {
                let consumers: Vec<ConsumerId> = state.machine.consumers().iter().map(|(id, _)| id).collect();
                consumers.into_iter().for_each(|id| state.machine.block(id, &mut effects.consumers));
            }
            // Each consumer takes messages if it has credit.
            false => {
                let consumers = state.machine.consumers().iter();
                effects.consumers.extend(consumers.map(|(_, consumer)| consumer.waker.clone()));
            }
        });
        Ok(true)
    }
}

/// Registers the handler of this module's command.
pub(crate) fn serve_commands(broker: &Arc<Broker>) {
    SetPaused::serve(broker);
}
