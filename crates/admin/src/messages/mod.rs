//! Operators' actions on messages: publish, take, browse, move, delete, watch, save and load them.

pub mod browse;
pub mod export_lines;
pub mod import_lines;
pub mod into_queue;
pub mod lines;
pub mod scheduled;
pub mod scheduled_owners;
pub mod tailing;
pub mod take;
pub mod unacknowledged;
