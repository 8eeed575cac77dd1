//! Operators' commands for the MQTT queues that only another node knows, such as those of non-persistent sessions.

use posthouse_model::errors::{BrokerError, Resource};
use posthouse_model::name::Name;
use posthouse_vhosts::monitoring::events;
use posthouse_vhosts::queue::role::QueueRole;

use crate::actions::Result;
use crate::broker::Broker;
use crate::broker::declare::DeleteIf;
use crate::cluster::all_nodes::Inquiry;
use crate::cluster::queues::as_leader::{Delete, Outcome, Purge, Target};
use crate::cluster::queues::callers::HasCaller;
use crate::cluster::requests::relay::Command;

/// Returns the other node that has a queue which this one does not know. Blocks.
#[inline]
pub fn node_of_unshared(broker: &Broker, vhost: &str, queue: &str) -> Option<Name> {
    if !broker.is_in_cluster() || !QueueRole::of(queue).is_local() {
        return None;
    }
    let question = HasCaller { vhost: vhost.to_owned(), queue: queue.to_owned() };
    Inquiry::of_others(broker, &question).answers().into_iter().find_map(|(node, has)| has.then_some(node))
}

/// Purges such a queue. Returns the number of its messages.
pub(crate) fn purge_unshared(broker: &Broker, vhost: &str, queue: &str) -> Result<u64> {
    change_unshared(broker, vhost, queue, Purge)
}

/// Deletes such a queue. Returns the number of its messages.
pub fn delete_unshared(broker: &Broker, vhost: &str, queue: &str, when: DeleteIf) -> Result<u64> {
    let (DeleteIf { unused, empty }, user) = (when, events::actor().map(|user| user.to_string()));
    change_unshared(broker, vhost, queue, |target| Delete { target, unused, empty, user })
}

fn change_unshared<C: Command<Output = Outcome>>(
    broker: &Broker,
    vhost: &str,
    queue: &str,
    command: impl FnOnce(Target) -> C,
) -> Result<u64> {
    let node = node_of_unshared(broker, vhost, queue).ok_or_else(|| BrokerError::no_queue(vhost, queue))?;
    let command = command(Target { vhost: vhost.to_owned(), queue: queue.to_owned(), id: None });
    let outcome = broker.call(&node, &command).wait().map_err(|error| error.on(&node))?;
    Ok(outcome.removed_from(Resource::queue(vhost, queue))?)
}
