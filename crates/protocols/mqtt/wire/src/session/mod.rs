//! The parts of a session that need no broker.

pub mod aliases;
pub mod in_flight;
pub mod subscriptions;
