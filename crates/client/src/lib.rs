//! Blocking clients with which commands connect to any broker: addresses, sockets and connections.

pub mod amqp_client;
pub mod input;
pub mod mqtt_client;
pub mod socket;

use std::time::Duration;

pub use posthouse_model::uri;

/// How long a socket call may block before stop conditions are checked.
pub const TICK: Duration = Duration::from_millis(100);

/// How long the broker may take to respond, or to read data.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// How long the broker may take to close a connection, deliveries included.
pub const CLOSE_PATIENCE: Duration = Duration::from_secs(2);
