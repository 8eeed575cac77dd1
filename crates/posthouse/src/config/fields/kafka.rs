//! The settings of Kafka's protocol.

use std::time::Duration;

use posthouse_vhosts::vhost::partitions::PARTITIONS_MAX;

use super::{Field, Secrecy};
use crate::config::named_listeners;
use crate::config::values::{
    FLAG, NONE, duration, filled, listeners_or_off, none_or, optional, optional_listeners, or_none, quoted,
    size, small, word,
};

const TEN_YEARS: Duration = Duration::from_secs(3_650 * 86_400);

pub(super) const FIELDS: &[Field] = &[
    field!(
        kafka.listeners,
        "addresses for Kafka's clients, \"off\" for none",
        |g| optional_listeners(g, 9_092),
        |v| listeners_or_off(v)
    ),
    field!(
        kafka.tls_listeners,
        "addresses with TLS, \"off\" for none",
        |g| optional_listeners(g, 9_093),
        |v| listeners_or_off(v)
    ),
    field!(
        kafka.named_listeners,
        "further listeners, each with its own advertised address and way of logging in",
        |g| named_listeners::read(g),
        |v| named_listeners::show(v)
    ),
    field!(
        kafka.advertised_host,
        "host that clients are told to connect to, \"none\" for the address they have reached",
        |g| optional(g, "a host"),
        |v| or_none(v.as_ref())
    ),
    field!(
        kafka.advertised_port,
        "port that clients are told to connect to, 0 for that of kafka.listeners",
        |g| small(g, 0, 65_535),
        |v| v.to_string()
    ),
    field!(kafka.advertised_tls_port, "the same for kafka.tls_listeners", |g| small(g, 0, 65_535), |v| v
        .to_string()),
    field!(
        kafka.registry_listeners,
        "addresses that serve only the schema registry of kafka.vhost, \"off\" for none",
        |g| optional_listeners(g, 8_081),
        |v| listeners_or_off(v)
    ),
    field!(
        kafka.registry_tls_listeners,
        "the same with TLS, \"off\" for none",
        |g| optional_listeners(g, 8_081),
        |v| listeners_or_off(v)
    ),
    field!(kafka.vhost, "virtual host of clients that name none", |g| filled(g, "a name"), |v| quoted(v)),
    field!(kafka.auto_create_topics, "create a topic when a client asks for it", |g| word(g, FLAG), |v| v
        .to_string()),
    field!(
        kafka.partitions,
        "partitions of a topic whose creator names no number",
        |g| small(g, 1, PARTITIONS_MAX as u64),
        |v| v.to_string()
    ),
    field!(
        kafka.retention,
        "retention.ms of a topic whose creator sets none, \"none\" for no limit",
        |g| none_or(g, |g| g.duration(Duration::from_secs(1)..=TEN_YEARS)),
        |v| v.map_or_else(|| quoted(NONE), duration)
    ),
    field!(
        kafka.retention_size,
        "the same for retention.bytes",
        |g| none_or(g, |g| g.size(1 << 20..=1 << 50)),
        |v| v.map_or_else(|| quoted(NONE), size)
    ),
    field!(
        kafka.offsets_retention,
        "how long the offsets of a consumer group are kept once it no longer uses them",
        |g| g.duration(Duration::from_secs(60)..=TEN_YEARS),
        |v| duration(*v)
    ),
    field!(
        kafka.max_transaction_timeout,
        "the longest transaction.timeout.ms that a producer may ask for",
        |g| g.duration(Duration::from_secs(1)..=Duration::from_secs(86_400)),
        |v| duration(*v)
    ),
    field!(
        kafka.max_group_delay,
        "a consumer group whose records wait longer is reported as behind",
        |g| g.duration(Duration::from_secs(1)..=Duration::from_secs(30 * 86_400)),
        |v| duration(*v)
    ),
    field!(kafka.proxy_protocol, "connections begin with a PROXY protocol header", |g| word(g, FLAG), |v| v
        .to_string()),
];
