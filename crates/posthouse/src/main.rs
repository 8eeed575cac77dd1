//! The `posthouse` binary: the broker, its administration and its load generator in one file.

mod aliases;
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
mod output;
mod parts;
mod process;
mod pubsub;
mod serve;
#[cfg(feature = "cluster")]
mod try_cluster;
#[cfg_attr(not(feature = "bench"), allow(dead_code, reason = "the load generator uses more of it"))]
mod wire;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    aliases::run().unwrap_or_else(cli::run)
}
