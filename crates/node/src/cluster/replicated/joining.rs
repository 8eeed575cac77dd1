//! Recovered state of the replication groups, held until the cluster's nodes have found each other.

use std::collections::HashMap;

use posthouse_cluster::Logs;
use posthouse_model::ids::QueueId;
use posthouse_model::sync::Mutex;
use posthouse_storage::engine::RecoveredQueue;

#[derive(Default)]
pub(crate) struct Joining {
    logs: Mutex<Option<Logs>>,
    /// Messages of queues that are not defined on this node, which may have missed the declaration.
    undefined: Mutex<HashMap<QueueId, Vec<RecoveredQueue>>>,
}

impl Joining {
    /// Keeps the groups' logs.
    pub(crate) fn keep_logs(&self, logs: Logs) {
        *self.logs.lock() = Some(logs);
    }

    /// Takes the groups' logs.
    pub(super) fn take_logs(&self) -> Option<Logs> {
        self.logs.lock().take()
    }

    /// Keeps messages of undefined queues.
    pub(crate) fn keep_undefined(&self, found: HashMap<QueueId, Vec<RecoveredQueue>>) {
        *self.undefined.lock() = found;
    }

    /// Takes the messages of a queue, which is defined now.
    pub(crate) fn take_undefined(&self, queue: QueueId) -> Vec<RecoveredQueue> {
        self.undefined.lock().remove(&queue).unwrap_or_default()
    }

    /// Takes the messages of all queues that are undefined even now.
    pub(super) fn take_all_undefined(&self) -> Vec<RecoveredQueue> {
        std::mem::take(&mut *self.undefined.lock()).into_values().flatten().collect()
    }
}
