//! What the destinations and subscriptions of JMS are in the broker. AMQP 1.0 and OpenWire both use this, so their
//! programs meet in the same queues.
//!
//! It has no state of its own, and knows no frames.

pub mod no_local;
pub mod plan;
pub mod queues;

/// The exchange of topics.
pub const TOPIC_EXCHANGE: &str = "amq.topic";
