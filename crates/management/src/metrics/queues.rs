//! Metrics of queues: totals, or a line for each.

use std::fmt::{self, Display, Formatter};
use std::sync::Arc;

use posthouse_model::queue_kind::QueueKind;
use posthouse_node::monitoring::statistics::QueueStats;
use posthouse_node::monitoring::statistics::counts::Counts;

use super::View;
use super::text::{Family, Kind, Text};

/// Bytes of lines written at a time. Small enough not to stall a thread that serves connections.
const PART_BYTES: usize = 32 << 10;

/// How a metric is read.
#[derive(Clone, Copy)]
enum Source {
    /// From counts, whose totals include deleted queues.
    Counts(fn(&Counts) -> u64),
    /// From a queue.
    Queue(fn(&QueueStats) -> u64),
    /// From the counts of quorum queues. Others have no such metric.
    Quorum(fn(&Counts) -> u64),
    /// Commit latency of quorum queues, which all share one log.
    Commit,
    /// The Raft term of a quorum queue.
    Term,
    /// How long a message that arrives now has to wait. Specific to Posthouse.
    Delay,
    /// How long consumers hold a message. Specific to Posthouse.
    Processing,
    /// The share of the time in which consumers could take a message at once.
    Capacity,
    /// How many messages the slowest reader of a stream has yet to read. Others have no such metric.
    Lag,
}

/// A value of a metric.
enum Reading {
    Count(u64),
    Seconds(f64),
    Share(f32),
}

impl Display for Reading {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Count(count) => count.fmt(f),
            Self::Seconds(seconds) if seconds.is_infinite() => f.write_str("+Inf"),
            Self::Seconds(seconds) => seconds.fmt(f),
            Self::Share(share) => share.fmt(f),
        }
    }
}

impl Source {
    fn of_queue(self, queue: &QueueStats, view: &View) -> Option<Reading> {
        let is_quorum = queue.kind == QueueKind::Quorum;
        match self {
            Self::Counts(read) => Some(Reading::Count(read(&queue.counts()))),
            Self::Queue(read) => Some(Reading::Count(read(queue))),
            Self::Quorum(read) => is_quorum.then(|| Reading::Count(read(&queue.counts()))),
            Self::Commit => is_quorum.then_some(Reading::Seconds(view.sync_seconds)),
            Self::Term => is_quorum.then(|| Reading::Count(view.shared.broker.term_of(&queue.queue))),
            Self::Delay => queue.delay_seconds().map(Reading::Seconds),
            Self::Processing => queue.pace()?.processing_seconds().map(Reading::Seconds),
            Self::Capacity => Some(Reading::Share(queue.capacity())),
            Self::Lag => lag(queue).map(Reading::Count),
        }
    }

    /// Returns the total over all queues; for delays, the maximum.
    fn total(self, view: &View) -> Reading {
        let vhosts = view.sample.vhosts.iter();
        let queues = vhosts.clone().flat_map(|vhost| vhost.queues.iter());
        Reading::Count(match self {
            Self::Counts(read) => read(&view.sample.messages.counts),
            Self::Queue(read) => queues.map(read).sum(),
            Self::Quorum(read) => {
                let quorum = vhosts.map(|vhost| &vhost.kinds[QueueKind::Quorum as usize]);
                quorum.map(|all| read(&all.counts)).sum()
            }
            Self::Commit => return Reading::Seconds(view.sync_seconds),
            Self::Term => {
                let quorum = queues.filter(|queue| queue.kind == QueueKind::Quorum);
                quorum.map(|queue| view.shared.broker.term_of(&queue.queue)).sum()
            }
            Self::Delay => {
                let delays = queues.filter(|queue| queue.is_used()).filter_map(QueueStats::delay_seconds);
                return Reading::Seconds(delays.fold(0.0, f64::max));
            }
            Self::Processing => {
                let times = queues.filter_map(|queue| queue.pace()?.processing_seconds());
                return Reading::Seconds(times.fold(0.0, f64::max));
            }
            // RabbitMQ adds them up.
            Self::Capacity => return Reading::Share(queues.map(|queue| queue.capacity()).sum()),
            Self::Lag => queues.filter_map(lag).max().unwrap_or_default(),
        })
    }
}

/// Returns the lag of a stream's slowest reader. Streams are few, so inspecting each is cheap.
fn lag(queue: &QueueStats) -> Option<u64> {
    let is_stream = queue.kind == QueueKind::Stream;
    is_stream.then(|| queue.queue.lock().machine.longest_lag().unwrap_or_default())
}

struct Metric {
    /// The group that selects this metric in `/metrics/detailed`.
    group: &'static str,
    family: Family,
    source: Source,
}

const fn gauge(group: &'static str, name: &'static str, help: &'static str, source: Source) -> Metric {
    Metric { group, family: Family { name, kind: Kind::Gauge, help }, source }
}

const fn counter(name: &'static str, help: &'static str, read: fn(&Counts) -> u64) -> Metric {
    let family = Family { name, kind: Kind::Counter, help };
    Metric { group: "queue_delivery_metrics", family, source: Source::Counts(read) }
}

/// Defines a metric of the Raft log that a quorum queue has in RabbitMQ.
const fn raft(name: &'static str, help: &'static str, read: fn(&Counts) -> u64) -> Metric {
    gauge("ra_metrics", name, help, Source::Quorum(read))
}

const COMMITTED: &str =
    "Changes of quorum queues that are committed: messages that arrived and that were removed";
const SNAPSHOT: &str = "Committed changes without those that messages still in quorum queues need";
const TERM: &str = "Terms of quorum queues: one for each time that a node became the leader of one";
const COMMIT: &str = "How long it takes until a change of a quorum queue is committed";

fn committed(counts: &Counts) -> u64 {
    counts.publish + counts.departed()
}

fn snapshot(counts: &Counts) -> u64 {
    committed(counts).saturating_sub(counts.messages())
}

const METRICS: &[Metric] = &[
    gauge(
        "queue_coarse_metrics",
        "queue_messages_ready",
        "Messages ready to be delivered to consumers",
        Source::Counts(|counts| counts.ready),
    ),
    gauge(
        "queue_coarse_metrics",
        "queue_messages_unacked",
        "Messages delivered to consumers but not yet acknowledged",
        Source::Counts(|counts| counts.unacknowledged),
    ),
    gauge(
        "queue_coarse_metrics",
        "queue_messages",
        "Sum of ready and unacknowledged messages",
        Source::Counts(Counts::messages),
    ),
    gauge(
        "queue_metrics",
        "queue_messages_bytes",
        "Bytes of the bodies of ready and unacknowledged messages",
        Source::Counts(Counts::bytes),
    ),
    gauge(
        "queue_metrics",
        "queue_messages_ready_bytes",
        "Bytes of the bodies of ready messages",
        Source::Counts(|counts| counts.ready_bytes),
    ),
    gauge(
        "queue_metrics",
        "queue_messages_unacked_bytes",
        "Bytes of the bodies of unacknowledged messages",
        Source::Counts(|counts| counts.unacknowledged_bytes),
    ),
    gauge(
        "queue_consumer_count",
        "queue_consumers",
        "Consumers of a queue",
        Source::Queue(|queue| queue.consumers.into()),
    ),
    gauge(
        "queue_metrics",
        "queue_process_memory_bytes",
        "Memory of a queue and its messages in bytes",
        Source::Queue(|queue| queue.memory as u64),
    ),
    counter("queue_messages_published_total", "Messages that arrived in a queue", |counts| counts.publish),
    counter(
        "queue_messages_delivered_ack_total",
        "Messages delivered to consumers that acknowledge them",
        |counts| counts.deliver,
    ),
    counter(
        "queue_messages_delivered_total",
        "Messages delivered to consumers with automatic acknowledgement",
        |counts| counts.deliver_no_ack,
    ),
    counter("queue_messages_redelivered_total", "Messages delivered again", |counts| counts.redeliver),
    counter("queue_messages_acked_total", "Messages acknowledged by consumers", |counts| counts.ack),
    counter("queue_get_ack_total", "Messages fetched one by one, to be acknowledged", |counts| counts.get),
    counter("queue_get_total", "Messages fetched one by one with automatic acknowledgement", |counts| {
        counts.get_no_ack
    }),
    counter("queue_get_empty_total", "Fetches that found no message", |counts| counts.get_empty),
    // Dashboards ask for the names of RabbitMQ 3 and 4.0, and for those of 4.2.
    raft("raft_log_commit_index", COMMITTED, committed),
    raft("raft_commit_index", COMMITTED, committed),
    raft("raft_log_last_applied_index", COMMITTED, committed),
    raft("raft_last_applied", COMMITTED, committed),
    raft("raft_log_last_written_index", COMMITTED, committed),
    raft("raft_last_written_index", COMMITTED, committed),
    raft("raft_log_snapshot_index", SNAPSHOT, snapshot),
    raft("raft_snapshot_index", SNAPSHOT, snapshot),
    gauge("ra_metrics", "raft_term_total", TERM, Source::Term),
    gauge("ra_metrics", "raft_term", TERM, Source::Term),
    gauge("ra_metrics", "raft_entry_commit_latency_seconds", COMMIT, Source::Commit),
    gauge("ra_metrics", "raft_commit_latency_seconds", COMMIT, Source::Commit),
    gauge(
        "queue_delay",
        "queue_delay_seconds",
        "How long a message that arrives now has to wait, infinite while none is removed",
        Source::Delay,
    ),
    gauge(
        "queue_delay",
        "queue_processing_seconds",
        "How long consumers hold a message until they acknowledge it, on average",
        Source::Processing,
    ),
    gauge(
        "queue_metrics",
        "queue_consumer_capacity",
        "Share of the time in which a consumer could take a message at once",
        Source::Capacity,
    ),
    gauge(
        "queue_metrics",
        "queue_consumer_utilisation",
        "Former name of consumer capacity",
        Source::Capacity,
    ),
    gauge(
        "stream_consumer_metrics",
        "stream_consumer_max_offset_lag",
        "Messages that the slowest reader of a stream has yet to read",
        Source::Lag,
    ),
];

/// Writes the totals of all queues, and the longest delay.
pub(super) fn write_totals(text: &mut Text, view: &View) {
    for Metric { family, source, .. } in METRICS {
        let total = source.total(view);
        match source {
            Source::Delay | Source::Processing => {
                let name = if matches!(source, Source::Delay) {
                    "queue_delay_seconds_max"
                } else {
                    "queue_processing_seconds_max"
                };
                text.set_prefix("posthouse_");
                text.single(Family { name, ..*family }, &[], total);
                text.set_prefix("rabbitmq_");
            }
            _ => text.single(*family, &[], total),
        }
    }
    // RabbitMQ's metric for the slowest of its queues.
    let name = "raft_max_commit_latency_seconds";
    let family = Family { name, kind: Kind::Gauge, help: COMMIT };
    text.single(family, &[("ra_system", "quorum_queues")], Source::Commit.total(view));
}

/// Selects the queues to write; an empty selection means all.
#[derive(Debug, Default)]
pub(super) struct Chosen {
    pub(super) vhosts: Vec<String>,
    pub(super) queues: Vec<String>,
}

fn is_among(wanted: &[String], name: &str) -> bool {
    wanted.is_empty() || wanted.iter().any(|one| one == name)
}

/// The lines of chosen queues, metric by metric.
pub(super) struct Lines {
    view: Arc<View>,
    prefix: &'static str,
    metrics: std::vec::IntoIter<&'static Metric>,
    /// The metric, virtual host and queue that come next.
    next: Option<(&'static Metric, usize, usize)>,
    labels: Labels,
    chosen: Chosen,
}

impl Lines {
    /// Creates the lines of those groups.
    pub(super) fn new(
        view: Arc<View>,
        prefix: &'static str,
        group: impl Fn(&str) -> bool,
        chosen: Chosen,
    ) -> Self {
        // Most brokers have no quorum queues, and many no streams.
        let has = |kind| view.sample.vhosts.iter().any(|vhost| vhost.kinds[kind as usize].queues > 0);
        let is_wanted = |metric: &&Metric| {
            group(metric.group)
                && match metric.group {
                    "ra_metrics" => has(QueueKind::Quorum),
                    "stream_consumer_metrics" => has(QueueKind::Stream),
                    _ => true,
                }
        };
        let metrics: Vec<_> = METRICS.iter().filter(is_wanted).collect();
        let (metrics, labels) = (metrics.into_iter(), Labels::default());
        Self { view, prefix, metrics, next: None, labels, chosen }
    }

    fn prefix_of(&self, metric: &Metric) -> &'static str {
        if matches!(metric.source, Source::Delay | Source::Processing) { "posthouse_" } else { self.prefix }
    }
}

/// The labels of all queues, written with the first metric and copied with the others: names lie far apart in memory,
/// and fetching them again would dominate the scrape.
struct Labels {
    text: Text,
    /// The start of each queue's labels, and the end of the last.
    bounds: Vec<usize>,
    /// The queue that comes next.
    place: usize,
}

impl Default for Labels {
    fn default() -> Self {
        Self { text: Text::new(""), bounds: vec![0], place: 0 }
    }
}

impl Labels {
    fn next<'a>(&mut self, read: impl FnOnce() -> [(&'static str, &'a str); 2]) -> &str {
        self.place += 1;
        if self.place == self.bounds.len() {
            self.text.add_labels(&read());
            self.bounds.push(self.text.len());
        }
        &self.text.as_str()[self.bounds[self.place - 1]..self.bounds[self.place]]
    }
}

impl Iterator for Lines {
    type Item = String;

    fn next(&mut self) -> Option<String> {
        let mut text = Text::new(self.prefix);
        text.reserve(PART_BYTES + PART_BYTES / 8);
        while text.len() < PART_BYTES {
            let Some((metric, vhost, queue)) = self.next else {
                let Some(metric) = self.metrics.next() else { break };
                text.set_prefix(self.prefix_of(metric));
                text.family(metric.family);
                self.labels.place = 0;
                self.next = Some((metric, 0, 0));
                continue;
            };
            let Some(stats) = self.view.sample.vhosts.get(vhost) else {
                self.next = None;
                continue;
            };
            let is_chosen = is_among(&self.chosen.vhosts, stats.vhost.name());
            let Some(one) = stats.queues.get(queue).filter(|_| is_chosen) else {
                self.next = Some((metric, vhost + 1, 0));
                continue;
            };
            self.next = Some((metric, vhost, queue + 1));
            if !is_among(&self.chosen.queues, &one.queue.definition.name) {
                continue;
            }
            text.set_prefix(self.prefix_of(metric));
            let labels = self.labels.next(|| {
                [("vhost", stats.vhost.name().as_str()), ("queue", one.queue.definition.name.as_str())]
            });
            if let Some(value) = metric.source.of_queue(one, &self.view) {
                text.value_of(metric.family.name, labels, value);
            }
        }
        Some(String::from(text)).filter(|text| !text.is_empty())
    }
}
