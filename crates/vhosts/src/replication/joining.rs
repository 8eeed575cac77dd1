//! Recovered state of the replication groups, held until the cluster's nodes have found each other.

use std::collections::HashMap;
use std::sync::Arc;

use posthouse_cluster::Logs;
use posthouse_model::ids::QueueId;
use posthouse_model::sync::Mutex;
use posthouse_storage::engine::RecoveredQueue;

use crate::replication::of_cluster::OfCluster;

#[derive(Default)]
pub struct Joining {
    logs: Mutex<Option<Logs>>,
    /// The logs once they are taken. Some replicas run, and write checkpoints, before all have started.
    running: OfCluster<Arc<Logs>>,
    /// Messages of queues that are not defined on this node, which may have missed the declaration.
    undefined: Mutex<HashMap<QueueId, Vec<RecoveredQueue>>>,
}

impl Joining {
    /// Keeps the groups' logs.
    pub fn keep_logs(&self, logs: Logs) {
        *self.logs.lock() = Some(logs);
    }

    /// Takes the groups' logs.
    pub fn take_logs(&self) -> Option<Arc<Logs>> {
        let logs = Arc::new(self.logs.lock().take()?);
        // They are taken once.
        let _ = self.running.set(logs.clone());
        Some(logs)
    }

    /// See [`Logs::record_committed`].
    pub fn record_committed(&self) {
        self.running.get().inspect(|logs| logs.record_committed());
    }

    /// See [`Logs::has_lost_replicas`].
    pub fn has_lost_replicas(&self) -> bool {
        self.running.get().is_some_and(|logs| logs.has_lost_replicas())
    }

    /// Keeps messages of undefined queues.
    pub fn keep_undefined(&self, found: HashMap<QueueId, Vec<RecoveredQueue>>) {
        *self.undefined.lock() = found;
    }

    /// Takes the messages of a queue, which is defined now.
    pub fn take_undefined(&self, queue: QueueId) -> Vec<RecoveredQueue> {
        self.undefined.lock().remove(&queue).unwrap_or_default()
    }

    /// Takes the messages of all queues that are undefined even now.
    pub fn take_all_undefined(&self) -> Vec<RecoveredQueue> {
        std::mem::take(&mut *self.undefined.lock()).into_values().flatten().collect()
    }
}
