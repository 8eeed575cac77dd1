//! Follows the unreplicated queues of a node while an operator removes it from the cluster.

use std::thread;
use std::time::{Duration, Instant};

use posthouse_cluster::size::is_single;
use posthouse_node::broker::Broker;
use posthouse_node::cluster::shared::conversions::Stored;
use posthouse_upkeep::replicate::is_unfinished;

/// How long the operator waits for buffered messages. They go on moving after that.
const MOVE_TIME: Duration = Duration::from_secs(30);

/// The pause between two checks meanwhile.
const PAUSE: Duration = Duration::from_millis(50);

/// Counts the queues and streams whose only replica is on the named node. They start again empty without it.
pub fn count_only_replicas(broker: &Broker, node: &str) -> usize {
    let Some(groups) = broker.services().groups() else { return 0 };
    let is_lost = |group: &u16| is_single(*group) && groups.nodes_of(*group).voters.iter().eq([node]);
    let queues = groups.all().into_iter().filter(is_lost).flat_map(|group| broker.queues_of(group));
    queues.filter(|queue| !queue.is_dormant()).count()
}

/// The queues that only one node has, before its removal.
#[derive(Debug)]
pub struct QueuesOfNode(Vec<Stored>);

impl QueuesOfNode {
    /// Lists the queues of the named node.
    pub fn list(broker: &Broker, node: &str) -> Self {
        let number = broker.nodes().names.iter().find(|(_, name)| **name == *node).map(|(number, _)| *number);
        let queues = broker.shared_definitions().zip(number).map(|(all, node)| all.queues_of(broker, node));
        Self(queues.unwrap_or_default())
    }

    /// Waits after the removal until the running nodes have moved what they had buffered. Returns how many queues have
    /// moved, and how many were deleted.
    pub fn wait_until_moved(self, broker: &Broker) -> (usize, usize) {
        let successor = |(id, definition, _): &Stored| {
            let queue = broker.vhost(&definition.vhost).ok()?.find_queue(&definition.name)?;
            broker.conversion_to(queue.id, definition)?.has_replaced(*id).then_some(queue)
        };
        let (moved, begun) = (Vec::from_iter(self.0.iter().filter_map(successor)), Instant::now());
        for queue in &moved {
            // An error says that this node has yet to adopt the removal, or is stopping.
            while begun.elapsed() < MOVE_TIME
                && is_unfinished(broker, queue).unwrap_or(!broker.workers().are_stopping())
            {
                thread::sleep(PAUSE);
            }
        }
        (moved.len(), self.0.len() - moved.len())
    }
}
