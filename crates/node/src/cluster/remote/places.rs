//! Shards as the [places](Place) of a commit.

use std::sync::Arc;

use posthouse_model::name::Name;
use posthouse_vhosts::commit::parts::Place;
use posthouse_vhosts::replication::nodes::NodeNumber;

use super::{Shard, Shards};
use crate::broker::Broker;

impl Shards {
    /// The place of this node's log.
    pub(crate) fn own_place(&self) -> Place {
        self.here.place()
    }

    /// The shard of a place; none for a node or a group that this node does not know.
    pub(crate) fn at(&self, broker: &Broker, place: Place) -> Option<Arc<Shard>> {
        match place {
            Place::Group(group) => self.group(group).cloned(),
            Place::Node(node) => {
                let node = NodeNumber(node);
                self.node(node)
                    .or_else(|| (broker.nodes().heir_of(node) == self.own).then(|| self.here.clone()))
            }
        }
    }
}

impl Shard {
    /// Where the changes of its queues are recorded.
    pub(crate) fn place(&self) -> Place {
        match self.group {
            0 => Place::Node(self.home.unwrap_or(self.own).0),
            group => Place::Group(group),
        }
    }

    /// The name of its leader, if that is known.
    pub(crate) fn leader_name(&self) -> Option<Name> {
        let leader = if self.group == 0 { Some(self.home.unwrap_or(self.own)) } else { self.lock().leader };
        leader.map(|leader| self.name(leader))
    }

    /// Whether this node leads it, and knows which messages clients hold.
    pub fn is_served_here(&self, broker: &Broker) -> bool {
        if self.group == 0 {
            return self.home.is_none_or(|home| home == self.own)
                && (broker.has_joined() || !broker.is_in_cluster());
        }
        self.lock().is_opened()
    }

    /// Whether it is that of another node which takes messages through its lane.
    pub(crate) fn has_open_lane(&self) -> bool {
        self.lock().wants.is_open
    }
}
