//! Virtual hosts with their queues and exchanges, the memory that they take, and their stored definitions.
//!
//! This crate knows no broker, session or other node. A change of a queue takes the queue and the
//! [services](queue::services::Services) that all queues share, and returns what must happen next as effects.

pub mod clock;
pub mod commit;
pub mod connection;
pub mod database;
pub mod definitions;
pub mod limits;
pub mod memory;
pub mod monitoring;
pub mod queue;
pub mod quotas;
pub mod random;
pub mod replication;
pub mod schedule;
pub mod store;
mod striped;
pub mod vhost;
pub mod workers;
