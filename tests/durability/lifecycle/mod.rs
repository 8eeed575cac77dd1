//! Starts, stops and crashes, and unusable data.

mod check;
mod displaced;
mod file_limit;
mod kill;
mod missing;
mod restart;
mod starting;
mod stopping;
