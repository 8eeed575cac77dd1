//! Listings of bindings. All nodes have the same, except for those of the MQTT queues that a node has for itself.

use std::sync::Arc;

use posthouse_model::field::FieldTable;
use posthouse_model::name::Name;
use posthouse_model::support::sort::ColdSort;
use posthouse_node::broker::Broker;
use posthouse_node::cluster::all_nodes::Inquiry;
use posthouse_node::cluster::requests::relay::Command;
use posthouse_queue::topology::{BindingRecord, DestinationName, Topology};
use posthouse_vhosts::queue::role::QueueRole;
use posthouse_vhosts::vhost::{VirtualHost, is_listening};
use serde::{Deserialize, Serialize};

/// Selects bindings by their ends; the default selects all.
#[derive(Clone, Default, Debug)]
pub struct BindingFilter {
    /// The exchange that they lead from.
    pub source: Option<Name>,
    /// Where they lead.
    pub destination: Option<DestinationName>,
}

impl BindingFilter {
    /// Returns the selected bindings of all nodes: a sorted list for each virtual host.
    pub fn of_all_nodes(&self, broker: &Broker, vhosts: &[Arc<VirtualHost>]) -> Vec<Vec<BindingRecord>> {
        let own = vhosts.iter().map(|vhost| vhost.with_topology(|topology| self.select(topology)));
        let mut lists: Vec<_> = own.collect();
        for (list, vhost) in lists.iter_mut().zip(vhosts) {
            list.retain(|binding| !is_hidden(vhost, &binding.destination));
        }
        if !broker.is_in_cluster() || !self.destination.as_ref().is_none_or(is_unshared) {
            return lists;
        }
        let command = ListUnsharedBindings {
            vhosts: vhosts.iter().map(|vhost| vhost.name().to_string()).collect(),
            source: self.source.as_ref().map(|source| source.to_string()),
            queue: self.destination.as_ref().map(|queue| queue.name().to_string()),
        };
        for (_, answer) in Inquiry::of_others(broker, &command).answers() {
            for (list, more) in lists.iter_mut().zip(answer) {
                list.extend(more.into_iter().filter_map(UnsharedBinding::into_record));
            }
        }
        for list in &mut lists {
            list.cold_sort_by(|a, b| {
                (&a.source, &a.destination, &a.routing_key).cmp(&(&b.source, &b.destination, &b.routing_key))
            });
            list.dedup();
        }
        lists
    }

    /// Returns the selected bindings of one topology.
    pub fn select(&self, topology: &Topology) -> Vec<BindingRecord> {
        match (&self.source, &self.destination) {
            (None, None) => topology.bindings(),
            (Some(source), None) => topology.bindings_from(source),
            (source, Some(destination)) => {
                let mut bindings = topology.all_bindings_to(destination);
                bindings.retain(|binding| source.as_ref().is_none_or(|source| binding.source == *source));
                bindings
            }
        }
    }
}

fn is_hidden(vhost: &VirtualHost, destination: &DestinationName) -> bool {
    let DestinationName::Queue(name) = destination else { return false };
    let role = QueueRole::of(name);
    role.is_coordinator()
        || role.is_listening() && vhost.find_queue(name).is_none_or(|queue| is_listening(&queue))
}

fn is_unshared(destination: &DestinationName) -> bool {
    matches!(destination, DestinationName::Queue(queue) if QueueRole::of(queue).is_local())
}

/// One node's part of [`BindingFilter::of_all_nodes`].
#[derive(Serialize, Deserialize)]
struct ListUnsharedBindings {
    vhosts: Vec<String>,
    source: Option<String>,
    queue: Option<String>,
}

impl Command for ListUnsharedBindings {
    const NAME: &str = "list_unshared_bindings";
    type Output = Vec<Vec<UnsharedBinding>>;
}

impl ListUnsharedBindings {
    fn run(&self, broker: &Broker) -> Vec<Vec<UnsharedBinding>> {
        let filter = BindingFilter {
            source: self.source.as_deref().map(Name::truncated),
            destination: self.queue.as_deref().map(Name::truncated).map(DestinationName::Queue),
        };
        let of_vhost = |name: &String| {
            let Ok(vhost) = broker.vhost(name) else { return Vec::new() };
            let all = vhost.with_topology(|topology| filter.select(topology));
            all.iter().filter(|binding| is_unshared(&binding.destination)).map(UnsharedBinding::of).collect()
        };
        self.vhosts.iter().map(of_vhost).collect()
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct UnsharedBinding {
    source: String,
    queue: String,
    routing_key: String,
    /// Encoded, since JSON would lose their types.
    arguments: Vec<u8>,
}

impl UnsharedBinding {
    fn of(binding: &BindingRecord) -> Self {
        let mut arguments = Vec::new();
        binding.arguments.encode(&mut arguments);
        Self {
            source: binding.source.to_string(),
            queue: binding.destination.name().to_string(),
            routing_key: binding.routing_key.to_string(),
            arguments,
        }
    }

    fn into_record(self) -> Option<BindingRecord> {
        Some(BindingRecord {
            source: Name::truncated(&self.source),
            destination: DestinationName::Queue(Name::truncated(&self.queue)),
            routing_key: Name::truncated(&self.routing_key),
            arguments: FieldTable::decode(&self.arguments).ok()?.0,
        })
    }
}

/// Registers the handler of this module's command.
pub(crate) fn serve_commands(broker: &Arc<Broker>) {
    broker.serve_command(|broker, command: ListUnsharedBindings| Ok(command.run(broker)));
}
