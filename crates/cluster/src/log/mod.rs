//! The Raft logs of all groups, as part of the data directory's single log.

pub mod entry;
pub(super) mod group_log;
pub(super) mod log_store;
pub(super) mod logs;
pub(super) mod record;
pub(crate) mod remains;
mod sync_time;
