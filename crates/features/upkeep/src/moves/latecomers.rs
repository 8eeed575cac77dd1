//! Prolongs the roll call of a successor for nodes that are slow to adopt the switch. Otherwise the deliveries of their
//! clients would go to others, and their transactions would be refused.

use std::time::{Duration, Instant};

use posthouse_node::broker::Broker;
use posthouse_node::cluster::moving::Moving;
use posthouse_node::cluster::requests::relay::{BRIEF_TIME, Command};
use posthouse_vhosts::workers::Stopping;
use serde::{Deserialize, Serialize};

/// The longest time that a queue delivers nothing for the sake of such a node.
const PATIENCE: Duration = Duration::from_secs(30);

/// How often the roll call is checked, and how often the nodes are asked.
const PAUSE: Duration = Duration::from_millis(20);
const INTERVAL: Duration = Duration::from_secs(1);

/// Returns whether a node has yet to bring deliveries or settlements to the successor of a queue.
#[derive(Serialize, Deserialize)]
pub(super) struct IsComing {
    names: [String; 2],
    successor: u64,
}

impl Command for IsComing {
    const NAME: &str = "is_coming";
    const IS_BULKY: bool = false;
    type Output = bool;
}

impl IsComing {
    pub(super) fn run(self, broker: &Broker) -> bool {
        let queue = broker.vhost(&self.names[0]).ok().and_then(|vhost| vhost.find_queue(&self.names[1]));
        queue.filter(|queue| queue.id.0 != self.successor).is_some_and(|queue| {
            broker.replicated_shard_of(&queue).is_some_and(|shard| shard.has_claims_on(queue.id))
        })
    }
}

/// Returns when the roll call has ended, or cannot be prolonged any more.
pub(super) fn wait(broker: &Broker, Moving { record, successor, .. }: &Moving, stopping: &Stopping) {
    let Some(shard) = broker.replicated_shard_of(successor) else { return };
    let question = IsComing { names: record.names.clone(), successor: record.to };
    let (begun, mut asked) = (Instant::now(), Instant::now());
    while shard.awaits_clients(successor.id) && begun.elapsed() < PATIENCE && stopping.pause(PAUSE) {
        if asked.elapsed() >= INTERVAL {
            asked = Instant::now();
            if broker.call_others_within(&question, BRIEF_TIME).wait().contains(&true) {
                shard.prolong_roll_call(successor.id);
            }
        }
    }
}
