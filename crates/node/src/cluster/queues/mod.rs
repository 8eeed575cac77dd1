//! Commands for queues that another node may lead or have.

pub(crate) mod as_leader;
pub(crate) mod callers;
pub mod on_leader;
pub mod unshared;
