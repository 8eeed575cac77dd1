//! The settings of RabbitMQ's stream protocol.

use std::time::Duration;

use super::{Field, Secrecy};
use crate::config::named_listeners;
use crate::config::values::{
    FLAG, duration, heartbeat, listeners_or_off, optional, optional_listeners, or_none, small, word,
};

pub(super) const FIELDS: &[Field] = &[
    field!(
        stream.listeners,
        "addresses for RabbitMQ's stream protocol, \"off\" for none",
        |g| optional_listeners(g, 5_552),
        |v| listeners_or_off(v)
    ),
    field!(
        stream.tls_listeners,
        "addresses with TLS, \"off\" for none",
        |g| optional_listeners(g, 5_551),
        |v| listeners_or_off(v)
    ),
    field!(
        stream.named_listeners,
        "further listeners, each with its own advertised address and way of logging in",
        |g| named_listeners::read(g),
        |v| named_listeners::show(v)
    ),
    field!(
        stream.advertised_host,
        "host that clients are told to connect to, \"none\" for the address they have reached",
        |g| optional(g, "a host"),
        |v| or_none(v.as_ref())
    ),
    field!(
        stream.advertised_port,
        "port that clients are told to connect to, 0 for that of stream.listeners",
        |g| small(g, 0, 65_535),
        |v| v.to_string()
    ),
    field!(
        stream.advertised_tls_host,
        "the host for clients with TLS, \"none\" for stream.advertised_host",
        |g| optional(g, "a host"),
        |v| or_none(v.as_ref())
    ),
    field!(
        stream.advertised_tls_port,
        "the port for clients with TLS, 0 for that of stream.tls_listeners",
        |g| small(g, 0, 65_535),
        |v| v.to_string()
    ),
    field!(stream.frame_max, "bytes, largest frame offered", |g| small(g, 4_096, 16 << 20), |v| v
        .to_string()),
    field!(stream.heartbeat, "offered interval, whole seconds, 0s for none", |g| heartbeat(g), |v| duration(
        *v
    )),
    field!(
        stream.request_timeout,
        "for a single active consumer to answer that its turn begins or ends",
        |g| g.duration(Duration::from_millis(100)..=Duration::from_secs(3_600)),
        |v| duration(*v)
    ),
    field!(
        stream.exact_filters,
        "a filter selects single messages rather than whole chunks",
        |g| word(g, FLAG),
        |v| v.to_string()
    ),
    field!(
        stream.unpack_sub_entries,
        "sub-entries are decompressed before they are delivered",
        |g| word(g, FLAG),
        |v| v.to_string()
    ),
    field!(stream.proxy_protocol, "connections begin with a PROXY protocol header", |g| word(g, FLAG), |v| v
        .to_string()),
];
