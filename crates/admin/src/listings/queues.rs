//! Rows of queues.

use std::sync::Arc;

use posthouse_model::queue_settings::durability::Durability;
use posthouse_node::broker::Broker;
use posthouse_statistics::{QueueStats, Statistics};
use posthouse_vhosts::connection::info::ConnectionInfo;
use posthouse_vhosts::connection::waker::ConsumerWaker;
use posthouse_vhosts::definitions::arguments::table_value;
use posthouse_vhosts::queue::handle::{QueueHandle, QueueState};
use posthouse_vhosts::queue::paging;
use posthouse_vhosts::queue::services::Services;
use serde::Serialize;
use serde_json::Value;

use crate::listings::queue_sizes::{SizeColumns, StreamColumns};
use crate::listings::{AppliedColumns, Result, channels};

/// A queue.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct QueueRow {
    /// Name.
    pub name: String,
    /// Survives a restart.
    pub durable: bool,
    /// Durability of persistent messages: `sync`, `relaxed` or `memory`.
    pub durability: &'static str,
    /// Deleted with its last consumer.
    pub auto_delete: bool,
    /// Belongs to one connection.
    pub exclusive: bool,
    /// As declared.
    pub arguments: Value,
    /// The policies that apply to it.
    #[serde(flatten)]
    pub policies: AppliedColumns,
    /// Ready, delayed and unacknowledged.
    pub messages: u64,
    /// Ready messages.
    pub messages_ready: u64,
    /// Delivered, not yet acknowledged.
    pub messages_unacknowledged: u64,
    /// Returned, and delayed before they are ready again.
    pub messages_delayed: u64,
    /// How large its messages are.
    #[serde(flatten)]
    pub sizes: SizeColumns,
    /// Where the messages of a stream are.
    #[serde(flatten)]
    pub stream: StreamColumns,
    /// Consumers.
    pub consumers: usize,
    /// Bytes of memory that its messages take, including the metadata of paged-out messages.
    pub memory: usize,
    /// `classic`, `quorum` or `stream`
    #[serde(rename = "type")]
    pub kind: &'static str,
    /// `converting`, `paused`, `flow` while publishers are throttled because of it, or `running`
    pub state: &'static str,
    /// Its virtual host.
    pub vhost: String,
    /// Name of the connection it belongs to, or empty.
    pub owner_connection: String,
    /// The `pid` of that connection.
    pub owner_pid: Option<u64>,
    /// The tag of the exclusive consumer. It is empty if only the consumer's node knows it.
    pub exclusive_consumer_tag: Option<String>,
    /// The `pid` of that consumer's channel.
    pub exclusive_consumer_pid: Option<String>,
    /// The tag of the single active consumer, or empty.
    pub single_active_consumer_tag: String,
    /// The `pid` of its channel, or empty.
    pub single_active_consumer_pid: String,
    /// Messages that arrived since the start.
    pub messages_published: u64,
    /// Messages delivered since the start, including redeliveries.
    pub messages_delivered: u64,
    /// Messages redelivered since the start.
    pub messages_redelivered: u64,
    /// Messages acknowledged since the start.
    pub messages_acknowledged: u64,
    /// Messages removed by a length limit since the start.
    pub messages_maxlen: u64,
    /// Messages that expired since the start.
    pub messages_expired: u64,
    /// Messages that were rejected and not requeued since the start.
    pub messages_rejected: u64,
    /// Dead letters that are being moved, or wait for a target.
    pub messages_dlx: u64,
    /// Dead letters dropped since the start because their targets were full and the queue holds no more of them.
    pub messages_dlx_dropped: u64,
    /// Dead letters dropped since the start because the dead-letter exchange does not exist.
    pub messages_dlx_no_exchange: u64,
    /// Dead letters dropped since the start because the dead-letter exchange had no queue for them.
    pub messages_dlx_unroutable: u64,
    /// Dead letters dropped since the start because they would have returned to a queue that dead-lettered them before.
    pub messages_dlx_cycle: u64,
    /// Messages removed by the delivery limit since the start.
    pub messages_delivery_limit: u64,
    /// Messages removed as duplicates since the start.
    pub messages_duplicate: u64,
    /// Named publishers and Kafka's producers forgotten since the start, to make room for others.
    pub publishers_forgotten: u64,
}

/// A queue, and how far behind its consumers are.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct PacedRow {
    #[serde(flatten)]
    row: QueueRow,
    /// Messages that arrive per second.
    arrival_rate: f64,
    /// Messages removed per second, for whatever reason.
    departure_rate: f64,
    /// How long a message that arrives now has to wait; none while no message is removed, and in streams.
    delay_seconds: Option<f64>,
    /// Time until the queue is empty; none while it grows.
    empty_in_seconds: Option<f64>,
    /// Average time from delivery to acknowledgement; none while consumers acknowledge nothing.
    processing_seconds: Option<f64>,
    /// The share of the time in which a consumer could take a message at once.
    consumer_capacity: f64,
    /// RabbitMQ's former name of the same.
    consumer_utilisation: f64,
}

/// All queues of a virtual host, with their rates over the last five seconds.
pub fn paced_queues(broker: &Broker, statistics: &Statistics, vhost: &str) -> Result<Vec<PacedRow>> {
    let sample = statistics.with_all_queues(broker);
    let with_pace = |row: QueueRow| {
        let stats = sample.vhost(vhost).and_then(|stats| stats.queue(&row.name));
        let pace = stats.and_then(QueueStats::pace);
        let rounded = |number: f64| (number * 100.0).round() / 100.0;
        let capacity = stats.map_or(0.0, |stats| rounded(stats.capacity().into()));
        PacedRow {
            arrival_rate: pace.map_or(0.0, |pace| rounded(pace.arriving)),
            departure_rate: pace.map_or(0.0, |pace| rounded(pace.departing)),
            delay_seconds: pace.and_then(|pace| pace.delay_seconds()).map(rounded),
            empty_in_seconds: pace.and_then(|pace| pace.empty_in_seconds()).map(rounded),
            processing_seconds: pace.and_then(|pace| pace.processing_seconds()).map(rounded),
            consumer_capacity: capacity,
            consumer_utilisation: capacity,
            row,
        }
    };
    Ok(queues(broker, vhost)?.into_iter().map(with_pace).collect())
}

/// All queues of a virtual host.
pub fn queues(broker: &Broker, vhost: &str) -> Result<Vec<QueueRow>> {
    let connections = broker.connections().list();
    Ok(crate::find_vhost(broker.vhosts(), vhost)?
        .queues()
        .iter()
        .map(|queue| queue_row(broker.services(), queue, &connections))
        .collect())
}

/// One queue; `connections` are all that there are.
pub fn queue_row(services: &Services, queue: &QueueHandle, connections: &[Arc<ConnectionInfo>]) -> QueueRow {
    let definition = &queue.definition;
    let owner = definition.owner.and_then(|id| connections.iter().find(|info| info.id == id));
    let mut state = queue.lock();
    let state_now = state_name(&mut state);
    let (ready, unacked) = (state.machine.ready(), state.machine.unacked());
    let delayed = state.machine.delayed();
    let sizes = SizeColumns::of(&state);
    let active = state.machine.consumers().active_waker();
    let consumers = Some(state.machine.consumers()).filter(|consumers| consumers.has_exclusive());
    let exclusive =
        consumers.and_then(|all| all.iter().find_map(|(_, one)| one.exclusive.then_some(&one.waker)));
    // Without a log nothing is persisted, whatever the queue was declared as.
    let durability = services.wal().map_or(Durability::Memory, |_| queue.durability(&state));
    QueueRow {
        name: definition.name.to_string(),
        durable: definition.durable,
        durability: durability.name(),
        auto_delete: definition.auto_delete,
        exclusive: definition.owner.is_some(),
        arguments: table_value(&state.setup.arguments),
        policies: AppliedColumns::of(state.policy.as_deref()),
        messages: ready + delayed + unacked,
        messages_ready: ready,
        messages_unacknowledged: unacked,
        messages_delayed: delayed,
        sizes,
        stream: StreamColumns::of(&state),
        consumers: state.machine.consumers().len(),
        memory: state.machine.memory_bytes() + state.machine.descriptor_bytes(),
        kind: state.setup.kind().name(),
        state: state_now,
        vhost: definition.vhost.to_string(),
        owner_connection: owner.map(|info| info.name.clone()).unwrap_or_default(),
        owner_pid: owner.map(|info| info.id),
        exclusive_consumer_tag: exclusive.map(|consumer| consumer.tag().to_owned()),
        exclusive_consumer_pid: exclusive.and_then(|consumer| consumer_pid(consumer, connections)),
        single_active_consumer_tag: active.map(|consumer| consumer.tag().to_owned()).unwrap_or_default(),
        single_active_consumer_pid: active.and_then(|c| consumer_pid(c, connections)).unwrap_or_default(),
        messages_published: state.counters.published,
        messages_delivered: state.counters.delivered,
        messages_redelivered: state.counters.redelivered,
        messages_acknowledged: state.counters.acknowledged,
        messages_maxlen: state.machine.removed_counts().max_length,
        messages_expired: state.machine.removed_counts().expired,
        messages_rejected: state.machine.removed_counts().rejected,
        messages_dlx: state.machine.moving(),
        messages_dlx_dropped: state.counters.dead_letters_dropped.full,
        messages_dlx_no_exchange: state.counters.dead_letters_dropped.no_exchange,
        messages_dlx_unroutable: state.counters.dead_letters_dropped.unroutable,
        messages_dlx_cycle: state.counters.dead_letters_dropped.cycle,
        messages_delivery_limit: state.machine.removed_counts().delivery_limit,
        messages_duplicate: state.machine.removed_counts().duplicate,
        publishers_forgotten: state.machine.removed_counts().publishers,
    }
}

/// The state of a queue, as in [`QueueRow`].
pub fn queue_state(queue: &QueueHandle) -> &'static str {
    state_name(&mut queue.lock())
}

fn state_name(state: &mut QueueState) -> &'static str {
    match (state.converting, state.setup.paused, paging::is_throttled(state)) {
        (true, ..) => "converting",
        (_, true, _) => "paused",
        (_, _, true) => "flow",
        _ => "running",
    }
}

/// The `pid` of a consumer's channel; none when its connection has just ended.
fn consumer_pid(consumer: &ConsumerWaker, connections: &[Arc<ConnectionInfo>]) -> Option<String> {
    let connection = connections.iter().find(|info| Arc::ptr_eq(&info.waker, consumer.session()))?;
    Some(channels::channel_pid(connection, consumer.channel()))
}

#[cfg(test)]
mod tests {
    use posthouse_node::broker::declare::QueueDeclaration;
    use posthouse_node::lifecycle::start::StorageMode;
    use posthouse_node::lifecycle::start::testing::{PLENTY_BYTES, broker};
    use posthouse_node::publish::Publisher;
    use posthouse_vhosts::queue::operations;

    use super::*;

    fn publish(publisher: &mut Publisher, queue: &Arc<QueueHandle>, messages: usize) {
        let slot = publisher.slot(&[queue.id], |_| Some(queue.clone())).unwrap();
        for _ in 0..messages {
            publisher.append(slot, false, b"\0\x01q", b"", &[0; 100 << 10]);
            publisher.flush();
        }
    }

    #[test]
    fn queue_state_is_flow_while_its_publishers_are_throttled() {
        let broker = broker(StorageMode::InMemory, PLENTY_BYTES);
        let mut publisher = Publisher::new(broker.clone(), Arc::default());
        let declaration = QueueDeclaration { name: "q".into(), ..QueueDeclaration::default() };
        let queue = broker.declare_queue(&broker.vhost("/").unwrap(), declaration, 0).unwrap().queue;
        let listed = || queues(&broker, "/").unwrap()[0].state;
        publish(&mut publisher, &queue, 25);
        assert_eq!(listed(), "running");
        publish(&mut publisher, &queue, 25);
        assert!(publisher.is_throttling());
        assert_eq!(listed(), "flow");
        while operations::get(broker.services(), &queue, true, &Arc::default()).1.is_some() {}
        assert_eq!(listed(), "running");
    }
}
