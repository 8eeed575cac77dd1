//! The lifetime of the queue of a shared MQTT subscription: it exists while a session has that subscription.
//!
//! A session records the subscription as a binding of its own queue, with the whole filter as the key. In a cluster
//! the other nodes are asked first (`mqtt/groups.rs`).

use posthouse_model::text::topic_keys;
use posthouse_queue::topology::{DestinationName, Topology};
use posthouse_vhosts::queue::handle::{QueueDefinition, QueueHandle};
use posthouse_vhosts::queue::mqtt_names::{OF_CLUSTER, QUEUE_PREFIX, SHARED, session_in};
use posthouse_vhosts::vhost::VirtualHost;

use crate::broker::Broker;

impl Broker {
    /// Deletes the queue of the shared subscription `filter`, unless it has a member or a consumer. In a cluster
    /// that takes a moment, after which `waiting` is dropped.
    pub fn remove_unused_mqtt_group(&self, vhost: &VirtualHost, filter: &str, waiting: impl Send + 'static) {
        self.end_mqtt_group(vhost, filter, waiting);
        let queue = vhost.find_queue(&format!("{QUEUE_PREFIX}{filter}"));
        let Some(queue) = queue.filter(|queue| queue.definition.group.is_none()) else { return };
        // The condition returns no error.
        let _ = self.remove_queue_if(vhost, &queue, |state, topology| {
            Ok(state.machine.consumers().is_empty() && !has_members(topology, &queue.definition))
        });
    }

    /// Deletes a queue at startup if it serves a group whose members ended with a crash. One with messages, which an
    /// earlier version may have kept for later members, is left to its expiry.
    pub(super) fn remove_abandoned_mqtt_group(&self, vhost: &VirtualHost, queue: &QueueHandle) {
        let is_empty = |_: &&str| queue.lock().machine.ready() == 0;
        if let Some(filter) = filter_of(&queue.definition).filter(is_empty) {
            self.remove_unused_mqtt_group(vhost, filter, ());
        }
    }
}

/// Returns the shared subscription that a queue serves; none for other queues.
pub(crate) fn filter_of(queue: &QueueDefinition) -> Option<&str> {
    let filter = queue.name.strip_prefix(QUEUE_PREFIX).filter(|rest| rest.starts_with(SHARED))?;
    if queue.group.is_some() { filter.strip_suffix(OF_CLUSTER) } else { Some(filter) }
}

/// Whether a queue serves a shared subscription that a session has.
pub(crate) fn has_members(topology: &Topology, queue: &QueueDefinition) -> bool {
    let Some(filter) = filter_of(queue) else { return false };
    let key = topic_keys::translate(filter);
    topology.queues_bound_by(&key).any(|member| session_in(member).is_some())
}

/// Returns the shared subscriptions that a session's queue records; none for other queues.
pub fn memberships(topology: &Topology, queue: &QueueHandle) -> Vec<String> {
    let name = &queue.definition.name;
    if session_in(name).is_none() {
        return Vec::new();
    }
    let bindings = topology.bindings_to(&DestinationName::Queue(name.clone()));
    let filters = bindings.iter().map(|binding| topic_keys::translate(&binding.routing_key));
    filters.filter(|filter| filter.starts_with(SHARED)).collect()
}
