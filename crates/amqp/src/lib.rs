//! Encodes and decodes AMQP 0-9-1 methods and error replies, for the server and the client role.
//!
//! Knows no socket, clock or broker: bytes in, values out, and back.

pub mod ack;
pub mod assembler;
pub mod content;
pub mod deliver;
pub mod errors;
pub mod frame;
pub mod method;
pub mod octets;
pub mod peer_properties;
pub mod protocol_header;
pub mod publish;
pub mod reply;
pub mod stream_offset;
pub mod tune;
mod wire;
