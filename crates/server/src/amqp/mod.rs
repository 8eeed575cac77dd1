//! AMQP 0-9-1 connections.
//!
//! `handshake.rs` opens a connection, `session.rs` is an open one; [`crate::net`] drives both. The other modules are
//! parts of a session: one subject each.

mod audit;
mod channel;
mod confirms;
mod deliver;
mod events;
mod handshake;
mod methods;
mod publish;
mod session;

use posthouse_amqp::handshake::tune::Tune;
use posthouse_tls::handed_over::Entrance;

use crate::net::listen::{Listener, ListenerSettings, Server};

/// The AMQP settings.
#[derive(Clone, Debug)]
pub struct AmqpSettings {
    /// Limits proposed to clients.
    pub tune: Tune,
    /// `product` in the server properties.
    pub product: String,
}

impl Server {
    /// Starts accepting AMQP 0-9-1 clients on a listener.
    pub fn accept_amqp(&mut self, listener: Listener, settings: AmqpSettings) {
        self.accept(listener, move |broker| handshake::Handshake::new(broker, &settings));
    }

    /// Returns the entry point for AMQP 0-9-1 over WebSocket.
    pub fn amqp_entrance(&self, listener: ListenerSettings, settings: AmqpSettings) -> Entrance {
        self.entrance(listener, move |broker| handshake::Handshake::new(broker, &settings))
    }
}
