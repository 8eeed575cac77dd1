//! The events of all nodes as one stream. Each node numbers its own, so the id of an event has a position for each
//! node, and a client can resume on any of them.

use std::collections::BTreeMap;
use std::sync::Arc;

use posthouse_model::support::sort::ColdSort;
use posthouse_node::broker::Broker;
use posthouse_node::cluster::all_nodes::Inquiry;
use posthouse_node::cluster::requests::relay::Command;
use posthouse_vhosts::monitoring::events::latest::Watcher;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::events::event_value;
use crate::cluster::polling::Polling;
use crate::http::response::live::Events;

/// Reads a node's next events. The node keeps no state for this.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadEvents {
    pattern: String,
    /// The last event that the client has of each node, by the node's number.
    positions: BTreeMap<u16, u64>,
    /// The position of other nodes; `None` for their present one.
    default: Option<u64>,
}

impl Command for ReadEvents {
    const NAME: &str = "read_events";
    type Output = EventBatch;
}

#[derive(Serialize, Deserialize)]
pub(crate) struct EventBatch {
    node: u16,
    /// The positions before and after these events.
    from: u64,
    to: u64,
    events: Vec<(u64, Value)>,
    dropped: u64,
}

impl ReadEvents {
    /// Begins after an id, `NODE-POSITION.NODE-POSITION`, or one position for all nodes. `None` if it is neither.
    pub(super) fn after(id: Option<&str>, pattern: &str) -> Option<Self> {
        let position = |part: &str| {
            let (node, position) = part.split_once('-')?;
            node.parse::<u16>().ok().zip(position.parse::<u64>().ok())
        };
        let (positions, default) = match id.map(|id| (id, id.parse())) {
            None => (BTreeMap::new(), None),
            Some((_, Ok(all))) => (BTreeMap::new(), Some(all)),
            Some((id, Err(_))) => (id.split('.').map(position).collect::<Option<_>>()?, Some(0)),
        };
        Some(Self { pattern: pattern.to_owned(), positions, default })
    }

    fn id(&self) -> String {
        Vec::from_iter(self.positions.iter().map(|(node, position)| format!("{node}-{position}"))).join(".")
    }

    pub(crate) fn run(&self, broker: &Broker) -> EventBatch {
        let node = broker.nodes().own.0;
        let after = self.positions.get(&node).copied().or(self.default);
        let mut watcher = Watcher::new(broker.events().latest(), &self.pattern, after);
        let (from, seen) = (watcher.position(), watcher.take());
        let events = seen.events.iter().map(|(number, event)| {
            let mut value = event_value(event);
            value["node"] = broker.settings().node_name.as_str().into();
            (*number, value)
        });
        EventBatch { node, from, to: watcher.position(), events: events.collect(), dropped: seen.dropped }
    }
}

/// Follows the events of all nodes.
pub(super) struct ClusterEvents {
    broker: Arc<Broker>,
    next: ReadEvents,
    others: Polling<ReadEvents>,
    /// The first batch of each node, until it is written.
    first: Option<Vec<EventBatch>>,
}

impl ClusterEvents {
    /// Blocks until the nodes have told their positions, so that the client misses no later event.
    pub(super) fn begin(broker: &Arc<Broker>, next: ReadEvents) -> Self {
        let first = Inquiry::of_others(broker, &next).with_own(next.run(broker));
        Self { broker: broker.clone(), next, others: Polling::new(broker), first: Some(first) }
    }

    /// Writes the events that have arrived, by time, and those of each node in their order.
    pub(super) fn write(&mut self, stream: &mut Events) {
        let batches = self
            .first
            .take()
            .unwrap_or_else(|| self.others.take().into_iter().chain([self.next.run(&self.broker)]).collect());
        stream.write_dropped(batches.iter().map(|batch| batch.dropped).sum());
        let mut events = Vec::new();
        for batch in &batches {
            self.next.positions.insert(batch.node, batch.from);
            let mut at_ms = None;
            for (number, event) in &batch.events {
                at_ms = at_ms.max(event["at"].as_u64());
                events.push((at_ms, batch.node, *number, event));
            }
        }
        events.cold_sort_by_key(|(at_ms, ..)| *at_ms);
        for (_, node, number, event) in events {
            self.next.positions.insert(node, number);
            stream.write_with_id(self.next.id(), event);
        }
        self.next.positions.extend(batches.iter().map(|batch| (batch.node, batch.to)));
        self.others.ask(&self.next);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn id_is_refused_or_survives_a_round_trip(id in "[0-9]{1,5}-[0-9]{1,20}(\\.[0-9]-[0-9]+)*|.*") {
            if let Some(read) = ReadEvents::after(Some(&id), "#").filter(|read| !read.positions.is_empty()) {
                prop_assert_eq!(ReadEvents::after(Some(&read.id()), "#").unwrap().positions, read.positions);
            }
        }
    }
}
