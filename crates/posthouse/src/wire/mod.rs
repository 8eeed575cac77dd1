//! Blocking clients with which commands connect to any broker: addresses, sockets and connections.

pub(crate) mod amqp_client;
pub(crate) mod input;
pub(crate) mod mqtt_client;
pub(crate) mod socket;
pub(crate) mod uri;

use std::time::Duration;

/// How long a socket call may block before stop conditions are checked.
pub(crate) const TICK: Duration = Duration::from_millis(100);

/// How long the broker may take to respond, or to read data.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// How long the broker may take to close a connection, deliveries included.
pub(crate) const CLOSE_PATIENCE: Duration = Duration::from_secs(2);
