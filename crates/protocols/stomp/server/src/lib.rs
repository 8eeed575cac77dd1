//! STOMP connections.
//!
//! `opening.rs` reads CONNECT, `session/` is an open connection; [`posthouse_net`] drives both.

mod failure;
mod opening;
mod session;

use std::sync::Arc;

use posthouse_net::listen::{Listener, ListenerSettings, Server};
use posthouse_tls::handed_over::Entrance;

use opening::Opening;

/// The STOMP settings.
#[derive(Clone, Debug)]
pub struct StompSettings {
    /// The name of the product in the header `server` of CONNECTED.
    pub product: String,
    /// The version in that header.
    pub version: &'static str,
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

/// Starts accepting STOMP clients on a listener.
pub fn accept(server: &mut Server, listener: Listener, settings: StompSettings) {
    let settings = Arc::new(settings);
    server.accept(listener, move |broker| Opening::new(broker, settings.clone()));
}

/// Returns the entry point for STOMP over WebSocket.
pub fn entrance(server: &Server, listener: ListenerSettings, settings: StompSettings) -> Entrance {
    let settings = Arc::new(settings);
    server.entrance(listener, move |broker| Opening::new(broker, settings.clone()))
}
