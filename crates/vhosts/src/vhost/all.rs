//! All virtual hosts of a broker, by name.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use hashbrown::HashMap;
use posthouse_model::errors::BrokerError;
use posthouse_model::ids::QueueId;
use posthouse_model::name::Name;
use posthouse_model::sync::RwLock;

use crate::queue::handle::QueueHandle;
use crate::vhost::VirtualHost;

/// The virtual hosts. `node/src/broker/virtual_hosts.rs` adds and deletes them.
#[derive(Debug, Default)]
pub struct VirtualHosts {
    /// The virtual hosts by their names.
    pub by_name: RwLock<HashMap<Name, Arc<VirtualHost>, foldhash::quality::RandomState>>,
    /// Counts those that were taken out to be deleted.
    pub deletions_begun: AtomicU64,
    /// Counts those of them whose records were passed to the store.
    pub deletions_proposed: AtomicU64,
}

impl VirtualHosts {
    /// Returns the virtual host of that name, or the error of `connection.open`.
    pub fn get(&self, name: &str) -> Result<Arc<VirtualHost>, BrokerError> {
        self.by_name.read().get(name).cloned().ok_or_else(|| BrokerError::VhostNotFound(name.to_owned()))
    }

    /// Returns all virtual hosts, by name.
    pub fn list(&self) -> Vec<Arc<VirtualHost>> {
        let mut all: Vec<_> = self.by_name.read().values().cloned().collect();
        all.sort_unstable_by(|a, b| a.name().cmp(b.name()));
        all
    }

    /// Adds a virtual host that was restored.
    pub fn insert(&self, vhost: Arc<VirtualHost>) {
        self.by_name.write().insert(vhost.name().clone(), vhost);
    }

    /// Returns the queues of all virtual hosts, in no particular order.
    pub fn all_queues(&self) -> impl Iterator<Item = Arc<QueueHandle>> {
        self.list().into_iter().flat_map(|vhost| vhost.all_queues())
    }

    /// Returns the streams whose messages this node has.
    pub fn streams_here(&self) -> impl Iterator<Item = Arc<QueueHandle>> {
        self.list().into_iter().flat_map(|vhost| {
            vhost.look(|inner| {
                inner.queues.values().filter(|queue| queue.has_stream_here).cloned().collect::<Vec<_>>()
            })
        })
    }

    /// Returns the queue with that id.
    pub fn queue_by_id(&self, id: QueueId) -> Option<Arc<QueueHandle>> {
        self.list().iter().find_map(|vhost| vhost.queue_by_id(id))
    }
}
