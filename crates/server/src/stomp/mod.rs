//! STOMP connections.
//!
//! `opening.rs` reads CONNECT, `session/` is an open connection; [`crate::net`] drives both.

mod failure;
mod opening;
mod session;

use std::sync::Arc;

use posthouse_tls::handed_over::Entrance;

use crate::net::listen::{Listener, ListenerSettings, Server};
use opening::Opening;

/// The STOMP settings.
#[derive(Clone, Debug)]
pub struct StompSettings {
    /// The header `server` of CONNECTED.
    pub server: String,
    /// The user and password of clients without a login; none for the anonymous user.
    pub default_login: Option<(String, String)>,
    /// Whether a NACK without the header `requeue` requeues its messages.
    pub nack_requeues: bool,
    /// The exchange that `/topic/` stands for.
    pub topic_exchange: Arc<str>,
    /// The virtual host of clients that name none.
    pub vhost: String,
    /// Names of this broker, which in the header `host` stand for that virtual host; `*` for every unknown name.
    pub host_names: Vec<String>,
}

impl Server {
    /// Starts accepting STOMP clients on a listener.
    pub fn accept_stomp(&mut self, listener: Listener, settings: StompSettings) {
        let settings = Arc::new(settings);
        self.accept(listener, move |broker| Opening::new(broker, settings.clone()));
    }

    /// Returns the entry point for STOMP over WebSocket.
    pub fn stomp_entrance(&self, listener: ListenerSettings, settings: StompSettings) -> Entrance {
        let settings = Arc::new(settings);
        self.entrance(listener, move |broker| Opening::new(broker, settings.clone()))
    }
}
