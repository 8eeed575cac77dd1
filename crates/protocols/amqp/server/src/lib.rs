//! AMQP 0-9-1 connections.
//!
//! `handshake.rs` opens a connection, `session.rs` is an open one; [`posthouse_net`] drives both. The other modules are
//! parts of a session: one subject each.

mod audit;
mod channel;
mod confirms;
mod deliver;
mod handshake;
mod methods;
mod publish;
mod session;

use std::io;
use std::sync::Arc;

use posthouse_amqp::handshake::tune::Tune;
use posthouse_link_plans::endpoint::Standing;
use posthouse_net::listen::{ConnectionLimits, Inside, Listener, ListenerSettings, Server, Successor};
use posthouse_net::sasl::Mechanisms;
use posthouse_node::broker::Broker;
use posthouse_tls::handed_over::Entrance;
use tokio::net::UnixStream;

/// The AMQP settings.
#[derive(Clone, Debug)]
pub struct AmqpSettings {
    /// Limits proposed to clients.
    pub tune: Tune,
    /// `product` in the server properties.
    pub product: String,
    /// Takes the clients of AMQP 1.0, which share the listeners. If there is none, they are refused.
    pub amqp10: Option<TakeOver>,
}

/// Creates the handshake of another protocol, with the limits and the product's name of [`AmqpSettings`].
pub type TakeOver = fn(Arc<Broker>, ConnectionLimits, String, Mechanisms, Standing) -> Successor;

/// Opens AMQP sessions for clients inside the broker, such as shovels.
#[derive(Clone, Debug)]
pub struct AmqpInside(Inside, AmqpSettings);

impl AmqpInside {
    /// Connects. `name` stands for the server's end where connections are listed.
    ///
    /// # Errors
    /// Too many sockets are open.
    pub fn connect(&self, name: String, standing: Standing) -> io::Result<UnixStream> {
        let mut handshake = handshake::Handshake::new(self.0.broker().clone(), &self.1);
        (handshake.standing, handshake.is_inside) = (standing, true);
        self.0.connect(name, handshake)
    }
}

/// Returns the entry point for AMQP 0-9-1 clients inside the broker.
pub fn inside(server: &Server, settings: AmqpSettings) -> AmqpInside {
    AmqpInside(server.inside(), settings)
}

/// Starts accepting AMQP 0-9-1 clients on a listener.
pub fn accept(server: &mut Server, listener: Listener, settings: AmqpSettings) {
    server.accept(listener, move |broker| handshake::Handshake::new(broker, &settings));
}

/// Returns the entry point for AMQP 0-9-1 over WebSocket.
pub fn entrance(server: &Server, listener: ListenerSettings, settings: AmqpSettings) -> Entrance {
    server.entrance(listener, move |broker| handshake::Handshake::new(broker, &settings))
}
