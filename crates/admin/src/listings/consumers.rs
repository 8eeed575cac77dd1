//! Listings of consumers. A queue knows a consumer's *seat*, and a session its *subscriber*; in a cluster these may be
//! on two nodes.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use posthouse_auth::providers::Backend;
use posthouse_model::args::selection::priority_in;
use posthouse_model::ids::{QueueId, Seq};
use posthouse_model::support::sort::ColdSort;
use posthouse_node::broker::Broker;
use posthouse_node::cluster::all_nodes::Inquiry;
use posthouse_node::cluster::requests::relay::Command;
use posthouse_queue::delivery::consumers::ConsumerId;
use posthouse_queue::delivery::single_active::Activity;
use posthouse_vhosts::connection::info::ConnectionInfo;
use posthouse_vhosts::connection::reports::SessionReport;
use posthouse_vhosts::definitions::arguments::table_value;
use posthouse_vhosts::queue::handle::QueueHandle;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::find_vhost;
use crate::listings::Result;
use crate::listings::channels::{ask, channel_pid};

/// A consumer.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ConsumerRow {
    /// Its queue.
    pub queue_name: String,
    /// The `pid` of its channel.
    pub channel_pid: String,
    /// Name of its connection.
    pub connection: String,
    /// The number of its channel.
    pub channel: u16,
    /// Its tag.
    pub consumer_tag: String,
    /// Whether its deliveries must be acknowledged.
    pub ack_required: bool,
    /// Limit of unacknowledged deliveries; 0 for no limit.
    pub prefetch_count: u16,
    /// Whether its queue delivers to it: not while another one is the single active consumer.
    pub active: bool,
    /// `up`, `single_active` or `waiting`
    pub activity_status: String,
    /// Whether it is the queue's exclusive consumer.
    pub exclusive: bool,
    /// `x-priority`
    pub priority: i64,
    /// Milliseconds it has to acknowledge a delivery; none for no limit.
    pub consumer_timeout: Option<u64>,
    /// As the client sent them.
    pub arguments: Value,
    /// Its number, unique on its node while that runs.
    pub consumer: u64,
    /// Its virtual host.
    pub vhost: String,
    /// The number of the next message that it reads of a stream; none where that depends on a time, and in queues.
    pub next_offset: Option<Seq>,
    /// The node of its connection.
    pub node: String,
    /// The user who logged in.
    pub user: String,
    /// That user's backend.
    #[serde(default, skip_serializing_if = "Backend::is_internal")]
    pub backend: Backend,
    /// The client's own name.
    pub client: Option<String>,
    /// The protocol of its connection; none if its node has an earlier release.
    pub protocol: Option<String>,
}

/// A consumer, as its queue knows it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Seat {
    queue: u64,
    /// The number of its session's node, and its id there.
    node: u16,
    id: ConsumerId,
    active: bool,
    activity: String,
    exclusive: bool,
    priority: i64,
    timeout_ms: Option<u64>,
    next_offset: Option<Seq>,
}

/// A consumer, as its session knows it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Subscriber {
    node: u16,
    id: ConsumerId,
    node_name: String,
    connection: String,
    user: String,
    backend: Backend,
    client: Option<String>,
    protocol: Option<String>,
    channel: u16,
    channel_pid: String,
    tag: String,
    ack_required: bool,
    prefetch: u16,
    timeout_ms: Option<u64>,
    arguments: Value,
    /// Set for a subscription of the stream protocol, whose session decides whether it is active.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    activity: Option<String>,
}

/// All consumers of a virtual host's queues; see [`consumers_of`].
pub fn consumers(broker: &Broker, vhost: &str) -> Result<Vec<ConsumerRow>> {
    let mut rows = consumers_of(broker, &find_vhost(broker.vhosts(), vhost)?.queues())?;
    rows.extend(consumers_of_unshared(broker, vec![vhost.to_owned()]));
    rows.cold_sort_by(|a, b| a.queue_name.cmp(&b.queue_name));
    Ok(rows)
}

/// The consumers of the MQTT queues that other nodes have for themselves, in these virtual hosts.
pub fn consumers_of_unshared(broker: &Broker, vhosts: Vec<String>) -> Vec<ConsumerRow> {
    Inquiry::of_others(broker, &ListUnsharedConsumers { vhosts }).rows().collect()
}

/// One node's part of [`consumers_of_unshared`].
#[derive(Serialize, Deserialize)]
struct ListUnsharedConsumers {
    vhosts: Vec<String>,
}

impl Command for ListUnsharedConsumers {
    const NAME: &str = "list_unshared_consumers";
    type Output = Vec<ConsumerRow>;
}

impl ListUnsharedConsumers {
    fn run(&self, broker: &Broker) -> Result<Vec<ConsumerRow>> {
        let vhosts = self.vhosts.iter().filter_map(|name| broker.vhost(name).ok());
        let queues = vhosts.flat_map(|vhost| vhost.queues_where(|queue| queue.role.is_local()));
        consumers_of(broker, &Vec::from_iter(queues))
    }
}

/// All consumers of these queues, on any node. Blocks until the sessions that have them have answered; consumers that
/// began or ended meanwhile are omitted, and so are those that only an offline node knows.
pub fn consumers_of(broker: &Broker, queues: &[Arc<QueueHandle>]) -> Result<Vec<ConsumerRow>> {
    let mut seats = own_seats(broker, queues);
    let mut subscribers = Vec::new();
    if broker.shards().is_some() {
        seats.extend(seats_elsewhere(broker, queues));
        let mut inquiry = Inquiry::new(broker);
        for (number, node) in broker.nodes().others() {
            let query = ListSubscribers::of(&seats, number.0);
            if !query.consumers.is_empty() {
                inquiry.ask(node, &query);
            }
        }
        subscribers.extend(inquiry.rows());
    }
    let own = ListSubscribers::of(&seats, broker.nodes().own.0);
    subscribers.extend(own_subscribers(broker, queues, &own.consumers)?);
    let mut subscribers: HashMap<_, _> =
        subscribers.into_iter().map(|one| ((one.node, one.id), one)).collect();
    seats.cold_sort_by_key(|seat| (seat.queue, seat.node, seat.id));
    let mut rows = Vec::new();
    for queue in queues {
        let from = seats.partition_point(|seat| seat.queue < queue.id.0);
        for seat in seats[from..].iter().take_while(|seat| seat.queue == queue.id.0) {
            rows.extend(
                subscribers.remove(&(seat.node, seat.id)).map(|subscriber| row(queue, seat, subscriber)),
            );
        }
    }
    Ok(rows)
}

fn row(queue: &QueueHandle, seat: &Seat, subscriber: Subscriber) -> ConsumerRow {
    let activity = subscriber.activity.unwrap_or_else(|| seat.activity.clone());
    ConsumerRow {
        queue_name: queue.definition.name.to_string(),
        channel_pid: subscriber.channel_pid,
        connection: subscriber.connection,
        channel: subscriber.channel,
        consumer_tag: subscriber.tag,
        ack_required: subscriber.ack_required,
        prefetch_count: subscriber.prefetch,
        active: seat.active && activity != Activity::Waiting.name(),
        activity_status: activity,
        exclusive: seat.exclusive,
        priority: seat.priority,
        consumer_timeout: subscriber.timeout_ms.or(seat.timeout_ms).filter(|_| subscriber.ack_required),
        arguments: subscriber.arguments,
        consumer: seat.id,
        vhost: queue.definition.vhost.to_string(),
        next_offset: seat.next_offset,
        node: subscriber.node_name,
        user: subscriber.user,
        backend: subscriber.backend,
        client: subscriber.client,
        protocol: subscriber.protocol,
    }
}

/// The seats in those queues that this node leads.
fn own_seats(broker: &Broker, queues: &[Arc<QueueHandle>]) -> Vec<Seat> {
    let (own, mut seats) = (broker.nodes().own.0, Vec::new());
    for queue in queues {
        let (from, state) = (seats.len(), queue.lock());
        for (id, consumer) in state.machine.consumers().iter() {
            let activity = state.machine.activity(id);
            seats.push(Seat {
                queue: queue.id.0,
                node: own,
                id,
                active: activity != Activity::Waiting,
                activity: activity.name().to_owned(),
                exclusive: consumer.exclusive,
                priority: priority_in(consumer.priority),
                timeout_ms: state
                    .machine
                    .consumer_timeout_ms()
                    .or(broker.settings().defaults.consumer_timeout_of(queue)),
                next_offset: state.machine.reads_from(id),
            });
        }
        drop(state);
        for seat in &mut seats[from..] {
            let origin = broker.shards().and_then(|shards| shards.origin_of(queue, seat.id));
            (seat.node, seat.id) = origin.unwrap_or((own, seat.id));
        }
    }
    seats
}

/// The seats in those queues that other nodes lead.
fn seats_elsewhere(broker: &Broker, queues: &[Arc<QueueHandle>]) -> Vec<Seat> {
    let mut by_leader: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    for queue in queues {
        let leader =
            broker.vhost(&queue.definition.vhost).ok().and_then(|vhost| vhost.home_elsewhere(queue.id));
        leader.inspect(|leader| by_leader.entry(leader.to_string()).or_default().push(queue.id.0));
    }
    let mut inquiry = Inquiry::new(broker);
    by_leader.into_iter().for_each(|(leader, queues)| inquiry.ask(&leader, &ListSeats(queues)));
    inquiry.rows().collect()
}

/// Describes these consumers of this node's sessions, which consume from `queues`.
fn own_subscribers(
    broker: &Broker,
    queues: &[Arc<QueueHandle>],
    ids: &HashSet<ConsumerId>,
) -> Result<Vec<Subscriber>> {
    let through_leaders = broker.shards().map(|shards| shards.sessions_of(ids)).unwrap_or_default();
    let mut sessions: HashSet<_> = through_leaders.iter().map(Arc::as_ptr).collect();
    for queue in queues {
        let state = queue.lock();
        sessions.extend(
            state.machine.consumers().iter().map(|(_, consumer)| Arc::as_ptr(consumer.waker.session())),
        );
    }
    let is_asked = |info: &ConnectionInfo| sessions.contains(&Arc::as_ptr(&info.waker));
    let (node, mut subscribers) = (broker.nodes().own.0, Vec::new());
    for SessionReport { info, consumers, channels } in ask(broker.connections(), is_asked)? {
        for consumer in consumers.into_iter().filter(|consumer| ids.contains(&consumer.id)) {
            let mut subscriptions = channels.iter().flat_map(|channel| &channel.streams.subscriptions);
            let subscription = subscriptions.find(|subscription| subscription.consumer == consumer.id);
            subscribers.push(Subscriber {
                activity: subscription.map(|subscription| subscription.activity.name().to_owned()),
                node,
                id: consumer.id,
                node_name: broker.settings().node_name.clone(),
                connection: info.name.clone(),
                user: info.user.clone(),
                backend: info.backend,
                client: info.client_name(),
                protocol: Some(info.protocol.name().to_owned()),
                channel: consumer.channel,
                channel_pid: channel_pid(&info, consumer.channel),
                tag: consumer.tag,
                ack_required: consumer.ack_required,
                prefetch: consumer.prefetch,
                timeout_ms: consumer.timeout_ms,
                arguments: table_value(&consumer.arguments),
            });
        }
    }
    Ok(subscribers)
}

fn find_queues(broker: &Broker, ids: &[u64]) -> Vec<Arc<QueueHandle>> {
    ids.iter().filter_map(|id| broker.vhosts().queue_by_id(QueueId(*id))).collect()
}

/// Lists the seats in the queues with these ids.
#[derive(Serialize, Deserialize)]
struct ListSeats(Vec<u64>);

impl Command for ListSeats {
    const NAME: &str = "list_seats";
    type Output = Vec<Seat>;
}

impl ListSeats {
    fn run(&self, broker: &Broker) -> Result<Vec<Seat>> {
        Ok(own_seats(broker, &find_queues(broker, &self.0)))
    }
}

/// Describes consumers of a node's sessions.
#[derive(Serialize, Deserialize)]
struct ListSubscribers {
    queues: Vec<u64>,
    consumers: HashSet<ConsumerId>,
}

impl ListSubscribers {
    fn of(seats: &[Seat], node: u16) -> Self {
        let of_node = seats.iter().filter(|seat| seat.node == node);
        let (mut queues, consumers): (Vec<_>, _) = of_node.map(|seat| (seat.queue, seat.id)).unzip();
        queues.dedup();
        Self { queues, consumers }
    }
}

impl Command for ListSubscribers {
    const NAME: &str = "list_subscribers";
    type Output = Vec<Subscriber>;
}

impl ListSubscribers {
    fn run(&self, broker: &Broker) -> Result<Vec<Subscriber>> {
        own_subscribers(broker, &find_queues(broker, &self.queues), &self.consumers)
    }
}

/// Registers the handlers of this module's commands.
pub(crate) fn serve_commands(broker: &Arc<Broker>) {
    broker.serve_command(|broker, command: ListSeats| command.run(broker));
    broker.serve_command(|broker, command: ListSubscribers| command.run(broker));
    broker.serve_command(|broker, command: ListUnsharedConsumers| command.run(broker));
}
