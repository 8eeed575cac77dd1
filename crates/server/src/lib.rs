//! Listeners and the loop that drives protocol sessions.
//!
//! [`posthouse_amqp`] decodes the bytes and [`posthouse_node`] handles the messages; a session in `amqp` connects the
//! two, and `net` drives it.

pub mod amqp;
#[cfg(feature = "amqp10")]
mod amqp10;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
#[cfg(feature = "kafka")]
pub mod kafka;
pub mod mqtt;
pub mod net;
#[cfg(feature = "stomp")]
pub mod stomp;
#[cfg(feature = "stream")]
pub mod stream;
