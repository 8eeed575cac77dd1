//! Operators' actions on queues and streams, apart from their messages.

pub(super) mod as_leader;
pub(super) mod callers;
pub mod convert;
pub mod effective;
pub mod forgetting;
pub(crate) mod on_leader;
pub mod pause;
pub(super) mod replicate;
pub mod super_streams;
pub mod tracking;
mod unshared;
