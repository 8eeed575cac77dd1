//! Resources of the process: open files, memory and signals.

pub(crate) mod fail_points;
pub(super) mod files;
pub(super) mod memory;
pub(crate) mod panics;
pub(super) mod signals;
