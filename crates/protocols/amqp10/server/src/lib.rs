//! AMQP 1.0 connections. They share the listeners of AMQP 0-9-1, whose handshake passes them on.
//!
//! `opening.rs` opens a connection and `connection.rs` is an open one; [`posthouse_net`] drives both. A connection has
//! sessions, which listings show as channels, and a session has links. A link is *inbound* if the client sends on it,
//! and *outbound* if the broker does.

mod answers;
mod connection;
mod deliver;
mod links;
mod management;
mod opening;
mod outgoing;
mod publish;
mod route;
mod session;
mod settle;
mod terms;
mod timeouts;
mod transactions;
mod waiting;

use std::sync::Arc;

use posthouse_link_plans::endpoint::Standing;
use posthouse_net::listen::{ConnectionLimits, Successor};
use posthouse_net::sasl::Mechanisms;
use posthouse_node::broker::Broker;

/// Takes a connection from the handshake of AMQP 0-9-1. The protocol header is still in the connection's input.
pub fn take_over(
    broker: Arc<Broker>,
    limits: ConnectionLimits,
    product: String,
    mechanisms: Mechanisms,
    standing: Standing,
) -> Successor {
    let opening = opening::Handshake::new(broker, limits, product, mechanisms);
    Successor::new(if standing == Standing::Client { opening } else { opening.trusted() })
}
