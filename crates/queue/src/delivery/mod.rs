//! Delivery of messages to consumers, and requeueing.

mod amending;
pub(crate) mod amendments;
pub mod consumers;
mod dealer;
pub(crate) mod delays;
pub(crate) mod groups;
mod mark_delivered;
pub mod outlook;
mod requeue;
pub mod retries;
pub mod run;
pub(crate) mod selecting;
pub mod single_active;
pub(crate) mod take;
mod wake;
