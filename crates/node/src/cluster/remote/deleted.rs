//! The names of queues that were deleted lately. Lanes name queues by their ids, and a node that was cut off may still
//! use an old one.

use std::collections::{HashMap, VecDeque};

use posthouse_model::ids::QueueId;
use posthouse_model::name::Name;
use posthouse_model::sync::Mutex;
use posthouse_vhosts::queue::handle::QueueDefinition;
use posthouse_vhosts::queue::role::QueueRole;
use posthouse_vhosts::vhost::all::VirtualHosts;

/// How many queues are remembered.
const QUEUES_MAX: usize = 16 << 10;

/// The latest deleted queues.
#[derive(Default)]
pub struct DeletedQueues(Mutex<Names>);

#[derive(Default)]
struct Names {
    /// Virtual hosts and names.
    by_id: HashMap<QueueId, (Name, Name)>,
    oldest_first: VecDeque<QueueId>,
}

impl DeletedQueues {
    /// Remembers a queue.
    pub(crate) fn add(&self, id: QueueId, QueueDefinition { vhost, name, .. }: &QueueDefinition) {
        let mut names = self.0.lock();
        names.by_id.insert(id, (vhost.clone(), name.clone()));
        names.oldest_first.push_back(id);
        if names.oldest_first.len() > QUEUES_MAX
            && let Some(oldest) = names.oldest_first.pop_front()
        {
            names.by_id.remove(&oldest);
        }
    }

    /// Whether another queue has the name of a deleted one, so that publishers may have meant that. `None` if the
    /// queue is not remembered.
    pub(super) fn is_replaced(&self, vhosts: &VirtualHosts, id: QueueId) -> Option<bool> {
        let (vhost, name) = self.0.lock().by_id.get(&id).cloned()?;
        // A new MQTT session has no claim to the messages for the last one.
        let role = QueueRole::of(&name);
        let is_of_mqtt = role.is_managed() || role.is_listening();
        Some(!is_of_mqtt && vhosts.get(&vhost).is_ok_and(|vhost| vhost.find_queue(&name).is_some()))
    }
}
