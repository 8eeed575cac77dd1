//! Counts what queues hold. All nodes are asked, because a queue's leader has its messages, while other nodes buffer
//! further ones and coordinate the consumer groups that read it.

use std::collections::BTreeMap;
use std::sync::Arc;

use posthouse_model::ids::QueueId;
use posthouse_node::broker::Broker;
use posthouse_node::broker::consumer_groups::Depth;
use posthouse_node::cluster::all_nodes::Inquiry;
use posthouse_node::cluster::requests::relay::Command;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::mqtt_names::RETAINED;
use posthouse_vhosts::queue::role::QueueRole;
use posthouse_vhosts::vhost::VirtualHost;
use serde::{Deserialize, Serialize};

use super::{Loss, named};
use crate::{Result, find_vhost};

/// What a queue holds.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Contents {
    pub(super) is_stream: bool,
    /// Absent if no leader has answered.
    pub(super) led: Option<LeaderCounts>,
    /// Confirmed messages that wait on other nodes than the queue's own.
    pub(super) buffered: u64,
    /// Offsets that Kafka's consumer groups have committed.
    group_offsets: u64,
    /// Unsettled deliveries on a node that is being decommissioned.
    left_behind: u64,
}

/// What only the leader of a queue knows.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct LeaderCounts {
    pub(super) ready: u64,
    pub(super) delayed: u64,
    pub(super) consumers: u64,
    unacknowledged: u64,
    dead_letters: u64,
    tiered_bytes: u64,
    offsets: u64,
    publishers: u64,
    is_converting: bool,
}

/// Counts the contents of the named queues, or of all in a virtual host. Missing queues are left out, and a name is
/// repeated if several nodes have MQTT queues of that name for themselves.
pub(super) fn count(
    broker: &Broker,
    vhost: &str,
    queues: Option<Vec<String>>,
) -> Result<Vec<(String, Contents)>> {
    if queues.as_ref().is_some_and(Vec::is_empty) {
        return Ok(Vec::new());
    }
    let command = CountContents { vhost: vhost.to_owned(), queues };
    let own = command.run(broker)?;
    let (mut shared, mut local) = (BTreeMap::<String, Contents>::new(), Vec::new());
    for (name, part) in own.into_iter().chain(Inquiry::of_others(broker, &command).rows()) {
        if QueueRole::of(&name).is_local() {
            local.push((name, part));
            continue;
        }
        let sum = shared.entry(name).or_default();
        sum.is_stream |= part.is_stream;
        sum.led = sum.led.or(part.led);
        sum.left_behind += part.left_behind;
        sum.buffered += part.buffered;
        sum.group_offsets += part.group_offsets;
    }
    Ok(shared.into_iter().chain(local).collect())
}

impl Contents {
    /// Returns what is lost with the queue, apart from its definition.
    pub(super) fn losses(&self, vhost: &str, name: &str) -> Vec<Loss> {
        let of = named(if self.is_stream { "stream" } else { "queue" }, name, vhost);
        let led = self.led.unwrap_or_default();
        let ready = match self.is_stream {
            true => "messages",
            false if QueueRole::of(name).is_common() && name.starts_with(RETAINED) => "retained messages",
            false => "ready messages",
        };
        let counts = [
            (led.ready, ready),
            (led.delayed, "delayed messages"),
            (led.unacknowledged + self.left_behind, "unacknowledged messages"),
            (led.dead_letters, "dead letters on their way"),
            (self.buffered, "messages buffered on other nodes"),
            (led.tiered_bytes, "tiered bytes"),
            (led.offsets, "stored offsets"),
            (self.group_offsets, "offsets of consumer groups"),
            (led.publishers, "sequences of publishers"),
            (led.consumers, "consumers"),
        ];
        let unknown = match self.led {
            Some(led) => led.is_converting.then_some("messages that are being converted"),
            None => Some("messages"),
        };
        let known = counts.into_iter().filter(|(count, _)| *count > 0);
        let known = known.map(|(count, what)| Loss::new(count, what, &of));
        unknown.map(|what| Loss::uncounted(what, &of)).into_iter().chain(known).collect()
    }
}

/// One node's part of [`count`].
#[derive(Serialize, Deserialize)]
struct CountContents {
    vhost: String,
    queues: Option<Vec<String>>,
}

impl Command for CountContents {
    const NAME: &str = "count_contents";
    type Output = Vec<(String, Contents)>;
}

impl CountContents {
    fn run(&self, broker: &Broker) -> Result<Vec<(String, Contents)>> {
        let vhost = find_vhost(broker.vhosts(), &self.vhost)?;
        let queues = match &self.queues {
            Some(names) => names.iter().filter_map(|name| vhost.find_queue(name)).collect(),
            None => vhost.queues(),
        };
        let has_streams = queues.iter().any(|queue| queue.is_stream);
        let offsets = if has_streams { group_offsets(broker, &vhost) } else { BTreeMap::new() };
        let count = |queue: &Arc<QueueHandle>| {
            let counts = LeaderCounts::of(queue);
            let is_leader = broker.serves(&vhost, queue)
                && !broker.lacks_replica(queue)
                && broker.minority_of(queue).is_none();
            let contents = Contents {
                is_stream: queue.is_stream,
                led: is_leader.then_some(counts),
                buffered: if queue.is_proxy {
                    counts.ready + counts.delayed + counts.unacknowledged
                } else {
                    0
                },
                left_behind: broker.deliveries_left_by(queue),
                group_offsets: offsets.get(&queue.id.0).copied().unwrap_or(0),
            };
            (queue.definition.name.to_string(), contents)
        };
        Ok(queues.iter().map(count).collect())
    }
}

impl LeaderCounts {
    fn of(queue: &QueueHandle) -> Self {
        let mut state = queue.lock();
        let common = Self {
            ready: state.machine.ready(),
            consumers: state.machine.consumers().len() as u64,
            is_converting: state.converting,
            ..Self::default()
        };
        if let Some(stream) = state.machine.stream() {
            return Self {
                tiered_bytes: stream.tiered_bytes(),
                offsets: stream.stored_offsets().len() as u64,
                publishers: stream.known_publishers().len() as u64,
                ..common
            };
        }
        let machine = &state.machine;
        Self {
            delayed: machine.delayed(),
            unacknowledged: machine.unacked(),
            dead_letters: machine.moving(),
            ..common
        }
    }
}

/// Counts the committed offsets of the consumer groups that this node coordinates, by the id of their stream.
fn group_offsets(broker: &Broker, vhost: &Arc<VirtualHost>) -> BTreeMap<u64, u64> {
    let groups = broker
        .consumer_groups()
        .map(|all| all.list(std::slice::from_ref(vhost), Depth::Partitions, &mut |_, _| true));
    let partitions = groups.into_iter().flatten().flat_map(|group| group.partitions);
    let mut counts = BTreeMap::new();
    for partition in partitions.filter(|partition| partition.offset.is_some()) {
        if let Some(stream) = vhost.present_queue(QueueId(partition.stream)) {
            *counts.entry(stream.id.0).or_default() += 1;
        }
    }
    counts
}

/// Registers the handler of this module's command.
pub(super) fn serve_commands(broker: &Arc<Broker>) {
    broker.serve_command(|broker, command: CountContents| command.run(broker));
}
