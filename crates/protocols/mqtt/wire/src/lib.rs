//! MQTT 3.1, 3.1.1 and 5.0: bytes to packets and back, in both roles; topics; and the parts of a session that need no
//! broker.
//!
//! Knows no socket, clock or broker. Packets borrow from the bytes they were read from, payloads included. Numbers in
//! brackets, such as `MQTT-3.3.1-4`, are statements of the OASIS specifications.

pub mod bridge;
pub mod client;
pub mod errors;
pub mod packet;
pub mod property;
pub mod reason;
pub mod session;
pub mod topic;
mod wire;
