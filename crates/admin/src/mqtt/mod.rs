//! Operators' view of MQTT, and their actions on it.

pub mod bridges;
pub mod retained;
pub mod sessions;
pub mod subscriptions;
