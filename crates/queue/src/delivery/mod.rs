//! Delivery of messages to consumers, and requeueing.

pub mod consumers;
pub(crate) mod delays;
pub(crate) mod groups;
mod mark_delivered;
mod requeue;
pub mod retries;
pub mod run;
pub(crate) mod selecting;
pub mod single_active;
pub(crate) mod take;
mod wake;
