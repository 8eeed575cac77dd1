//! The types and the message format of AMQP 1.0, and their conversion to and from the broker's records.
//!
//! Two protocols carry such messages: AMQP 1.0 and RabbitMQ's stream protocol.

pub mod message;
pub mod tables;
pub mod types;
