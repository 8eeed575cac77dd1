//! What operators see and do through any node.

mod any_node;
mod audit;
mod dry_runs;
mod health;
mod limits;
mod maintenance;
mod operators;
mod overview;
mod remote_commands;
mod replica_commands;
mod silence;
pub(crate) mod topics;
pub(super) mod views;
