//! Reads the log: all of it at a start, and single records later.

pub(super) mod log_reader;
pub(super) mod read_back;
pub(super) mod report;
pub(super) mod scan;
