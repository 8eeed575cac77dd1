//! Ends the queues and consumers that have waited long enough for other nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use posthouse_model::ids::QueueId;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::replication::nodes::{NodeNumber, Nodes};
use tracing::warn;

use super::{Absences, LostConsumers, Reachability};
use crate::broker::Broker;
use crate::broker::declare::DeleteIf;

/// How long a node that is back may take to connect all links, and to attach its consumers again.
const RETURN_TIME: Duration = Duration::from_secs(10);

impl Broker {
    /// Whether this is a node of a cluster that has lately reached a majority of it.
    #[inline]
    pub fn is_in_majority(&self) -> bool {
        self.absences.get().is_some_and(Absences::has_majority)
    }

    /// Ends the queues and consumers that have waited long enough for other nodes. Called about twice a second, on a
    /// thread that may block.
    pub fn check_absences(&self, seen: &Reachability) {
        let Some(absences) = self.absences.get().filter(|_| !self.workers().are_stopping()) else { return };
        let (absent, nodes) = (absences.advance(seen), self.nodes());
        for (node, name) in nodes.others().filter(|(node, _)| seen.leads && absent.contains(node)) {
            let queues = self.delete_transient_queues_of(*node);
            if queues > 0 {
                warn!(node = %name, queues, "deleted the transient and exclusive queues of an unreachable node");
            }
        }
        self.shared_definitions()
            .filter(|_| seen.leads)
            .inspect(|definitions| definitions.commit_to_common_protocol());
        self.give_up_consumers(absences, &nodes, seen.elapsed);
        self.cancel_stranded_consumers();
        let abandoned =
            self.shared_definitions().map(|all| std::mem::take(&mut *all.claims.abandoned.lock()));
        abandoned.iter().flatten().for_each(|queue| self.end_queue(queue, DeleteIf::default()));
        let missed = std::mem::take(&mut *absences.missed.lock());
        missed.iter().for_each(|vhost| self.disconnect_mqtt_subscribers(vhost));
        let declaring = std::mem::take(&mut *absences.declaring.lock());
        declaring.iter().for_each(|session| session.position_passed());
        self.check_buffers(absences, &nodes, seen);
    }

    /// Deletes the shared queues that end with a node, with their bindings. Returns their number.
    pub(crate) fn delete_transient_queues_of(&self, node: NodeNumber) -> usize {
        let nodes = self.nodes();
        let is_meant = |queue: &Arc<QueueHandle>| {
            !queue.definition.durable
                && nodes.heir_of(NodeNumber::of(queue.id)) == node
                && self.stores(&queue.definition)
        };
        let queues: Vec<_> =
            self.vhosts().all_queues().filter(is_meant).filter(|queue| !queue.lock().is_replaced()).collect();
        queues.iter().for_each(|queue| self.end_queue(queue, DeleteIf::default()));
        queues.len()
    }

    /// Forgets lost consumers that will not return, and deletes the auto-delete queues that have no others.
    fn give_up_consumers(&self, absences: &Absences, nodes: &Nodes, elapsed: Duration) {
        let online: BTreeMap<_, _> = nodes
            .names
            .iter()
            .map(|(node, name)| (*node, *node == nodes.own || self.is_online(name)))
            .collect();
        let has_none_left = |_: &QueueId, LostConsumers { nodes, .. }: &mut LostConsumers| {
            nodes.retain(|node, back_for| {
                *back_for =
                    if online.get(node) == Some(&true) { *back_for + elapsed } else { Duration::ZERO };
                online.contains_key(node) && *back_for < RETURN_TIME
            });
            nodes.is_empty()
        };
        let left: Vec<_> = absences.lost.lock().extract_if(has_none_left).map(|(_, it)| it.queue).collect();
        // Only the present leader of a replicated queue knows its consumers.
        for queue in left.iter().filter(|queue| queue.definition.auto_delete && !self.is_opening(queue)) {
            self.end_queue(queue, DeleteIf { unused: true, empty: false });
        }
    }

    /// Deletes a queue here, on the broker's own behalf.
    pub fn end_queue(&self, queue: &Arc<QueueHandle>, when: DeleteIf) {
        if let Ok(vhost) = self.vhost(&queue.definition.vhost) {
            // A queue that is in use stays.
            let _ = self.remove_queue(&vhost, queue, when);
        }
    }
}
