//! Publishes, selects and moves messages without a protocol.

pub mod filter;
pub mod properties;
pub mod relocate;
pub mod send;
