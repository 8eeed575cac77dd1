//! Sockets: listening, accepting, and the loop of one connection, for any protocol.
//!
//! A protocol is two state machines, one that opens a connection and one for an open one (`protocol.rs`). They get
//! bytes and leave bytes in an outbox (`outbox.rs`); `connection.rs` drives them, and nothing else touches the socket.
//! TLS and WebSocket are between (`transport.rs`).

mod accepted;
mod connection;
mod doorbell;
pub(crate) mod events;
mod heartbeat;
mod io;
mod keepalive;
pub mod listen;
mod memory;
pub(crate) mod outbox;
pub(crate) mod protocol;
pub(crate) mod sasl;
mod spare;
mod transport;
pub(crate) mod web_socket;
