//! Moves the durable queues of a node that will not return to this one.
//!
//! Each is [replaced](super::conversions) by a new queue, which has all its settings from the start. The proxies become
//! remainders, whose messages follow once the node is removed. Should it return before that, its own messages go first.

use posthouse_model::field::FieldTable;
use posthouse_model::queue_kind::QueueKind;
use posthouse_storage::meta::{MetaError, MetaTable};

use super::Definitions;
use super::conversions::{Conversion, Stored};
use crate::broker::Broker;
use crate::cluster::nodes::NodeNumber;
use crate::definitions::records;
use crate::queue::setup::QueueSetup;

impl Definitions {
    /// Returns the queues that only `node` has.
    pub(crate) fn queues_of(&self, broker: &Broker, node: NodeNumber) -> Vec<Stored> {
        let (nodes, tables) = (broker.nodes(), self.tables.lock());
        let all =
            tables.entries(MetaTable::Queues).filter_map(|(key, value)| records::read_queue(key, value).ok());
        all.filter(|(id, queue, _)| queue.group.is_none() && nodes.heir_of(NodeNumber::of(*id)) == node)
            .collect()
    }

    /// Whether a node has queues that [`Self::inherit_queues`] would move.
    pub fn has_queues_to_inherit(&self, broker: &Broker, node: NodeNumber) -> bool {
        self.queues_of(broker, node).iter().any(can_move)
    }

    /// Moves the durable queues of `node` to this node, and deletes its transient ones. Returns when the other nodes
    /// know that, so that their consumers find the new queues.
    ///
    /// # Errors
    /// No majority of the nodes has answered in time.
    pub fn inherit_queues(&self, broker: &Broker, node: NodeNumber) -> Result<(), MetaError> {
        self.catch_up()?;
        broker.delete_transient_queues_of(node);
        self.inherit_durable_queues(broker, node, u64::MAX)
    }

    /// Like [`Self::inherit_queues`], but leaves the transient queues alone, and those with an id from `end` on.
    pub(crate) fn inherit_durable_queues(
        &self,
        broker: &Broker,
        node: NodeNumber,
        end: u64,
    ) -> Result<(), MetaError> {
        let mut inherited = Vec::new();
        let replace = |former: Stored| {
            let (id, definition, QueueSetup { arguments, paused, .. }) = &former;
            let setup = QueueSetup { paused: *paused, ..QueueSetup::declared(FieldTable::clone(arguments)) };
            let successor = (broker.store().next_queue_id(), definition.clone(), setup);
            inherited.push(successor.0);
            Conversion::new(&former, &successor).after(broker.conversion_to(*id, definition)).put()
        };
        let queues = self.queues_of(broker, node).into_iter().filter(|(id, ..)| id.0 < end);
        let conversions = queues.filter(can_move).map(replace).collect();
        broker.doubt_offline_nodes(&inherited);
        broker.store().persist(conversions);
        self.catch_up()?;
        broker.store().meta().flush()
    }

    /// Whether a queue has moved to another node, which older versions cannot follow.
    pub fn has_moved_queues(&self) -> bool {
        let tables = self.tables.lock();
        let mut conversions =
            tables.entries(MetaTable::System).filter_map(|(key, value)| Conversion::read(key, value));
        conversions.any(|conversion| conversion.has_moved())
    }
}

/// A stream cannot go on without its messages: its offsets would begin again.
fn can_move((_, definition, setup): &Stored) -> bool {
    definition.durable && setup.kind() != QueueKind::Stream
}
