//! The settings of OpenWire.

use super::{Field, Secrecy};
use crate::config::values::{FLAG, filled, listeners_or_off, optional_listeners, quoted, word};

pub(super) const FIELDS: &[Field] = &[
    field!(
        openwire.listeners,
        "addresses for ActiveMQ's clients, \"off\" for none",
        |g| optional_listeners(g, 61_616),
        |v| listeners_or_off(v)
    ),
    field!(
        openwire.tls_listeners,
        "addresses with TLS, \"off\" for none",
        |g| optional_listeners(g, 61_617),
        |v| listeners_or_off(v)
    ),
    field!(openwire.vhost, "virtual host of clients that name none", |g| filled(g, "a name"), |v| quoted(v)),
    field!(
        openwire.proxy_protocol,
        "connections begin with a PROXY protocol header",
        |g| word(g, FLAG),
        |v| v.to_string()
    ),
];
