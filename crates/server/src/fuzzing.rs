//! Entry points for `crates/fuzz`. Each takes any input, and panics only if a parser breaks a rule.

#[cfg(feature = "kafka")]
pub use crate::kafka::fuzzing::requests as kafka_requests;
pub use crate::mqtt::fuzzing::{properties as mqtt_properties, topic as mqtt_topic};
pub use crate::net::web_socket::fuzz as web_socket;
