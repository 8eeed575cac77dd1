//! What a record of Kafka is to the broker, and what a message of any protocol is to Kafka's consumers.
//!
//! The value is the body. The key and the headers are in the headers table, where other protocols, selectors and
//! compaction find them. The [section](posthouse_model::message::section) has the rest, big-endian:
//!
//! ```text
//! tag 1    "kafka"
//! tag 16   i64 time in milliseconds
//! tag 17   u32 count | the headers as a batch has them; only if the table does not have them all
//! tag 18   u8 1 if the broker has given the time, or else 0; without it the topic's setting counts
//! ```

mod incoming;
mod outgoing;
#[cfg(test)]
mod tests;

pub use incoming::Incoming;
pub use outgoing::{Outgoing, time_of};
use posthouse_model::message::section::FIRST_OF_PROTOCOL;
use posthouse_model::queue_settings::topic;

const PROTOCOL: &[u8] = b"kafka";
const TIME: u8 = FIRST_OF_PROTOCOL;
const HEADERS: u8 = FIRST_OF_PROTOCOL + 1;
const TIME_KIND: u8 = FIRST_OF_PROTOCOL + 2;

const KEY_HEADER: &[u8] = topic::KEY_HEADER.as_bytes();
const TOMBSTONE_HEADER: &[u8] = topic::TOMBSTONE_HEADER.as_bytes();
