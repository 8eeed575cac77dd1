//! Connections of OpenWire, the protocol of ActiveMQ's own clients.
//!
//! `opening.rs` agrees on the format and reads the login, and `connection.rs` is an open connection; [`posthouse_net`]
//! drives both. What queues, topics and subscriptions are in the broker is in [`posthouse_jms`].

mod advisories;
mod answers;
mod connection;
mod consumers;
mod destinations;
mod fault;
mod opening;
mod registering;
mod sending;
mod transactions;
mod waiting;

use std::sync::Arc;

use posthouse_net::listen::{Listener, Server};
use posthouse_node::broker::Broker;

use advisories::Advisories;
use opening::Opening;

/// What all connections share.
#[derive(Debug)]
struct Shared {
    /// The virtual host of clients that name none.
    vhost: String,
    advisories: Arc<Advisories>,
}

/// Starts accepting OpenWire's clients on all of a broker's listeners for them. `vhost` is the virtual host of clients
/// that name none.
pub fn accept(server: &mut Server, broker: &Arc<Broker>, listeners: Vec<Listener>, vhost: &str) {
    registering::serve_commands(broker);
    let shared = Arc::new(Shared { vhost: vhost.to_owned(), advisories: Advisories::start(broker) });
    for listener in listeners {
        let shared = shared.clone();
        server.accept(listener, move |broker| Opening::new(broker, shared.clone()));
    }
}
