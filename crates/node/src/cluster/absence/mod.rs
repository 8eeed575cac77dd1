//! The lifetimes of queues while nodes are out of reach. No node can tell a dead node from one that is cut off.
//!
//! * A node that the majority has not reached for six seconds is *absent*. The leader of the definitions deletes
//!   its transient queues. If the node was only cut off, it adopts that on its return, and cancels their consumers.
//! * A durable queue may have confirmed messages, so neither auto-delete nor `x-expires` ends it while a consumer is
//!   lost with its node, until that node is back or removed.
//! * A durable queue does not expire while its own node lacks a majority: the others may be buffering for it.

mod buffers;
mod checks;
pub(crate) mod doomed;
pub(crate) mod mqtt_departures;
pub(crate) mod mqtt_sessions;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use posthouse_model::ids::QueueId;
use posthouse_model::sync::Mutex;
use posthouse_vhosts::clock::uptime_ms;
use posthouse_vhosts::connection::waker::SessionWaker;
use posthouse_vhosts::queue::handle::{QueueHandle, QueueState};
use posthouse_vhosts::replication::nodes::NodeNumber;
use posthouse_vhosts::vhost::VirtualHost;

/// Counted from the loss of the links, which takes five seconds of silence unless they are closed.
const ABSENT_AFTER: Duration = Duration::from_secs(6);

/// What this node has found out about the others since its last check.
#[derive(Debug)]
pub struct Reachability {
    /// The time for which this node has watched.
    pub elapsed: Duration,
    /// The nodes that neither this node reaches, nor one that it reaches.
    pub unreached: Vec<NodeNumber>,
    /// Whether this node reaches a majority.
    pub has_majority: bool,
    /// Whether this node leads the definitions.
    pub leads: bool,
}

/// What depends on nodes that are out of reach. All locks are leaves.
#[derive(Default)]
pub struct Absences {
    /// For how long nodes have been out of the majority's reach.
    unreached: Mutex<BTreeMap<NodeNumber, Duration>>,
    lost: Mutex<HashMap<QueueId, LostConsumers>>,
    doubts: Mutex<buffers::Doubts>,
    lacks_majority: AtomicBool,
    /// When this node last lacked a majority, by [`uptime_ms`].
    cut_off_at_ms: AtomicU64,
    /// Sessions whose declarations wait for the name of an unreachable node's queue.
    declaring: Mutex<Vec<Arc<SessionWaker>>>,
    /// Virtual hosts for whose MQTT subscribers the other nodes have stopped sending messages.
    missed: Mutex<Vec<Arc<VirtualHost>>>,
}

/// A queue that waits for lost consumers.
struct LostConsumers {
    queue: Arc<QueueHandle>,
    /// Their nodes, and for how long each has been back.
    nodes: BTreeMap<NodeNumber, Duration>,
}

impl Absences {
    /// Whether this node reached a majority at the last check.
    pub(crate) fn has_majority(&self) -> bool {
        !self.lacks_majority.load(Ordering::Relaxed)
    }

    /// For how long a node has been out of the majority's reach, if it is.
    pub fn time_of(&self, node: NodeNumber) -> Option<Duration> {
        self.unreached.lock().get(&node).copied()
    }

    /// Wakes a session after the next [`crate::broker::Broker::check_absences`].
    pub(crate) fn wake_after_next_check(&self, session: &Arc<SessionWaker>) {
        let mut declaring = self.declaring.lock();
        if !declaring.iter().any(|other| Arc::ptr_eq(other, session)) {
            declaring.push(session.clone());
        }
    }

    /// Records that the cluster has deleted the queue through which this node's MQTT subscribers get its messages.
    pub(crate) fn note_missed_messages(&self, vhost: Arc<VirtualHost>) {
        self.missed.lock().push(vhost);
    }

    /// Records that a node's consumer is about to be removed from a queue only because that node is lost.
    pub(crate) fn await_consumer(&self, queue: &Arc<QueueHandle>, node: NodeNumber) {
        // An MQTT session expires from the loss of its connection.
        if queue.definition.durable && !queue.role.is_managed() {
            let new = || LostConsumers { queue: queue.clone(), nodes: BTreeMap::new() };
            self.lost.lock().entry(queue.id).or_insert_with(new).nodes.insert(node, Duration::ZERO);
        }
    }

    /// Records that a node consumes from a queue.
    pub(crate) fn note_consumer(&self, queue: QueueId, node: NodeNumber) {
        let mut lost = self.lost.lock();
        if let Some(LostConsumers { nodes, .. }) = lost.get_mut(&queue) {
            nodes.remove(&node);
            if nodes.is_empty() {
                lost.remove(&queue);
            }
        }
    }

    /// Whether a queue waits for lost consumers.
    pub(crate) fn awaits_consumers(&self, queue: QueueId) -> bool {
        self.lost.lock().contains_key(&queue)
    }

    /// Counts a queue as used for as long as clients of other nodes may have tried to use it.
    pub(crate) fn extend_lease(&self, queue: &QueueHandle, state: &mut QueueState) {
        if queue.definition.durable && !queue.role.is_local() {
            let is_unused = self.has_majority() && !self.awaits_consumers(queue.id);
            let until_ms = if is_unused { self.cut_off_at_ms.load(Ordering::Relaxed) } else { uptime_ms() };
            // An MQTT session may have been unused since before this node started.
            if until_ms > 0 {
                state.used_at_ms = state.used_at_ms.max(until_ms as i64);
            }
        }
    }

    /// Advances the clocks, and returns the absent nodes.
    fn advance(&self, seen: &Reachability) -> Vec<NodeNumber> {
        if !seen.has_majority || !self.has_majority() {
            self.cut_off_at_ms.store(uptime_ms(), Ordering::Relaxed);
        }
        self.lacks_majority.store(!seen.has_majority, Ordering::Relaxed);
        let mut unreached = self.unreached.lock();
        let time_of = |node| unreached.get(node).map_or(Duration::ZERO, |time| *time + seen.elapsed);
        // In a minority, this node may be the one that is cut off.
        *unreached =
            seen.unreached.iter().filter(|_| seen.has_majority).map(|node| (*node, time_of(node))).collect();
        unreached.iter().filter(|(_, time)| **time >= ABSENT_AFTER).map(|(node, _)| *node).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_is_absent_only_after_an_unbroken_time_out_of_a_majoritys_reach() {
        let absences = Absences::default();
        let is_absent = |(is_reached, has_majority): (bool, bool)| {
            let unreached = Vec::from_iter((!is_reached).then_some(NodeNumber(2)));
            let seen = Reachability { elapsed: ABSENT_AFTER / 2, unreached, has_majority, leads: true };
            !absences.advance(&seen).is_empty()
        };
        let (away, back, alone) = ((false, true), (true, true), (false, false));
        assert_eq!([away, away, back, away, away, alone, away, away].map(is_absent), [false; 8]);
        assert_eq!([away, back].map(is_absent), [true, false]);
    }
}
