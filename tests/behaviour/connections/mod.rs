//! Opening, using and losing connections.

mod channels;
mod closing;
mod framing;
mod handshake;
mod heartbeats;
mod proxies;
mod unix_sockets;
mod web_sockets;
mod wire_errors_channel;
mod wire_errors_connection;
