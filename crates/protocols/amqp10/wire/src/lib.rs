//! Encodes and decodes AMQP 1.0.
//!
//! Knows no socket, clock or broker: bytes in, values out, and back.

pub mod address;
pub mod client;
pub mod composites;
pub mod fault;
pub mod filters;
pub mod frame;
pub mod management;

pub use posthouse_message_format::{message, tables, types};
