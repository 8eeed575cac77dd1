//! The floor of `benches/all`: an AMQP 0-9-1 server that does only the work that no broker can avoid.
//!
//! It reads publishes, appends those that want a confirm to a log, syncs it, confirms, and delivers within each
//! consumer's prefetch. One thread serves all connections, and sleeps when there is nothing to do. With followers, all
//! replicas sync at the same time, and confirms and deliveries wait for a majority.
//!
//! It is no broker. It checks nobody, never reads its log, and keeps any backlog in memory. It has only the default
//! exchange, and for each connection one channel, one consumer, and bodies of one frame.

mod connection;
mod log;
mod queue;
mod server;
mod shape;

use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::Parser;

use log::{Log, LogFile};

/// An AMQP 0-9-1 server with only the unavoidable reads, writes and syncs
#[derive(Parser)]
struct Args {
    /// Where to listen, once the log is ready
    #[arg(long, value_name = "ADDR")]
    listen: SocketAddr,
    /// The file to create as the log
    #[arg(long, value_name = "FILE")]
    log: PathBuf,
    /// Sync on a second thread: connections are served meanwhile, and each sync costs two more wake-ups
    #[arg(long)]
    overlap: bool,
    /// Also sync how far the log is durable, as a node of a cluster does
    #[arg(long)]
    sync_twice: bool,
    /// Replicate to the follower that listens here; may be repeated
    #[arg(long, value_name = "ADDR")]
    follower: Vec<SocketAddr>,
    /// Be a follower, which serves a leader instead of clients
    #[arg(long, conflicts_with_all = ["overlap", "follower"])]
    follow: bool,
}

fn main() -> Result<()> {
    let args = Args::parse();
    let mut file =
        LogFile::create(&args.log, args.sync_twice).with_context(|| args.log.display().to_string())?;
    let listener = TcpListener::bind(args.listen).with_context(|| args.listen.to_string())?;
    if args.follow {
        return listener.incoming().try_for_each(|leader| log::follow(leader?, &mut file));
    }
    server::serve(&listener, Log::new(file, args.overlap, &args.follower)?)
}
