//! Encodes and decodes AMQP 1.0.
//!
//! Knows no socket, clock or broker: bytes in, values out, and back.

pub mod message;
pub mod types;
