//! The results of a run: durations, rates, memory, and whether every message arrived.

pub(super) mod histogram;
pub(super) mod monitor;
pub(super) mod process;
pub(super) mod report;
pub(super) mod tally;
