//! Metrics of connections, channels, exchanges and virtual hosts.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use posthouse_admin::listings::ChannelRow;
use posthouse_model::name::Name;
use posthouse_statistics::Sample;
use posthouse_vhosts::connection::channel_counts::{DeliveryCounts, PublishCounts};
use posthouse_vhosts::connection::info::TrafficCounts;
use posthouse_vhosts::vhost::activity::Counted;

use super::View;
use super::parts::of_each;
use super::text::{Family, Kind, Text};
use crate::http::response::body::Parts;

type Read<T> = fn(&T) -> u64;

const TRAFFIC: &[(&str, &str, Read<TrafficCounts>)] = &[
    ("connection_incoming_bytes_total", "Bytes received on connections", |traffic| traffic.received_bytes),
    ("connection_outgoing_bytes_total", "Bytes sent on connections", |traffic| traffic.sent_bytes),
    ("connection_incoming_packets_total", "Reads from connections", |traffic| traffic.reads),
    ("connection_outgoing_packets_total", "Writes to connections", |traffic| traffic.writes),
];

const CHANNELS: Family =
    Family { name: "connection_channels", kind: Kind::Gauge, help: "Channels on a connection" };

const CHANNEL: &[(&str, &str, Read<ChannelRow>)] = &[
    ("channel_consumers", "Consumers on a channel", |channel| channel.consumer_count as u64),
    ("channel_messages_unacked", "Delivered but not yet acknowledged messages", |channel| {
        channel.messages_unacknowledged
    }),
    ("channel_messages_unconfirmed", "Published but not yet confirmed messages", |channel| {
        channel.messages_unconfirmed
    }),
    ("channel_messages_uncommitted", "Messages in a transaction that is not committed", |channel| {
        channel.messages_uncommitted
    }),
    ("channel_acks_uncommitted", "Acknowledgements in a transaction that is not committed", |channel| {
        channel.acks_uncommitted
    }),
    ("consumer_prefetch", "Limit of unacknowledged messages for each consumer", |channel| {
        channel.prefetch_count.into()
    }),
    ("channel_prefetch", "Limit of unacknowledged messages for all consumers of a channel", |channel| {
        channel.global_prefetch_count.into()
    }),
];

/// Messages of a channel, or of all channels since the start.
const CHANNEL_PUBLISHED: &[(&str, &str, Read<PublishCounts>)] = &[
    ("channel_messages_published_total", "Messages published", |published| published.publish),
    ("channel_messages_confirmed_total", "Messages confirmed to publishers", |published| published.confirm),
];

/// Unroutable messages of a channel. Outside `/metrics/detailed` these names have the totals by protocol.
const CHANNEL_UNROUTABLE: &[(&str, &str, Read<PublishCounts>)] = &[
    ("channel_messages_unroutable_returned_total", "Mandatory messages that no queue took, returned", |p| {
        p.returned
    }),
    ("channel_messages_unroutable_dropped_total", "Messages that no queue took, dropped", |p| p.dropped),
];

/// The groups of `/metrics/detailed` that [`of_channels`] writes.
pub(super) const CHANNEL_GROUPS: [&str; 3] =
    ["channel_metrics", "channel_exchange_metrics", "channel_queue_metrics"];

/// Deliveries to a channel, or to all channels since the start.
const CHANNEL_DELIVERED: &[(&str, &str, Read<DeliveryCounts>)] = &[
    ("channel_messages_delivered_ack_total", "Messages delivered to consumers that acknowledge them", |d| {
        d.deliver
    }),
    (
        "channel_messages_delivered_total",
        "Messages delivered to consumers with automatic acknowledgement",
        |delivered| delivered.deliver_no_ack,
    ),
    ("channel_messages_redelivered_total", "Messages delivered again", |delivered| delivered.redeliver),
    ("channel_messages_acked_total", "Messages acknowledged by consumers", |delivered| delivered.ack),
    ("channel_get_ack_total", "Messages fetched one by one, to be acknowledged", |delivered| delivered.get),
    ("channel_get_total", "Messages fetched one by one with automatic acknowledgement", |d| d.get_no_ack),
    ("channel_get_empty_total", "Fetches that found no message", |delivered| delivered.get_empty),
];

const EXCHANGE: Family = Family {
    name: "exchange_messages_published_total",
    kind: Kind::Counter,
    help: "Messages published to an exchange",
};

/// Writes the traffic of all connections and the messages of all channels since the start, and their current numbers.
pub(super) fn write_totals(text: &mut Text, view: &View) {
    let connections = view.shared.broker.connections();
    let traffic = connections.traffic();
    for (name, help, read) in TRAFFIC {
        text.single(Family { name, kind: Kind::Counter, help }, &[], read(&traffic));
    }
    let Sample { activity, messages, vhosts, .. } = &*view.sample;
    let (activity, messages) = (&activity.counts, &messages.counts);
    let (publish, confirm) = (activity.of(Counted::Published), activity.of(Counted::Confirmed));
    let published = PublishCounts { publish, confirm, ..PublishCounts::default() };
    let delivered = messages.deliveries();
    for (name, help, read) in CHANNEL_PUBLISHED {
        text.single(Family { name, kind: Kind::Counter, help }, &[], read(&published));
    }
    for (name, help, read) in CHANNEL_DELIVERED {
        text.single(Family { name, kind: Kind::Counter, help }, &[], read(&delivered));
    }
    text.single(EXCHANGE, &[], publish);
    for (name, help, counted) in [
        ("exchange_messages_confirmed_total", "Messages confirmed to publishers", Counted::Confirmed),
        ("exchange_messages_unroutable_returned_total", "Unroutable messages, returned", Counted::Returned),
        ("exchange_messages_unroutable_dropped_total", "Unroutable messages, dropped", Counted::Dropped),
    ] {
        text.single(Family { name, kind: Kind::Counter, help }, &[], activity.of(counted));
    }
    let open = connections.list();
    let channels: u64 = open.iter().map(|info| u64::from(info.channels.load(Ordering::Relaxed))).sum();
    text.single(CHANNELS, &[], channels);
    let unconfirmed = open.iter().map(|info| info.unconfirmed.load(Ordering::Relaxed)).sum();
    let consumers = vhosts.iter().map(|vhost| vhost.consumers as u64).sum();
    for ((name, help, _), number) in CHANNEL.iter().zip([consumers, messages.unacknowledged, unconfirmed]) {
        text.single(Family { name, kind: Kind::Gauge, help }, &[], number);
    }
}

/// Writes the number of messages published to each exchange.
pub(super) fn of_exchanges(prefix: &'static str, view: &View) -> Parts {
    let exchanges = view.sample.vhosts.iter().flat_map(|stats| {
        stats
            .exchanges()
            .map(|(name, history)| (stats.vhost.clone(), name.to_owned(), history.counts.published))
    });
    of_each(prefix, EXCHANGE, &Arc::new(Vec::from_iter(exchanges)), |text, (vhost, name, published)| {
        text.value(EXCHANGE.name, &[("vhost", vhost.name().as_str()), ("exchange", name)], published);
    })
}

/// Writes the traffic and channels of each connection. RabbitMQ calls the label of a connection `channel`.
pub(super) fn of_connections(prefix: &'static str, view: &View) -> Vec<Parts> {
    let connections = Arc::new(view.shared.broker.connections().list());
    let traffic = TRAFFIC.iter().map(|(name, help, read)| {
        of_each(prefix, Family { name, kind: Kind::Counter, help }, &connections, move |text, info| {
            text.value(
                name,
                &[("channel", &info.name), ("connection", &info.name)],
                read(&info.traffic.counts()),
            );
        })
    });
    let channels = of_each(prefix, CHANNELS, &connections, |text, info| {
        let count = info.channels.load(Ordering::Relaxed);
        text.value(CHANNELS.name, &[("channel", &info.name), ("connection", &info.name)], count);
    });
    traffic.chain([channels]).collect()
}

/// Writes the state and the messages of each channel, as far as their groups are requested.
pub(super) fn of_channels(
    prefix: &'static str,
    channels: Vec<ChannelRow>,
    wants: &impl Fn(&str) -> bool,
) -> Vec<Parts> {
    let [all, published, delivered] = CHANNEL_GROUPS.map(wants);
    let (channels, mut parts) = (Arc::new(channels), Vec::new());
    let mut add =
        |name: &'static str, kind, help: &'static str, read: Box<dyn Fn(&ChannelRow) -> u64 + Send>| {
            parts.push(of_each(prefix, Family { name, kind, help }, &channels, move |text, channel| {
                text.value(name, &[("channel", &channel.name)], read(channel));
            }));
        };
    for (name, help, read) in CHANNEL.iter().filter(|_| all) {
        add(name, Kind::Gauge, help, Box::new(read));
    }
    let unroutable = CHANNEL_UNROUTABLE.iter().filter(|_| published);
    for (name, help, read) in CHANNEL_PUBLISHED.iter().filter(|_| all || published).chain(unroutable) {
        add(name, Kind::Counter, help, Box::new(move |channel| read(&channel.counts.published)));
    }
    for (name, help, read) in CHANNEL_DELIVERED.iter().filter(|_| all || delivered) {
        add(name, Kind::Counter, help, Box::new(move |channel| read(&channel.counts.delivered)));
    }
    parts
}

/// Writes the virtual hosts, exchanges and bindings of the requested groups.
pub(super) fn write_definitions(text: &mut Text, view: &View, wants: &impl Fn(&str) -> bool) {
    const VHOST: Family =
        Family { name: "vhost_status", kind: Kind::Gauge, help: "Whether a virtual host is running" };
    const EXCHANGE: Family = Family { name: "exchange_name", kind: Kind::Info, help: "Exchanges" };
    const BINDINGS: Family =
        Family { name: "exchange_bindings", kind: Kind::Gauge, help: "Bindings of an exchange" };
    let vhosts = view.shared.broker.vhosts().list();
    text.set_prefix("rabbitmq_cluster_");
    if wants("vhost_status") {
        text.family(VHOST);
        vhosts.iter().for_each(|vhost| text.value(VHOST.name, &[("vhost", vhost.name())], 1));
    }
    for (group, family) in [("exchange_names", EXCHANGE), ("exchange_bindings", BINDINGS)] {
        if !wants(group) {
            continue;
        }
        text.family(family);
        for vhost in &vhosts {
            let exchanges: Vec<_> = vhost.with_topology(|topology| {
                let mut bindings: HashMap<Name, u64> = HashMap::new();
                if family.kind != Kind::Info {
                    topology.bindings().into_iter().for_each(|b| *bindings.entry(b.source).or_default() += 1);
                }
                let own = |name: &Name| bindings.get(name).copied().unwrap_or_default();
                let exchanges = topology.exchanges().into_iter();
                exchanges
                    .map(|exchange| (exchange.name.clone(), exchange.kind, own(&exchange.name)))
                    .collect()
            });
            for (name, kind, bindings) in exchanges {
                let labels =
                    [("vhost", vhost.name().as_str()), ("exchange", name.as_str()), ("type", kind.name())];
                text.value(family.name, &labels, if family.kind == Kind::Info { 1 } else { bindings });
            }
        }
    }
    text.set_prefix("rabbitmq_detailed_");
}
