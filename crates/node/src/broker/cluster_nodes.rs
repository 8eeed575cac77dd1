//! The nodes of the cluster that a broker belongs to.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use posthouse_vhosts::queue::expiry;
use posthouse_vhosts::queue::update::update;
use posthouse_vhosts::replication::groups::Groups;
use posthouse_vhosts::replication::nodes::{Membership, Nodes};

use crate::broker::Broker;

impl Broker {
    /// Joins a cluster. The ids of new queues identify the node that created them.
    pub fn join(&self, nodes: Nodes) {
        self.store.use_queue_ids_of(nodes.own);
        self.connections().use_ids_of(nodes.own.0);
        *self.nodes.write() = Some(nodes);
        for vhost in self.vhosts().list() {
            vhost.change(|inner| inner.topology.store_all());
        }
    }

    /// Lets messages and queues expire, and scheduled messages, dead letters and events move, at the end of a node's
    /// start. No client could use a queue before, so the time until an unused one expires begins now.
    pub fn finish_joining(&self) {
        for queue in self.vhosts().all_queues().filter(|queue| queue.definition.group.is_none()) {
            update(self.services(), &queue, |state, effects| expiry::begin_lease(effects, &queue, state));
        }
        // It is set once.
        let _ = self.has_joined.set(());
        self.shards.get().inspect(|shards| shards.wake());
    }

    /// Whether a node has [finished joining](Self::finish_joining).
    pub fn has_joined(&self) -> bool {
        self.has_joined.get().is_some()
    }

    /// Holds up a thread that changes queues by itself until [`Self::finish_joining`]. Until then routes are
    /// outdated, and messages for a replicated queue would enter only this node's replica. Routes may also be outdated
    /// while the node [lacks its lease](Self::lacks_lease). Returns false if the broker ends first.
    pub(crate) fn await_cluster(broker: &Weak<Self>) -> bool {
        const PAUSE: Duration = Duration::from_millis(20);
        while let Some(broker) = broker.upgrade() {
            if broker.has_joined() && !broker.lacks_lease()
                || !broker.services().groups().is_some_and(Groups::are_shared)
            {
                return true;
            }
            if broker.workers().are_stopping() {
                break;
            }
            drop(broker);
            std::thread::sleep(PAUSE);
        }
        false
    }

    /// Whether the broker is a node of a cluster.
    #[inline]
    pub fn is_in_cluster(&self) -> bool {
        // The constant lets the linker drop the callers' branches for clusters.
        cfg!(feature = "cluster") && self.nodes.read().is_some()
    }

    /// The nodes of the cluster, if the broker is in one.
    pub fn nodes(&self) -> Nodes {
        self.is_in_cluster().then(|| self.nodes.read().clone()).flatten().unwrap_or_default()
    }

    /// Sets the handler of cluster membership changes.
    pub fn set_membership(&self, membership: Arc<dyn Membership>) {
        // Only the first call has an effect.
        let _ = self.services().membership.set(Arc::downgrade(&membership));
        let _ = self.membership.set(membership);
        if self.vhosts().list().iter().any(|vhost| vhost.shared_schedule().is_some()) {
            self.membership().inspect(|membership| membership.require_shared_schedules());
        }
    }

    /// The handler of cluster membership changes; `None` while the broker is not in a cluster.
    pub fn membership(&self) -> Option<&dyn Membership> {
        self.membership.get().map(|membership| &**membership)
    }

    /// Reports that the cluster has committed a membership change.
    pub(crate) fn members_changed(&self) {
        self.membership().inspect(|membership| membership.changed());
    }

    /// Applies a new cluster membership.
    ///
    /// # Errors
    /// When the system cannot start threads.
    pub fn change_nodes(self: &Arc<Self>, nodes: Nodes) -> std::io::Result<()> {
        let before = self.nodes.write().replace(nodes.clone());
        if let Some(before) = before.filter(|before| *before != nodes) {
            self.name_new_homes(&before, &nodes);
        }
        if let Some(shards) = self.shards.get() {
            shards.change_nodes(self, &nodes)?;
        }
        self.vhosts().list().iter().for_each(|vhost| self.open_ways_of_replies(vhost));
        Ok(())
    }

    /// Whether this node is about to remove itself from its cluster, so that a message would be lost with it.
    #[inline]
    pub fn is_being_removed(&self) -> bool {
        self.services().groups().is_some_and(|it| it.placing.departure.is_removing.load(Ordering::SeqCst))
    }

    /// Whether some queues confirm apart from this broker's log: it is a node of a cluster, or uses a database.
    #[inline]
    pub fn has_lanes(&self) -> bool {
        self.is_in_cluster() || self.shards.get().is_some()
    }
}
