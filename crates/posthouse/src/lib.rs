//! The `posthouse` binary: the broker, its administration and its load generator in one file.

mod aliases;
#[cfg(feature = "audit")]
mod audit;
#[cfg(feature = "backups")]
mod backups;
#[cfg(feature = "bench")]
mod bench;
mod check;
mod cli;
#[cfg(feature = "cluster")]
mod cluster;
#[cfg(not(feature = "cluster"))]
#[path = "no_cluster.rs"]
mod cluster;
#[cfg(feature = "completions")]
mod completions;
mod config;
mod ctl;
mod examples;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod offline;
mod output;
mod parts;
mod process;
mod pubsub;
mod remote;
mod serve;
#[cfg(feature = "cluster")]
mod try_cluster;

/// Does what the command line asks for, and returns the exit code.
pub fn run() -> std::process::ExitCode {
    aliases::run().unwrap_or_else(cli::run)
}
