//! Counts and rates, with their names in RabbitMQ's responses.

use posthouse_model::text::json::object_of;
use posthouse_node::session::connections::Churn;
use posthouse_statistics::QueueStats;
use posthouse_statistics::Waiting;
use posthouse_statistics::history::History;
use posthouse_storage::wal::LogCounts;
use posthouse_vhosts::connection::channel_counts::ChannelCounts;
use posthouse_vhosts::connection::info::TrafficCounts;
use posthouse_vhosts::monitoring::counts::{Counts, RATE_MS};
use posthouse_vhosts::vhost::activity::{ActivityCounts, Counted, ExchangeCounts};
use serde_json::{Map, Value, json};

use crate::series::Series;

/// A count and its name.
pub(crate) type Measure<C> = (&'static str, fn(&C) -> u64);

/// Message counts.
pub(crate) const LENGTHS: &[Measure<Counts>] = &[
    ("messages", Counts::messages),
    ("messages_ready", |counts| counts.ready),
    ("messages_unacknowledged", |counts| counts.unacknowledged),
];

/// The counts of [`LENGTHS`] without retained records.
pub(crate) const WAITING: &[Measure<Waiting>] = &[
    ("messages", |counts| counts.ready + counts.unacknowledged),
    ("messages_ready", |counts| counts.ready),
    ("messages_unacknowledged", |counts| counts.unacknowledged),
];

/// `message_stats` of a queue.
pub(crate) const EVENTS: &[Measure<Counts>] = &[
    ("publish", |counts| counts.publish),
    ("deliver", |counts| counts.deliver),
    ("deliver_no_ack", |counts| counts.deliver_no_ack),
    ("get", |counts| counts.get),
    ("get_no_ack", |counts| counts.get_no_ack),
    ("get_empty", |counts| counts.get_empty),
    ("deliver_get", Counts::delivered),
    ("redeliver", |counts| counts.redeliver),
    ("ack", |counts| counts.ack),
];

/// `message_stats` of virtual hosts, in addition to or instead of those of queues.
pub(crate) const PUBLISHING: &[Measure<ActivityCounts>] = &[
    ("publish", |counts| counts.of(Counted::Published)),
    ("confirm", |counts| counts.of(Counted::Confirmed)),
    ("return_unroutable", |counts| counts.of(Counted::Returned)),
    ("drop_unroutable", |counts| counts.of(Counted::Dropped)),
];

/// `message_stats` of exchanges.
pub(crate) const ROUTING: &[Measure<ExchangeCounts>] = &[
    ("publish_in", |counts| counts.published),
    ("publish_out", |counts| counts.routed),
    ("unroutable", |counts| counts.unroutable),
];

/// `message_stats` of channels.
pub(crate) const CHANNEL: &[Measure<ChannelCounts>] = &[
    ("publish", |counts| counts.published.publish),
    ("confirm", |counts| counts.published.confirm),
    ("return_unroutable", |counts| counts.published.returned),
    ("drop_unroutable", |counts| counts.published.dropped),
    ("deliver", |counts| counts.delivered.deliver),
    ("deliver_no_ack", |counts| counts.delivered.deliver_no_ack),
    ("get", |counts| counts.delivered.get),
    ("get_no_ack", |counts| counts.delivered.get_no_ack),
    ("get_empty", |counts| counts.delivered.get_empty),
    ("deliver_get", |counts| counts.delivered.all()),
    ("redeliver", |counts| counts.delivered.redeliver),
    ("ack", |counts| counts.delivered.ack),
];

/// `churn_rates` of queues.
pub(crate) const QUEUE_CHURN: &[Measure<ActivityCounts>] = &[
    ("queue_declared", |counts| counts.of(Counted::QueueDeclared)),
    ("queue_created", |counts| counts.of(Counted::QueueCreated)),
    ("queue_deleted", |counts| counts.of(Counted::QueueDeleted)),
];

/// `churn_rates` of connections and channels.
pub(crate) const CHURN: &[Measure<Churn>] = &[
    ("connection_created", |churn| churn.connections_opened),
    ("connection_closed", |churn| churn.connections_closed),
    ("channel_created", |churn| churn.channels_opened),
    ("channel_closed", |churn| churn.channels_closed),
];

/// Traffic of connections.
pub(crate) const TRAFFIC: &[Measure<TrafficCounts>] = &[
    ("recv_oct", |traffic| traffic.received_bytes),
    ("recv_cnt", |traffic| traffic.reads),
    ("send_oct", |traffic| traffic.sent_bytes),
    ("send_cnt", |traffic| traffic.writes),
];

/// Writes to the log.
pub(crate) const LOG: &[Measure<LogCounts>] = &[
    ("io_write_count", |log| log.writes),
    ("io_write_bytes", |log| log.written_bytes),
    ("io_sync_count", |log| log.syncs),
    // RabbitMQ reports only the average, from which averages over other periods cannot be derived.
    ("io_sync_time_us", |log| log.sync_us),
];

/// Adds the sums of several histories with their rates, and historical samples if requested.
pub(crate) fn put<'a, C: Copy + PartialEq + 'a>(
    object: &mut Map<String, Value>,
    histories: impl Iterator<Item = &'a History<C>> + Clone,
    measures: &[Measure<C>],
    series: Option<Series>,
) {
    let taken_ms = histories.clone().map(History::taken_ms).max().unwrap_or_default();
    for (name, count) in measures {
        let all: u64 = histories.clone().map(|history| count(&history.counts)).sum();
        // An empty sum of floats is -0.
        let rate = histories.clone().fold(0.0, |rate, history| rate + history.rate(RATE_MS, count));
        object.insert((*name).to_owned(), all.into());
        let mut details = object_of([("rate".to_owned(), rate.into())]);
        if let Some(series) = series {
            // Some histories may not go back as far as others.
            let at =
                |at_ms| histories.clone().filter_map(|h| h.at(at_ms, count)).reduce(|all, one| all + one);
            series.put(&mut details, taken_ms, &at);
        }
        object.insert(format!("{name}_details"), details.into());
    }
}

/// Reads the number in the field of that name, or in its `_details`; none when no measure has it.
pub(crate) fn number<C: Copy + PartialEq>(
    field: &str,
    measures: &[Measure<C>],
) -> Option<impl Fn(&History<C>) -> f64> {
    let name = field.strip_suffix("_details.rate");
    let (_, count) = *measures.iter().find(|(known, _)| *known == name.unwrap_or(field))?;
    Some(move |history: &History<C>| match name {
        Some(_) => history.rate(RATE_MS, count),
        None => count(&history.counts) as f64,
    })
}

/// Returns how far a queue's consumers are behind: its length, arrivals and removals per second over 1, 5 and 60
/// seconds, the wait of a message that arrives now, and the time until the queue is empty. The two times are null while
/// nothing is removed or the queue grows, respectively. Streams have no delay.
pub(crate) fn delay(stats: &QueueStats) -> Value {
    let Some(pace) = stats.pace() else { return Value::Null };
    let rates = |count: fn(&Counts) -> u64| {
        let [one, five, sixty] = [1_000, 5_000, 60_000].map(|over_ms| stats.messages().rate(over_ms, count));
        json!({"1s": one, "5s": five, "60s": sixty})
    };
    json!({
        "length": pace.length,
        "arrival_rate": rates(|counts| counts.publish),
        "departure_rate": rates(Counts::departed),
        "delay_seconds": pace.delay_seconds(),
        "empty_in_seconds": pace.empty_in_seconds(),
        "processing_seconds": pace.processing_seconds(),
        "is_growing": pace.is_growing(),
        "removal_rate": {
            "max_length": stats.messages().rate(RATE_MS, |counts| counts.removed.max_length),
            "expired": stats.messages().rate(RATE_MS, |counts| counts.removed.expired),
            "delivery_limit": stats.messages().rate(RATE_MS, |counts| counts.removed.delivery_limit),
            "are_dead_lettered": stats.dead_letters,
        },
    })
}
