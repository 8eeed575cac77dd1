//! Rows of virtual hosts.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use posthouse_model::queue_kind::QueueKind;
use posthouse_node::broker::Broker;
use posthouse_node::cluster::all_nodes::Inquiry;
use posthouse_node::cluster::requests::relay::Command;
use serde::{Deserialize, Serialize};

/// A virtual host.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct VhostRow {
    /// Name.
    pub name: String,
    /// Description.
    pub description: String,
    /// Tags.
    pub tags: Vec<String>,
    /// The type of queues declared without one.
    pub default_queue_type: &'static str,
    /// Whether it is protected from deletion.
    pub protected_from_deletion: bool,
    /// Whether the firehose is on, on any node.
    pub tracing: bool,
    /// Its description, tags and other metadata together.
    pub metadata: serde_json::Value,
    /// `running` or `nodedown`, by node.
    pub cluster_state: BTreeMap<String, &'static str>,
    /// Scheduled messages.
    pub messages_scheduled: u64,
    /// Scheduled messages that were unroutable when they were due, since the broker started.
    pub messages_scheduled_dropped: u64,
    /// Recurring messages that are due and parked.
    pub messages_parked: usize,
}

/// All virtual hosts.
pub fn vhosts(broker: &Broker) -> Vec<VhostRow> {
    let nodes = Inquiry::of_others(broker, &ReportVhosts {}).with_own(ReportVhosts::run(broker));
    let mut cluster_state = BTreeMap::new();
    cluster_state.insert(broker.settings().node_name.clone(), "running");
    for node in broker.other_names() {
        cluster_state.insert(node.to_string(), if broker.is_online(&node) { "running" } else { "nodedown" });
    }
    let rows = broker.vhosts().list().into_iter().map(|vhost| {
        let metadata = vhost.metadata();
        let reports = || nodes.iter().filter_map(|node| node.get(vhost.name().as_str()));
        VhostRow {
            name: vhost.name().to_string(),
            metadata: metadata.to_value().into(),
            cluster_state: cluster_state.clone(),
            description: metadata.description,
            tags: metadata.tags,
            default_queue_type: metadata.default_queue_type.map_or("", QueueKind::name),
            protected_from_deletion: metadata.protected_from_deletion,
            tracing: reports().any(|report| report.tracing),
            messages_scheduled: reports().map(|report| report.scheduled).sum::<u64>()
                + reports().map(|report| report.replicated).max().unwrap_or_default(),
            messages_scheduled_dropped: reports().map(|report| report.dropped).sum(),
            messages_parked: reports().map(|report| report.parked).sum(),
        }
    });
    rows.collect()
}

/// What one node knows of a virtual host besides its definition.
#[derive(Serialize, Deserialize)]
pub(crate) struct VhostReport {
    tracing: bool,
    /// Scheduled messages that only this node has.
    scheduled: u64,
    /// Scheduled messages of which it has a replica.
    replicated: u64,
    dropped: u64,
    #[serde(default)]
    parked: usize,
}

/// Asks a node for its reports, by the names of the virtual hosts.
#[derive(Serialize, Deserialize)]
struct ReportVhosts {}

impl Command for ReportVhosts {
    const NAME: &str = "report_vhosts";
    type Output = HashMap<String, VhostReport>;
}

impl ReportVhosts {
    fn run(broker: &Broker) -> HashMap<String, VhostReport> {
        let reports = broker.vhosts().list().into_iter().map(|vhost| {
            let report = VhostReport {
                tracing: vhost.is_traced(),
                scheduled: vhost.schedule().map_or(0, |schedule| schedule.messages()),
                replicated: vhost.shared_schedule().map_or(0, |schedule| schedule.messages()),
                dropped: vhost.schedules().iter().map(|schedule| schedule.messages_dropped()).sum(),
                parked: posthouse_vhosts::schedule::parked_in(&vhost),
            };
            (vhost.name().to_string(), report)
        });
        reports.collect()
    }
}

/// Registers the handler of this module's command.
pub(crate) fn serve_commands(broker: &Arc<Broker>) {
    broker.serve_command(|broker, ReportVhosts {}| Ok(ReportVhosts::run(broker)));
}
