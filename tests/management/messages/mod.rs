//! Publishing, consuming and inspecting messages by HTTP.

mod files;
mod programs;
mod publish_and_get;
pub(crate) mod records;
mod tails;
mod unacknowledged;
