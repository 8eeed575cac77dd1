//! MQTT sessions, derived from their queues: a disconnected session consists of nothing else.

use std::sync::Arc;

use posthouse_model::field::FieldValue;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::mqtt_names::{OF_BRIDGE, of_cluster, queue_name, session_in};
use posthouse_vhosts::vhost::VirtualHost;

use crate::broker::Broker;
use crate::mqtt::subscriptions;

/// Maximum number of queues per session.
pub const QUEUES: usize = 3;

/// Looks up the queues of a client's session, indexed by the number at the end of their names.
pub fn queues_of(vhost: &VirtualHost, client_id: &str) -> [Option<Arc<QueueHandle>>; QUEUES] {
    std::array::from_fn(|index| {
        let own = queue_name(client_id, index);
        vhost.find_queue(&own).or_else(|| vhost.find_queue(&of_cluster(own)))
    })
}

/// Returns the topic filters of a persistent session, or `None` if there is none. Never waits for other nodes.
pub fn filters(vhost: &Arc<VirtualHost>, client_id: &str) -> Option<Vec<String>> {
    let queues = queues_of(vhost, client_id);
    queues[1].as_ref()?;
    let topics = queues.iter().flatten().flat_map(|queue| subscriptions::of_queue(vhost, queue));
    Some(topics.map(|topic| topic.filter).collect())
}

/// Marks the replicated session of one of this node's bridges, for the other nodes.
pub fn mark_as_bridge(broker: &Broker, vhost: &VirtualHost, client_id: &str) {
    if let Some(queue) = vhost.find_queue(&of_cluster(queue_name(client_id, 1))) {
        broker.replace_arguments(
            vhost,
            &queue,
            &[OF_BRIDGE],
            vec![(OF_BRIDGE.to_owned(), FieldValue::Bool(true))],
        );
    }
}

/// Whether a session is that of a bridge: of this broker, or at some time of any node of its cluster.
pub fn is_of_bridge(broker: &Broker, vhost: &str, client_id: &str) -> bool {
    let is_marked = || {
        let queue = broker.vhost(vhost).ok()?.find_queue(&of_cluster(queue_name(client_id, 1)))?;
        queue.lock().setup.arguments.get(OF_BRIDGE).map(drop)
    };
    broker.connections().bridges().has_client(vhost, client_id)
        || broker.is_in_cluster() && is_marked().is_some()
}

/// Whether this queue of a session holds its marks, and no messages for its client.
pub fn is_for_marks(queue: &str) -> bool {
    session_in(queue).is_some_and(|(_, index)| index == 2)
}
