//! One comparison of a group's replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use posthouse_model::ids::QueueId;
use posthouse_model::name::Name;
use posthouse_node::broker::Broker;

use super::containing::{Depth, Replica};
use super::inventory::{self, Backlog, Inventory};
use super::{leader_of, voters_of};

/// A difference counts if it is still there after this time. A replica may drop messages just before the others, to
/// make room for a snapshot, or because no node can read them.
const CONFIRMATION_TIME: Duration = Duration::from_millis(500);

/// A queue whose replicas differ.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Difference {
    pub(super) id: u64,
    /// Its virtual host.
    pub vhost: Name,
    queue: Name,
    /// The nodes that have all messages of the others.
    complete: Vec<String>,
    pub(super) incomplete: Vec<String>,
}

impl fmt::Display for Difference {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (complete, incomplete) = (self.complete.join(", "), self.incomplete.join(", "));
        write!(out, "queue '{}' in vhost '{}' ", self.queue, self.vhost)?;
        match self.complete.is_empty() {
            true => write!(out, "differs among {incomplete}, and none is known to have all its messages"),
            false => write!(out, "is incomplete on {incomplete} and complete on {complete}"),
        }
    }
}

pub(super) struct Comparison<'a> {
    broker: &'a Broker,
    pub(super) leader: String,
    /// Those of the voters that have taken part, by node.
    pub(super) inventories: BTreeMap<String, Inventory>,
    /// The other voters.
    pub(super) absent: Vec<String>,
    pub(super) differences: Vec<Difference>,
}

impl<'a> Comparison<'a> {
    /// Returns none without a leader that takes part, or if a node fails meanwhile. Reads all messages of the
    /// `suspects`. Blocks.
    pub(super) fn of(broker: &'a Broker, group: u16, suspects: &BTreeSet<u64>) -> Option<Self> {
        let mut comparison = Self::once(broker, group, suspects)?;
        // Each attempt that differs from the last one is in doubt itself.
        for _ in 0..3 {
            if comparison.differences.is_empty() {
                return Some(comparison);
            }
            std::thread::sleep(CONFIRMATION_TIME);
            let earlier = std::mem::replace(&mut comparison, Self::once(broker, group, suspects)?);
            if comparison.differences.iter().all(|it| earlier.differences.iter().any(|was| was.id == it.id)) {
                return Some(comparison);
            }
        }
        None
    }

    fn once(broker: &'a Broker, group: u16, suspects: &BTreeSet<u64>) -> Option<Self> {
        let (leader, mut absent) = (leader_of(broker, group)?, voters_of(broker, group));
        let inventories = inventory::take(broker, group, &leader, &absent)?;
        absent.retain(|node| !inventories.contains_key(node));
        let mut comparison = Self { broker, leader, inventories, absent, differences: Vec::new() };
        comparison.differences = comparison.find_differences(suspects)?;
        Some(comparison)
    }

    fn find_differences(&self, suspects: &BTreeSet<u64>) -> Option<Vec<Difference>> {
        let (mut differences, nodes) = (Vec::new(), || self.inventories.keys());
        for &id in self.inventories.get(&self.leader)?.keys() {
            let (mut complete, mut incomplete) = (Vec::new(), Vec::new());
            let depth = if suspects.contains(&id) { Depth::All } else { Depth::First };
            for node in nodes() {
                // To contain a complete replica is to contain them all.
                let others = complete.first().map_or_else(|| nodes().collect(), |known| vec![known]);
                let contains = |all, other: &String| Some(all && self.contains(node, other, id, depth)?);
                match others.into_iter().try_fold(true, contains)? {
                    true => complete.push(node.clone()),
                    false => incomplete.push(node.clone()),
                }
            }
            if !incomplete.is_empty()
                && let Some(queue) = self.broker.vhosts().queue_by_id(QueueId(id))
            {
                let (vhost, queue) = (queue.definition.vhost.clone(), queue.definition.name.clone());
                differences.push(Difference { id, vhost, queue, complete, incomplete });
            }
        }
        Some(differences)
    }

    /// A node that does not know the queue has no say: it is deleted, or new and empty.
    fn contains(&self, node: &str, other: &str, queue: u64, depth: Depth) -> Option<bool> {
        let backlogs = |node| self.inventories.get(node)?.get(&queue);
        let Some((own, theirs)) = backlogs(node).zip(backlogs(other)).filter(|_| node != other) else {
            return Some(true);
        };
        let (unused, broker) = (Backlog::default(), self.broker);
        theirs.iter().try_fold(true, |all, (id, backlog)| {
            let own = Replica { broker, node, queue, backlog: own.get(id).unwrap_or(&unused) };
            Some(all && own.contains(Replica { broker, node: other, queue, backlog }, depth)?)
        })
    }

    /// The queues of which a node has more than the leader. Reads those that differ, and the compacted ones.
    pub(super) fn lacking_on_leader(&self, node: &str) -> Option<Vec<u64>> {
        self.inventories.get(node)?.iter().try_fold(Vec::new(), |mut lacking, (&id, backlogs)| {
            let is_in_doubt =
                self.differences.iter().any(|it| it.id == id) || backlogs.values().any(|it| it.is_compacted);
            if is_in_doubt && !self.contains(&self.leader, node, id, Depth::All)? {
                lacking.push(id);
            }
            Some(lacking)
        })
    }

    /// Whether a node has all messages of all queues.
    pub(super) fn is_complete(&self, node: &String) -> bool {
        !self.differences.iter().any(|difference| difference.incomplete.contains(node))
    }

    /// Whether any node has.
    pub(super) fn can_heal(&self) -> bool {
        self.inventories.keys().any(|node| self.is_complete(node))
    }

    /// What happens about the differences, for operators.
    pub(super) fn remedy(&self) -> &'static str {
        match self.can_heal() {
            _ if !self.absent.is_empty() => "nothing is rebuilt until all nodes of the group take part",
            true => "incomplete replicas are rebuilt one at a time, while all nodes of their group run",
            false => {
                "no node has all messages of the group, so nothing is rebuilt: save what only one node has, let the \
                 replica to keep lead with transfer_leadership, and run move_queue --force"
            }
        }
    }
}
