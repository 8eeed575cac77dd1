//! Encodes and decodes AMQP 0-9-1 methods and error replies, for the server and the client role.
//!
//! Knows no socket, clock or broker: bytes in, values out, and back.

pub mod errors;
pub mod frame;
pub mod handshake;
pub mod messages;
pub mod method;
pub mod octets;
mod wire;
