//! What the sessions of MQTT clients store.

use posthouse_node::mqtt::sessions::is_for_marks;
use posthouse_node::publish::quotas::stored_bytes;
use posthouse_vhosts::queue::mqtt_names::QUEUE_PREFIX;

use crate::Sample;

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
            all.bytes += if messages > 0 { stored_bytes(stats.queue.lock()) } else { 0 };
        }
    }
    all
}
