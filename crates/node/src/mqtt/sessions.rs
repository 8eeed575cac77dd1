//! MQTT sessions, derived from their queues: a disconnected session consists of nothing else.

use std::sync::Arc;

use posthouse_model::field::FieldValue;

use crate::broker::Broker;
use crate::monitoring::statistics::Sample;
use crate::mqtt::subscriptions;
use crate::publish::quotas::stored_bytes;
use crate::queue::handle::QueueHandle;
use crate::queue::mqtt_names::{OF_BRIDGE, QUEUE_PREFIX, of_cluster, queue_name, session_in};
use crate::vhost::VirtualHost;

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

/// The sums over all sessions.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Stored {
    /// Messages for clients.
    pub messages: u64,
    /// Bytes of these messages in memory or on disk.
    pub bytes: u64,
    /// Messages that the sessions' limits dropped since the broker started.
    pub dropped: u64,
}

/// Sums the stored messages of all sessions. Only queues with messages are locked.
pub fn stored(sample: &Sample) -> Stored {
    let mut all = Stored::default();
    for stats in sample.vhosts.iter().flat_map(|vhost| vhost.queues.iter()) {
        let name = &stats.queue.definition.name;
        if name.starts_with(QUEUE_PREFIX) && !is_for_marks(name) {
            let counts = stats.counts();
            all.dropped += counts.removed.max_length;
            let messages = counts.messages() + counts.for_leader;
            all.messages += messages;
            all.bytes += if messages > 0 { stored_bytes(&stats.queue.lock().machine) } else { 0 };
        }
    }
    all
}

/// Whether this queue of a session holds its marks, and no messages for its client.
pub fn is_for_marks(queue: &str) -> bool {
    session_in(queue).is_some_and(|(_, index)| index == 2)
}
