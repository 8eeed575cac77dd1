//! Publishes, selects and moves messages without a protocol.

pub mod filter;
pub mod into_queue;
pub mod properties;
pub mod relocate;
pub mod send;
