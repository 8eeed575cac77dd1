//! Browsing, publishing, getting, moving, exporting and tailing messages.

pub(super) mod cluster_tails;
pub(super) mod contents;
pub(super) mod files;
pub(super) mod programs;
pub(super) mod publishing;
pub(super) mod records;
pub(super) mod tails;
