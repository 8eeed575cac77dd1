//! Resources of the process: open files, memory and signals.

pub(super) mod files;
pub(super) mod memory;
pub(super) mod signals;
