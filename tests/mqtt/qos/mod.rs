//! The guarantees of QoS 1 and 2 despite crashes, lost connections and expiry.

pub(crate) mod crashes;
mod lossy;
pub(crate) mod sent_messages;
mod timed_exactly_once;
