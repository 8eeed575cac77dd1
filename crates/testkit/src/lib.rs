//! Raw peers and brokers on free ports, for tests.
//!
//! Everything here panics on an unexpected answer, which fails the test. Nothing sleeps to synchronise: every wait is
//! for an event and has a limit of [`TIMEOUT`].

#![allow(clippy::print_stderr, reason = "a failing test shows what its broker wrote")]

pub mod amqp10;
mod balanced;
mod binary;
pub mod broker;
pub mod calls;
pub mod content;
mod event_stream;
pub mod expect;
pub mod handshake;
pub mod http;
mod in_database;
pub mod kafka;
pub mod manual;
pub mod mqtt;
pub mod needs;
pub mod openwire;
pub mod peer;
pub mod ports;
pub mod postgres;
pub mod process;
mod relay;
pub mod s3;
mod scraper;
mod small_disk;
mod socket;
pub mod sql;
pub mod stomp;
pub mod stream;
mod time_limit;

use std::time::Duration;

pub use amqp10::Amqp10Peer;
pub use broker::{Broker, Options, Storage, program};
pub use calls::{Consume, Exchange, Publish, Queue};
pub use content::Received;
pub use event_stream::EventStream;
pub use handshake::Handshake;
pub use http::{HttpAnswer, HttpClient};
pub use kafka::KafkaPeer;
pub use mqtt::MqttPeer;
pub use openwire::OpenWirePeer;
pub use peer::Peer;
pub use ports::free_address;
pub use posthouse_amqp::method::Method;
pub use posthouse_model::field::{FieldTable, FieldValue};
pub use posthouse_model::message::props::Properties;
pub use process::Process;
pub use scraper::Scraper;
pub use small_disk::SmallDisk;
pub use socket::{Socket, tcp};
pub use stomp::StompPeer;
pub use stream::StreamPeer;
pub use time_limit::{TimeLimit, repeat_if_slow};

/// The limit of every wait: far more than an event takes, also for a cluster beside two builds.
pub const TIMEOUT: Duration = Duration::from_secs(120);

/// A field table from pairs.
pub fn table<const N: usize>(entries: [(&str, FieldValue); N]) -> FieldTable {
    FieldTable(entries.into_iter().map(|(key, value)| (key.to_owned(), value)).collect())
}

/// A long string.
pub fn text(value: &str) -> FieldValue {
    FieldValue::string(value)
}
