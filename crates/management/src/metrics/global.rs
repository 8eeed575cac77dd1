//! Counts of messages by protocol and type of queue, which never decrease when objects are deleted.

use std::sync::atomic::Ordering::Relaxed;

use posthouse_model::queue_kind::QueueKind;
use posthouse_statistics::Totals;
use posthouse_vhosts::connection::channel_counts::DeliveryCounts;
use posthouse_vhosts::connection::protocol::Protocol;
use posthouse_vhosts::monitoring::counts::Removed;
use posthouse_vhosts::vhost::activity::{Counted, SIZE_LIMITS};

use super::View;
use super::text::{Family, Kind, Text};

/// The stream protocol's errors, with their response codes.
const STREAM_ERRORS: [(&str, u16); 17] = [
    ("global_stream_error_access_refused_total", 16),
    ("global_stream_error_authentication_failure_total", 8),
    ("global_stream_error_frame_too_large_total", 14),
    ("global_stream_error_internal_error_total", 15),
    ("global_stream_error_precondition_failed_total", 17),
    ("global_stream_error_publisher_does_not_exist_total", 18),
    ("global_stream_error_sasl_authentication_failure_loopback_total", 11),
    ("global_stream_error_sasl_challenge_total", 10),
    ("global_stream_error_sasl_error_total", 9),
    ("global_stream_error_sasl_mechanism_not_supported_total", 7),
    ("global_stream_error_stream_already_exists_total", 5),
    ("global_stream_error_stream_does_not_exist_total", 2),
    ("global_stream_error_stream_not_available_total", 6),
    ("global_stream_error_subscription_id_already_exists_total", 3),
    ("global_stream_error_subscription_id_does_not_exist_total", 4),
    ("global_stream_error_unknown_frame_total", 13),
    ("global_stream_error_vhost_access_failure_total", 12),
];

const PUBLISHED: &[(&str, &str, Counted)] = &[
    ("global_messages_received_total", "Messages received from publishers", Counted::Published),
    (
        "global_messages_received_confirm_total",
        "Messages received from publishers that wait for confirms",
        Counted::ConfirmWanted,
    ),
    ("global_messages_confirmed_total", "Messages confirmed to publishers", Counted::Confirmed),
    (
        "global_messages_unroutable_returned_total",
        "Mandatory messages that no queue took, returned",
        Counted::Returned,
    ),
    ("global_messages_unroutable_dropped_total", "Messages that no queue took, dropped", Counted::Dropped),
    (
        "channel_messages_unroutable_returned_total",
        "Mandatory messages that no queue took, returned",
        Counted::Returned,
    ),
    ("channel_messages_unroutable_dropped_total", "Messages that no queue took, dropped", Counted::Dropped),
    (
        "global_messages_routed_total",
        "Messages that arrived in queues, counted once for each",
        Counted::Routed,
    ),
];

/// Name, description and value of a counter.
type Row<T> = (&'static str, &'static str, fn(&T) -> u64);

const DELIVERED: &[Row<DeliveryCounts>] = &[
    ("global_messages_delivered_total", "Messages delivered to consumers", DeliveryCounts::all),
    (
        "global_messages_delivered_consume_manual_ack_total",
        "Messages delivered to consumers that acknowledge them",
        |counts| counts.deliver,
    ),
    (
        "global_messages_delivered_consume_auto_ack_total",
        "Messages delivered to consumers with automatic acknowledgement",
        |counts| counts.deliver_no_ack,
    ),
    (
        "global_messages_delivered_get_manual_ack_total",
        "Messages fetched one by one, to be acknowledged",
        |counts| counts.get,
    ),
    (
        "global_messages_delivered_get_auto_ack_total",
        "Messages fetched one by one with automatic acknowledgement",
        |counts| counts.get_no_ack,
    ),
    ("global_messages_get_empty_total", "Fetches that found no message", |counts| counts.get_empty),
    ("global_messages_redelivered_total", "Messages delivered again", |counts| counts.redeliver),
    ("global_messages_acknowledged_total", "Messages acknowledged by consumers", |counts| counts.ack),
];

const REMOVED: &[Row<Removed>] = &[
    ("global_messages_dead_lettered_maxlen_total", "Messages removed because of a length limit", |removed| {
        removed.max_length
    }),
    ("global_messages_dead_lettered_expired_total", "Messages that expired", |removed| removed.expired),
    ("global_messages_dead_lettered_rejected_total", "Messages that consumers rejected", |removed| {
        removed.rejected
    }),
    (
        "global_messages_dead_lettered_delivery_limit_total",
        "Messages delivered more often than allowed",
        |removed| removed.delivery_limit,
    ),
];

fn label_of(protocol: Protocol) -> (&'static str, &'static str) {
    ("protocol", protocol.label())
}

/// Returns RabbitMQ's value of the label `queue_type`.
pub(super) fn label(kind: QueueKind) -> &'static str {
    match kind {
        QueueKind::Classic => "rabbit_classic_queue",
        QueueKind::Quorum => "rabbit_quorum_queue",
        QueueKind::Stream => "rabbit_stream_queue",
    }
}

/// Writes all global metrics.
pub(super) fn write(text: &mut Text, view: &View) {
    let totals = view.sample.totals();
    for (name, help, counted) in PUBLISHED {
        text.family(Family { name, kind: Kind::Counter, help });
        for (protocol, counts) in Protocol::ALL.iter().zip(&totals.activity) {
            text.value(name, &[label_of(*protocol)], counts.of(*counted));
        }
    }
    for (name, help, read) in DELIVERED {
        text.family(Family { name, kind: Kind::Counter, help });
        for (protocol, kind) in Protocol::ALL.into_iter().flat_map(|p| QueueKind::ALL.map(|kind| (p, kind))) {
            let total = read(&totals.deliveries[protocol as usize][kind as usize]);
            text.value(name, &[label_of(protocol), ("queue_type", label(kind))], total);
        }
    }
    for (name, help, read) in REMOVED {
        text.family(Family { name, kind: Kind::Counter, help });
        // Streams remove messages only by retention.
        for kind in [QueueKind::Classic, QueueKind::Quorum] {
            let stats = &totals.kinds[kind as usize];
            let (dead_lettered, all) = (read(&stats.dead_lettered), read(&stats.counts.removed));
            let queue_type = ("queue_type", label(kind));
            for (strategy, total) in [("at_least_once", dead_lettered), ("disabled", all - dead_lettered)] {
                text.value(name, &[queue_type, ("dead_letter_strategy", strategy)], total);
            }
        }
    }
    write_clients(text, view);
    for (name, code) in STREAM_ERRORS {
        let help = "Errors that clients of the stream protocol have got";
        let count = view.shared.broker.connections().stream_errors.of(code);
        text.single(Family { name, kind: Kind::Counter, help }, &[label_of(Protocol::Stream)], count);
    }
    write_sizes(text, &totals);
}

/// Writes the numbers of publishers and consumers.
fn write_clients(text: &mut Text, view: &View) {
    let connections = view.shared.broker.connections().list();
    let all: usize = view.sample.vhosts.iter().map(|vhost| vhost.consumers).sum();
    let of = |protocol| connections.iter().filter(move |info| info.protocol == protocol);
    let publishers =
        Protocol::ALL.map(|protocol| of(protocol).filter(|info| info.publishes.load(Relaxed)).count());
    let mut consumers = Protocol::ALL
        .map(|protocol| of(protocol).map(|info| info.consumers.load(Relaxed) as usize).sum::<usize>());
    // Some consumers have no connection. In a cluster, those of this node's queues are not those of its clients.
    if !view.shared.broker.is_in_cluster() {
        consumers[0] = all.saturating_sub(consumers[1..].iter().sum());
    }
    for (name, help, numbers) in [
        ("global_publishers", "Connections that have published", publishers),
        ("global_consumers", "Consumers", consumers),
    ] {
        text.family(Family { name, kind: Kind::Gauge, help });
        for (protocol, number) in Protocol::ALL.into_iter().zip(numbers) {
            text.value(name, &[label_of(protocol)], number);
        }
    }
}

fn write_sizes(text: &mut Text, totals: &Totals) {
    let help = "Sizes of messages received from publishers";
    text.family(Family { name: "message_size_bytes", kind: Kind::Histogram, help });
    for (protocol, all) in Protocol::ALL.into_iter().zip(&totals.sizes) {
        text.histogram("message_size_bytes", &[label_of(protocol)], SIZE_LIMITS, (&all.messages, all.bytes));
    }
}
