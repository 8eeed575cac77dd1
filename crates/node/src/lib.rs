//! One running broker, without sockets: virtual hosts, publishing, delivering, settling, definitions, watermarks.
//!
//! It serves clients of any protocol. Messages have their properties as an AMQP 0-9-1 content header, whatever protocol
//! they came by ([`posthouse_model::message::props`]).

pub mod actions;
pub mod broker;
pub mod clock;
pub mod cluster;
pub mod commit;
pub mod database;
pub mod definitions;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub mod lifecycle;
pub mod links;
pub mod log;
pub mod memory;
pub mod monitoring;
pub mod mqtt;
pub mod publish;
pub mod queue;
pub mod random;
pub mod repair;
pub mod session;
pub mod store;
mod striped;
#[cfg(any(test, feature = "testing"))]
pub mod test_broker;
pub mod tiering;
pub mod topics;
pub mod transfer;
pub mod vhost;
pub mod workers;
