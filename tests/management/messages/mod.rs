//! Publishing, consuming and inspecting messages by HTTP.

mod files;
mod programs;
mod publish_and_get;
mod tails;
mod unacknowledged;
