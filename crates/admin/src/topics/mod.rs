//! Describes topics to operators. This blocks, because only the leader of a partition knows its offsets and size.
//!
//! The modules below have the actions on topics, consumer groups and ACLs. They block too, and need a thread of the
//! runtime for their timeouts.

pub mod acls;
pub mod action;
pub mod changes;
pub mod groups;
pub mod offsets;
pub mod verdicts;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use posthouse_model::ids::Seq;
use posthouse_node::broker::Broker;
use posthouse_node::cluster::all_nodes::Inquiry;
use posthouse_node::cluster::requests::relay::Command;
use posthouse_node::log::Log;
use posthouse_topics::config::{self, Origin};
use posthouse_vhosts::vhost::VirtualHost;
use serde::{Deserialize, Serialize};

/// A topic.
#[derive(Debug, Serialize)]
pub struct TopicRow {
    /// Its virtual host.
    pub vhost: String,
    /// Its name.
    pub name: String,
    /// Its partitions, in order.
    pub partitions: Vec<PartitionRow>,
    /// Its configuration, by Kafka's names.
    pub config: BTreeMap<&'static str, ConfigRow>,
}

/// A partition. What its leader knows is missing while it has none that answers.
#[derive(Debug, Serialize)]
pub struct PartitionRow {
    /// Its number.
    pub partition: usize,
    /// The name of its stream.
    pub stream: String,
    /// The node that leads it.
    pub leader: Option<String>,
    /// The nodes that have it.
    pub replicas: Vec<String>,
    /// The offset below which records are removed.
    pub first_offset: Option<Seq>,
    /// The offset after the last record.
    pub end_offset: Option<Seq>,
    /// The bytes of its records, on one replica.
    pub bytes: Option<u64>,
}

/// A setting of a topic.
#[derive(Debug, Serialize)]
pub struct ConfigRow {
    /// Its value, as Kafka writes it.
    pub value: String,
    /// Where that comes from.
    pub origin: Origin,
    /// Whether the value changes what the broker does.
    pub has_effect: bool,
    /// The possible values, if they are few.
    pub choices: &'static [&'static str],
}

/// Measures the partitions that a node leads, of the topics of these virtual hosts or of the one with this name.
#[derive(Serialize, Deserialize)]
struct MeasurePartitions {
    vhosts: Vec<String>,
    topic: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Measures {
    node: String,
    /// The id of each stream, with its first offset, its end and its bytes.
    streams: Vec<(u64, [u64; 3])>,
}

impl Command for MeasurePartitions {
    const NAME: &str = "measure_partitions";
    type Output = Measures;
}

impl MeasurePartitions {
    fn run(&self, broker: &Arc<Broker>) -> Measures {
        let vhosts = self.vhosts.iter().filter_map(|name| broker.vhost(name).ok());
        let logs = vhosts
            .flat_map(|vhost| topics_of(broker, &vhost, self.topic.as_deref()))
            .flat_map(|(_, logs)| logs);
        let measure = |(_, log): (usize, Log)| {
            let (ends, bytes) = (log.ends().ok()?, log.queue().lock().machine.stream()?.bytes());
            Some((log.id().0, [ends.first, ends.end, bytes]))
        };
        Measures { node: broker.settings().node_name.clone(), streams: logs.filter_map(measure).collect() }
    }
}

/// Returns topics with the number and the log of each partition that has a stream.
fn topics_of(
    broker: &Arc<Broker>,
    vhost: &Arc<VirtualHost>,
    only: Option<&str>,
) -> Vec<(String, Vec<(usize, Log)>)> {
    let all = || posthouse_topics::names(vhost).iter().map(ToString::to_string).collect();
    let with_logs = |name: String| {
        let numbered = Log::partitions(broker, vhost, &name)?.into_iter().enumerate();
        let logs: Vec<_> = numbered.filter_map(|(number, log)| Some((number, log?))).collect();
        (!logs.is_empty()).then_some((name, logs))
    };
    only.map_or_else(all, |name| vec![name.to_owned()]).into_iter().filter_map(with_logs).collect()
}

/// Lists the topics of these virtual hosts, or `only` those of one name.
pub fn list(broker: &Arc<Broker>, vhosts: &[Arc<VirtualHost>], only: Option<&str>) -> Vec<TopicRow> {
    let names = vhosts.iter().map(|vhost| vhost.name().to_string()).collect();
    let command = MeasurePartitions { vhosts: names, topic: only.map(str::to_owned) };
    let answers = Inquiry::of_others(broker, &command).with_own(command.run(broker));
    let measures: HashMap<_, _> = answers
        .iter()
        .flat_map(|of| of.streams.iter().map(|(id, numbers)| (*id, (&of.node, *numbers))))
        .collect();
    let partition = |(partition, log): (usize, Log)| {
        let (leader, numbers) = measures.get(&log.id().0).copied().unzip();
        let [first_offset, end_offset, bytes] = numbers.map_or([None; 3], |numbers| numbers.map(Some));
        let [first_offset, end_offset] = [first_offset, end_offset].map(|it| Some(log.base() + it?));
        let (stream, leader, replicas) = (log.name().to_owned(), leader.cloned(), log.replicas());
        PartitionRow { partition, stream, leader, replicas, first_offset, end_offset, bytes }
    };
    let mut rows = Vec::new();
    for vhost in vhosts {
        for (name, logs) in topics_of(broker, vhost, only) {
            let entries =
                config::of_partitions(broker, vhost, logs.iter().map(|(_, log)| &**log.queue())).into_iter();
            let config = entries
                .map(|config::Entry { setting, value, origin }| {
                    let (has_effect, choices) = (setting.has_effect(), setting.choices());
                    (setting.name, ConfigRow { value, origin, has_effect, choices })
                })
                .collect();
            let partitions = logs.into_iter().map(partition).collect();
            rows.push(TopicRow { vhost: vhost.name().to_string(), name, partitions, config });
        }
    }
    rows
}

/// Registers the handlers of this module's commands.
pub(crate) fn serve_commands(broker: &Arc<Broker>) {
    groups::serve_commands(broker);
    offsets::serve_commands(broker);
    broker.serve_command(|broker, command: MeasurePartitions| Ok(command.run(broker)));
}
