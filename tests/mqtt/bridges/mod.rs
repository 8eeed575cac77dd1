//! Bridges to other brokers.

mod forwarding;
mod loops;
pub(crate) mod relay;
