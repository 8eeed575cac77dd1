//! What a virtual host knows of the queues that other nodes lead.

use posthouse_model::errors::{BrokerError, Resource};
use posthouse_model::ids::QueueId;
use posthouse_model::name::Name;
use posthouse_model::policy::Object;
use posthouse_model::queue_settings::QueueSettings;

use crate::queue::handle::QueueHandle;
use crate::vhost::VirtualHost;
use crate::vhost::policies::effective_settings;

impl VirtualHost {
    /// Returns the node that owns a queue, unless it is this node.
    pub fn home_elsewhere(&self, id: QueueId) -> Option<Name> {
        self.look(|inner| inner.elsewhere.get(&id).cloned())
    }

    /// The settings that a queue has on its leader. A proxy or a follower has others.
    pub fn settings_at_leader(&self, queue: &QueueHandle) -> QueueSettings {
        if !queue.is_proxy {
            let state = queue.lock();
            return effective_settings(&state.setup, state.policy.as_deref());
        }
        let object = Object::Queue(queue.kind());
        let applied = self.look(|inner| inner.policies.applied_now(object, &queue.definition.name));
        effective_settings(&queue.lock().setup, applied.as_ref())
    }

    /// Refuses operations that require the queue's own node.
    ///
    /// # Errors
    /// The queue is on another node.
    pub fn check_is_here(&self, queue: &QueueHandle) -> Result<(), BrokerError> {
        let Some(node) = self.home_elsewhere(queue.id) else { return Ok(()) };
        let is_in_database = queue.definition.is_in_database();
        let queue = Resource::queue(self.name(), &queue.definition.name).into();
        Err(match &*node {
            "" if is_in_database => BrokerError::QueueAwaitsDatabase(queue),
            "" => BrokerError::QueueLeaderless(queue),
            node => BrokerError::QueueElsewhere { queue, node: node.to_owned() },
        })
    }

    /// Whether it has persistent MQTT sessions or shared subscriptions that only this node knows.
    pub fn has_own_sessions(&self) -> bool {
        let queues = self.all_queues();
        queues
            .iter()
            .any(|queue| queue.definition.durable && queue.role.is_local() && !queue.role.is_common())
    }
}
