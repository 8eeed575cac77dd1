//! Lists what a cluster loses when it gives up nodes that are down.
//!
//! Only those nodes could count their messages, so most losses have no number. The list needs nothing but stored
//! definitions, and can therefore be made for a node that is stopped or still starting.

use std::collections::BTreeMap;

use posthouse_cluster::membership::removal::{GroupLoss, RemovalPlan};
use posthouse_cluster::shared::GROUP as DEFINITIONS;
use posthouse_model::queue_kind::QueueKind;
use posthouse_node::broker::Broker;
use posthouse_storage::meta::{MetaEntries, MetaError, MetaTable};
use posthouse_vhosts::database::{Database, Databases};
use posthouse_vhosts::definitions::records;
use posthouse_vhosts::queue::handle::QueueDefinition;
use posthouse_vhosts::queue::role::QueueRole;
use posthouse_vhosts::replication::nodes::{NodeNumber, Nodes};

use super::{Loss, named};

/// What each node stores without the knowledge of the others.
const OF_EACH_NODE: [&str; 4] = [
    "messages on their way to other nodes",
    "messages that an unfinished decommission has not moved",
    "unreplicated scheduled messages",
    "unreplicated MQTT sessions",
];

/// Lists the losses of a removal from the broker's cluster.
///
/// # Errors
/// The definitions cannot be read.
pub fn of_removal(broker: &Broker, plan: &RemovalPlan) -> Result<Vec<Loss>, MetaError> {
    let lost = LostNodes {
        plan,
        nodes: &broker.nodes(),
        databases: broker.services().databases(),
        are_replaced: false,
    };
    Ok(lost.list(&broker.store().meta().scan(MetaTable::Queues)?))
}

/// What a remaining node knows about the nodes that are given up.
pub struct LostNodes<'a> {
    /// Which nodes and replicas are lost.
    pub plan: &'a RemovalPlan,
    /// The nodes before the removal.
    pub nodes: &'a Nodes,
    /// The databases in the settings of the remaining node.
    pub databases: Option<&'a Databases>,
    /// Whether the remaining node takes their place, so that their unreplicated streams are emptied and not deleted.
    pub are_replaced: bool,
}

impl LostNodes<'_> {
    /// Lists the losses, given the stored table of queues. Queues that lose everything come first.
    pub fn list(&self, queues: &MetaEntries) -> Vec<Loss> {
        let (mut losses, mut latest) = (Vec::new(), Vec::new());
        let used = self.databases.into_iter().flat_map(Databases::used);
        let mut databases: BTreeMap<_, _> = used.map(|database| (&database.name, database)).collect();
        for (id, queue, setup) in
            queues.iter().filter_map(|(key, value)| records::read_queue(key, value).ok())
        {
            let is_stream = setup.kind() == QueueKind::Stream;
            let (contents, of) = describe(&queue, is_stream);
            match queue.group {
                None if !self.is_lost(self.nodes.heir_of(NodeNumber::of(id))) => {}
                None if queue.durable && (!is_stream || self.are_replaced) => {
                    losses.push(Loss::uncounted(format!("all {contents}"), of));
                }
                None => losses.push(Loss::new(1, "queues with their bindings and messages", of)),
                Some(group) if queue.is_in_database() => {
                    match self.databases.and_then(|all| all.get(group)) {
                        Some(database) if self.is_file_lost(database) => {
                            databases.insert(&database.name, database);
                            losses.push(Loss::uncounted(
                                format!("all messages in database '{}'", database.name),
                                of,
                            ));
                        }
                        Some(_) => {}
                        None => losses
                            .push(Loss::uncounted("all messages, if a lost node has their database", of)),
                    }
                }
                Some(group) => match self.plan.loss_of(group.get()) {
                    GroupLoss::Nothing => {}
                    GroupLoss::Latest => latest.push(only_on_lost_nodes(contents, &of)),
                    GroupLoss::Everything => losses.push(Loss::uncounted(format!("all {contents}"), of)),
                },
            }
        }
        for database in databases.into_values().filter(|database| self.is_file_lost(database)) {
            losses.push(Loss::uncounted(
                "unpublished rows of the outbox",
                format!("database '{}'", database.name),
            ));
        }
        let names: Vec<&str> = self.plan.lost().map(|member| member.name.as_str()).collect();
        if !names.is_empty() {
            losses.extend(OF_EACH_NODE.map(|what| Loss::uncounted(what, names.join(", "))));
        }
        if self.plan.loss_of(DEFINITIONS) != GroupLoss::Nothing {
            losses.push(only_on_lost_nodes("changes of definitions", "the cluster"));
        }
        losses.extend(latest);
        losses
    }

    fn is_lost(&self, node: NodeNumber) -> bool {
        self.plan.lost().any(|member| member.number == node.0)
    }

    fn is_file_lost(&self, database: &Database) -> bool {
        database.file_node(self.nodes).is_some_and(|node| self.is_lost(node))
    }
}

fn only_on_lost_nodes(what: &str, of: &str) -> Loss {
    Loss::uncounted(format!("recent {what} that only the lost nodes had"), of)
}

/// Returns what a queue holds, and its name for an operator.
fn describe(queue: &QueueDefinition, is_stream: bool) -> (&'static str, String) {
    let QueueDefinition { name, vhost, .. } = queue;
    if queue.is_shared_schedule() {
        ("scheduled messages", format!("vhost '{vhost}'"))
    } else if QueueRole::of(name).is_coordinator() {
        ("states of Kafka's groups and transactions", named("stream", name, vhost))
    } else if is_stream {
        ("messages and stored offsets", named("stream", name, vhost))
    } else {
        ("messages", named("queue", name, vhost))
    }
}
