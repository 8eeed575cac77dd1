//! Sockets: listening, accepting, and the loop of one connection, for any protocol.
//!
//! A protocol is two state machines, one that opens a connection and one for an open one (`protocol.rs`). They get
//! bytes and leave bytes in an outbox (`outbox.rs`); `connection.rs` drives them, and nothing else touches the socket.
//! TLS and WebSocket are between (`transport.rs`).

mod accepted;
mod connection;
mod doorbell;
pub mod events;
mod heartbeat;
mod io;
mod keepalive;
pub mod listen;
mod memory;
pub mod outbox;
pub mod protocol;
pub mod sasl;
mod spare;
mod transport;
mod web_socket;

#[cfg(feature = "fuzzing")]
pub use web_socket::fuzz as fuzz_web_socket;
