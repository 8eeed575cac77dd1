//! Bridges to other brokers.

mod forwarding;
mod loops;
mod relay;
