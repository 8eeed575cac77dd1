//! Starts, stops and crashes, and unusable data.

mod check;
mod displaced;
mod file_limit;
mod kill;
mod missing;
pub(crate) mod panics;
mod restart;
mod starting;
mod stopping;
mod warnings;
