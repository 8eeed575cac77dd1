//! What only nodes with version 8 of the links need, so that a cluster of them can be upgraded node by node.

pub(crate) mod consuming;
pub mod forwarded;
pub(crate) mod forwarding;
pub(crate) mod requests;
