//! Commands with which a node describes itself and its queues to the operators of other nodes.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use posthouse_model::name::Name;
use posthouse_model::support::sort::ColdSort;
use posthouse_node::broker::Broker;
use posthouse_node::cluster::all_nodes::Inquiry;
use posthouse_node::cluster::requests::relay::{BRIEF_TIME, Command};
use posthouse_statistics::Statistics;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::listings;

/// Asks for the node, as its HTTP API shows it. Only a node that serves clients answers.
#[derive(Debug, Serialize, Deserialize)]
pub struct DescribeNode;

impl Command for DescribeNode {
    const NAME: &str = "node";
    const PATIENCE: Duration = BRIEF_TIME;
    const IS_BULKY: bool = false;
    type Output = Value;
}

/// Asks for some of the node's own queues, as its HTTP API shows them; null for those that are gone.
#[derive(Debug, Serialize, Deserialize)]
pub struct DescribeQueues {
    /// Their virtual hosts and names.
    pub queues: Vec<(String, String)>,
    /// Without counts and rates.
    pub defined_only: bool,
}

impl Command for DescribeQueues {
    const NAME: &str = "shown_queues";
    type Output = Vec<Value>;
}

/// Asks for the node's own queues of a virtual host, as `posthouse ctl` lists them.
#[derive(Debug, Serialize, Deserialize)]
pub struct ListQueues {
    /// The virtual host.
    pub vhost: String,
}

impl Command for ListQueues {
    const NAME: &str = "queues";
    type Output = Vec<Value>;
}

/// Returns the other nodes by name, with their own descriptions; `None` for a node that is not serving clients.
/// Blocks briefly.
pub fn other_nodes(broker: &Broker) -> Vec<(Name, Option<Value>)> {
    let mut answers: HashMap<_, _> =
        Inquiry::of_others(broker, &DescribeNode).answers().into_iter().collect();
    let mut nodes =
        Vec::from_iter(broker.other_names().iter().map(|node| (node.clone(), answers.remove(node))));
    nodes.cold_sort_by(|(a, _), (b, _)| a.cmp(b));
    nodes
}

/// Registers the handler of this module's command.
pub(crate) fn serve_commands(broker: &Arc<Broker>, statistics: &Arc<Statistics>) {
    broker.serve_command_with(statistics, |broker, statistics, ListQueues { vhost }| {
        listings::own_queues(broker, statistics, &vhost)
    });
}
