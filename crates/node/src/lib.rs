//! One running broker, without sockets: virtual hosts, publishing, delivering, settling, definitions, watermarks.
//!
//! It serves clients of any protocol. Messages have their properties as an AMQP 0-9-1 content header, whatever protocol
//! they came by ([`posthouse_model::message::props`]).

pub mod actions;
pub mod broker;
pub mod cluster;
pub mod commit;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub mod lifecycle;
pub mod log;
pub mod monitoring;
pub mod mqtt;
pub mod publish;
pub mod session;
#[cfg(any(test, feature = "testing"))]
pub mod test_broker;
pub mod transfer;
