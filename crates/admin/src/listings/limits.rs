//! Rows of what the nodes keep, and of how near each kind is to its limit.

use std::sync::Arc;

use posthouse_node::broker::Broker;
use posthouse_node::cluster::all_nodes::Inquiry;
use posthouse_node::cluster::requests::relay::Command;
use posthouse_vhosts::limits::{Fill, Ledger};
use serde::{Deserialize, Serialize};

/// The usage of one kind by one virtual host on one node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LimitRow {
    /// The node.
    pub node: String,
    /// The virtual host; none for the node itself and for users.
    pub vhost: Option<String>,
    /// The name of the kind.
    pub kind: String,
    /// How many things there are, if the kind counts them.
    pub count: Option<u64>,
    /// The bytes of their memory, if the kind counts them.
    pub bytes: Option<u64>,
    /// What has the fullest limit, such as a queue or a user.
    pub object: Option<String>,
    /// The usage of that limit, in its unit.
    pub used: Option<u64>,
    /// That limit.
    pub limit: Option<u64>,
    /// The usage in percent of the limit.
    pub percent: Option<u64>,
    /// Refusals since the node started, if the kind counts them.
    pub refused: Option<u64>,
    /// Things that were forgotten early since the node started.
    pub forgotten: u64,
}

/// The ledgers of this node: its own, and those of the virtual hosts by name.
pub fn ledgers(broker: &Broker) -> impl Iterator<Item = Arc<Ledger>> + use<> {
    let of_vhosts = broker.vhosts().list().into_iter().map(|vhost| vhost.ledger().clone());
    std::iter::once(broker.services().ledger().clone()).chain(of_vhosts)
}

/// The rows of all nodes that answer.
pub fn of_cluster(broker: &Broker) -> Vec<LimitRow> {
    Inquiry::of_others(broker, &ListLimits {}).with_own(of_node(broker)).into_iter().flatten().collect()
}

/// The rows of this node.
pub fn of_node(broker: &Broker) -> Vec<LimitRow> {
    let mut rows = Vec::new();
    for ledger in ledgers(broker) {
        for (kind, usage) in ledger.usage() {
            let fill = usage.fill.as_ref();
            let counted = |number: u64| (number > 0 || !kind.has_only_a_fill()).then_some(number);
            rows.push(LimitRow {
                node: broker.settings().node_name.clone(),
                vhost: ledger.vhost().map(str::to_owned),
                kind: kind.name().to_owned(),
                count: counted(usage.count as u64),
                bytes: counted(usage.bytes as u64),
                object: fill.map(|fill| fill.object.clone()).filter(|object| !object.is_empty()),
                used: fill.map(|fill| fill.used),
                limit: fill.map(|fill| fill.max),
                percent: fill.map(Fill::percent),
                refused: counted(usage.refused),
                forgotten: usage.forgotten,
            });
        }
    }
    rows
}

/// Asks a node for its rows.
#[derive(Serialize, Deserialize)]
struct ListLimits {}

impl Command for ListLimits {
    const NAME: &str = "list_limits";
    type Output = Vec<LimitRow>;
}

/// Registers the handler of this module's command.
pub(crate) fn serve_commands(broker: &Arc<Broker>) {
    broker.serve_command(|broker, ListLimits {}| Ok(of_node(broker)));
}
