//! Operators' actions on queues and streams, apart from their messages.

pub mod convert;
mod counts;
pub mod effective;
pub(super) mod on_leader;
pub mod pause;
mod replicate;
pub mod super_streams;
pub mod tracking;
