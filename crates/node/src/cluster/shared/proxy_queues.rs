//! Queues of other nodes. Each has a local proxy queue of the same name, which no client consumes from: messages
//! published here wait in it while the queue's home node is down (`remote/buffering/`).

use std::sync::Arc;

use posthouse_model::ids::QueueId;
use posthouse_model::queue_kind::QueueKind;
use posthouse_storage::meta::MetaTable;
use posthouse_vhosts::definitions::{conditions, records};
use posthouse_vhosts::queue::handle::{Machine, QueueDefinition, QueueHandle};
use posthouse_vhosts::queue::role::QueueRole;
use posthouse_vhosts::queue::setup::QueueSetup;
use posthouse_vhosts::replication::nodes::Nodes;
use posthouse_vhosts::vhost::REPLY_QUEUE_PREFIX;

use crate::broker::Broker;
use crate::broker::declare::DeleteIf;

impl Broker {
    /// Whether a queue's definition is stored: it is durable, or the other nodes of the cluster must know it.
    pub fn stores(&self, definition: &QueueDefinition) -> bool {
        let is_own = |name: &str| QueueRole::of(name).is_local() || name.starts_with(REPLY_QUEUE_PREFIX);
        definition.durable || self.is_in_cluster() && !is_own(&definition.name)
    }

    /// Names the homes of the queues that this node has known before their nodes, for example because it was killed
    /// after it had stored both, but before it had updated the list of nodes that it starts with.
    pub(crate) fn name_new_homes(&self, before: &Nodes, now: &Nodes) {
        for vhost in self.vhosts().list() {
            let homeless: Vec<_> = vhost.look(|inner| {
                let ids = inner.elsewhere.iter().filter(|(_, home)| !before.has(home)).map(|(id, _)| id);
                let queues = ids.filter_map(|id| inner.queues.get(id));
                queues.filter(|queue| queue.definition.group.is_none()).cloned().collect()
            });
            for queue in homeless {
                if let Some(home) = now.home_of(queue.id).filter(|home| now.has(home)) {
                    vhost.change(|inner| {
                        _ = inner.elsewhere.entry(queue.id).and_modify(|old| *old = home.clone())
                    });
                }
            }
        }
    }

    /// Creates the proxy for another node's queue.
    pub(crate) fn stand_in(
        &self,
        id: QueueId,
        definition: QueueDefinition,
        setup: QueueSetup,
        machine: Machine,
    ) -> Arc<QueueHandle> {
        // Limits, expiry, duplicates and the rest are handled by the owning node.
        let (plain, definition) = (QueueSetup::default(), QueueDefinition { group: None, ..definition });
        let mut queue = QueueHandle::new(id, definition, plain, machine, self.memory().clone());
        queue.is_stream = setup.kind() == QueueKind::Stream;
        queue.is_proxy = true;
        queue.is_numbered = queue.is_stream || setup.settings().publisher_deduplication;
        queue.set_persists_all(setup.kind() != QueueKind::Classic);
        // Only the queue on the owning node is paused.
        queue.set_setup(&mut queue.lock(), QueueSetup { paused: false, ..setup });
        Arc::new(queue)
    }

    /// Schedules a local queue's deletion for when the cluster can commit it: a crash interrupted it after the messages
    /// were gone.
    pub(crate) fn delete_later(&self, id: QueueId, QueueDefinition { vhost, name, .. }: &QueueDefinition) {
        self.interrupted_deletions.lock().insert((vhost.to_string(), name.to_string()), id);
    }

    /// Whether a queue is to be deleted when the nodes can agree on that.
    pub(crate) fn is_deleted_later(&self, vhost: &str, queue: &str) -> bool {
        let deletions = self.interrupted_deletions.lock();
        !deletions.is_empty() && deletions.contains_key(&(vhost.to_owned(), queue.to_owned()))
    }

    /// Deletes the transient queues of this node's last run, and the queues whose deletion was interrupted. The node
    /// must have caught up: newer queues may have their names.
    pub fn finish_deletions(&self) {
        let Some(definitions) = self.shared_definitions() else { return };
        self.delete_transient_queues_of(self.nodes().own);
        let interrupted = std::mem::take(&mut *self.interrupted_deletions.lock());
        for ((vhost, name), id) in interrupted {
            if definitions.queue(&vhost, &name).is_some_and(|(current, ..)| current == id) {
                let meant = conditions::if_same(MetaTable::Queues, &[&vhost, &name], id.0);
                self.store().persist(vec![meant, records::delete_queue(&vhost, &name)]);
                // Catching up may have brought it back.
                self.vhosts().queue_by_id(id).inspect(|queue| self.end_queue(queue, DeleteIf::default()));
            }
        }
    }
}
