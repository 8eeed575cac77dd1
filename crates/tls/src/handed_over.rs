//! Connections that one server hands over to another: HTTP clients that change to WebSocket.

use std::fmt::{self, Debug, Formatter};
use std::sync::Arc;

use posthouse_sockets::{Source, Stream};
use rustls::ServerConnection;

/// A connection that switches to another protocol.
#[derive(Debug)]
pub struct HandedOver {
    /// Its socket.
    pub socket: Stream,
    /// Its encryption, if it has any.
    pub tls: Option<ServerConnection>,
    /// Bytes that the client has sent for the next protocol.
    pub early: Vec<u8>,
    /// The client's end.
    pub peer: Source,
    /// The server's end, as the client sees it.
    pub local: String,
    /// Whether its `Origin` was admitted only because it names the host that was asked for. Any web page can do that
    /// by pointing its own name at the broker, so the client does not count as one of this machine.
    pub is_unlisted_page: bool,
}

/// Takes connections over.
#[derive(Clone)]
pub struct Entrance(Arc<dyn Fn(HandedOver) + Send + Sync>);

impl Entrance {
    /// Creates an entrance where `serve` begins to serve a connection, and returns at once.
    pub fn new(serve: impl Fn(HandedOver) + Send + Sync + 'static) -> Self {
        Self(Arc::new(serve))
    }

    /// Serves a connection from now on.
    pub fn take_over(&self, connection: HandedOver) {
        (self.0)(connection);
    }
}

impl Debug for Entrance {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str("Entrance")
    }
}
