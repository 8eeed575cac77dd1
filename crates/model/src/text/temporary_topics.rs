//! The keys of temporary topics, which no wildcard matches.
//!
//! ```text
//! temporary.amq-HOME-OWNER-RANDOM
//! ```
//!
//! `HOME` is a digest that stands for a virtual host of one broker or cluster, and `OWNER` one for a connection. So
//! every node knows from the key alone who may subscribe, and nothing is stored.
//!
//! OpenWire's clients name their temporary destinations themselves. Each has an exclusive queue, by which all nodes
//! know that it exists and who owns it. That of a topic stays empty.

use sha2::{Digest, Sha256};

use crate::message::reply_to::TOPIC_EXCHANGE;

const KEY_PREFIX: &str = "temporary.amq-";

/// Begins their names in MQTT's notation.
pub const TOPIC_PREFIX: &str = "temporary/amq-";

/// Precedes the name that a client has given a temporary queue.
pub const NAMED_QUEUE_PREFIX: &str = "amq.gen-queue.";

/// Precedes the name that a client has given a temporary topic, in the name of its empty queue.
pub const NAMED_TOPIC_PREFIX: &str = "amq.gen-topic.";

/// Precedes that name in the topic's key.
pub const NAMED_KEY_PREFIX: &str = "temporary.amq-topic.";

/// Whether a queue stands for a temporary destination that its client has named.
#[inline]
pub fn is_named_by_client(queue: &str) -> bool {
    queue.starts_with(NAMED_QUEUE_PREFIX) || queue.starts_with(NAMED_TOPIC_PREFIX)
}

/// Whether this key of an exchange is a temporary topic, of any broker.
#[inline]
pub fn is_temporary(exchange: &str, key: &str) -> bool {
    key.starts_with(KEY_PREFIX) && exchange.as_bytes() == TOPIC_EXCHANGE
}

/// Returns the beginning of all keys that are made in a home.
pub fn prefix_of_home(home: &str) -> String {
    format!("{KEY_PREFIX}{:016x}-", digest(home))
}

/// Returns the beginning of the keys of one owner there.
pub fn prefix_of_owner(home: &str, owner: &str) -> String {
    format!("{}{:016x}-", prefix_of_home(home), digest(owner))
}

fn digest(text: &str) -> u64 {
    Sha256::digest(text).iter().take(8).fold(0, |all, &byte| all << 8 | u64::from(byte))
}
