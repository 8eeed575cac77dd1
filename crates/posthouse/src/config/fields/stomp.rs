//! The settings of STOMP.

use super::{Field, Secrecy};
use crate::config::oauth2::texts;
use crate::config::values::{FLAG, filled, list, listeners_or_off, optional_listeners, quoted, word};

pub(super) const FIELDS: &[Field] = &[
    field!(
        stomp.listeners,
        "addresses for STOMP, \"off\" for none",
        |g| optional_listeners(g, 61_613),
        |v| listeners_or_off(v)
    ),
    field!(
        stomp.tls_listeners,
        "addresses with TLS, \"off\" for none",
        |g| optional_listeners(g, 61_614),
        |v| listeners_or_off(v)
    ),
    field!(
        stomp.web_listeners,
        "for STOMP by WebSocket, \"off\" for none",
        |g| optional_listeners(g, 15_674),
        |v| listeners_or_off(v)
    ),
    field!(stomp.vhost, "virtual host of clients that name none", |g| filled(g, "a name"), |v| quoted(v)),
    field!(
        stomp.host_names,
        "further names of the broker in the header host, \"*\" for any",
        |g| texts(g),
        |v| list(v.iter())
    ),
    field!(stomp.proxy_protocol, "connections begin with a PROXY protocol header", |g| word(g, FLAG), |v| v
        .to_string()),
    field!(stomp.web_proxy_protocol, "the same for stomp.web_listeners", |g| word(g, FLAG), |v| v
        .to_string()),
];
