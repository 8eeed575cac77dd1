//! AMQP 0-9-1 connections.
//!
//! `handshake.rs` opens a connection, `session.rs` is an open one; [`crate::net`] drives both. The other modules are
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

use posthouse_amqp::handshake::tune::Tune;
use posthouse_node::links::endpoint::Standing;
use posthouse_tls::handed_over::Entrance;
use tokio::net::UnixStream;

use crate::net::listen::{Inside, Listener, ListenerSettings, Server};

/// The AMQP settings.
#[derive(Clone, Debug)]
pub struct AmqpSettings {
    /// Limits proposed to clients.
    pub tune: Tune,
    /// `product` in the server properties.
    pub product: String,
}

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

impl Server {
    /// Returns the entry point for AMQP 0-9-1 clients inside the broker.
    pub fn amqp_inside(&self, settings: AmqpSettings) -> AmqpInside {
        AmqpInside(self.inside(), settings)
    }

    /// Starts accepting AMQP 0-9-1 clients on a listener.
    pub fn accept_amqp(&mut self, listener: Listener, settings: AmqpSettings) {
        self.accept(listener, move |broker| handshake::Handshake::new(broker, &settings));
    }

    /// Returns the entry point for AMQP 0-9-1 over WebSocket.
    pub fn amqp_entrance(&self, listener: ListenerSettings, settings: AmqpSettings) -> Entrance {
        self.entrance(listener, move |broker| handshake::Handshake::new(broker, &settings))
    }
}
