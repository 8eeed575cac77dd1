//! `posthouse bench stream`: a load on streams by RabbitMQ's stream protocol, with confirms. Each connection has one
//! stream, and goes to its leader.

mod connection;
mod consumer;
mod producer;

use anyhow::{Context, Result};
use clap::Args;
use posthouse_client::uri::{self, Uri};

use crate::amqp::flags::between;
use crate::amqp::run::Outcome;
use crate::load::{Load, LoadArgs};
use crate::logs::Logs;
use connection::Connection;
use consumer::Consumer;
use producer::{Frames, Producer};

/// Flags of `posthouse bench stream`.
#[derive(Args, Debug)]
pub(crate) struct StreamArgs {
    /// Host, login, virtual host and TLS: amqp://user:password@host/vhost, or amqps://
    #[arg(long, value_name = "URI", default_value = "amqp://127.0.0.1", value_parser = uri::amqp)]
    uri: Uri,
    /// Port of the stream protocol (default 5552, with TLS 5551)
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    /// Publishing connections; producer i writes to stream i modulo --streams
    #[arg(long, value_name = "N", default_value_t = 1)]
    producers: usize,
    /// Consuming connections; consumer i reads all of stream i modulo --streams
    #[arg(long, value_name = "N", default_value_t = 1)]
    consumers: usize,
    /// Streams, which are deleted after the run
    #[arg(long, value_name = "N", default_value_t = 1)]
    streams: usize,
    /// At most this many unconfirmed messages per producer
    #[arg(long, value_name = "WINDOW", default_value_t = 10_000)]
    confirm: u32,
    /// The most messages in a frame
    #[arg(long, value_name = "N", default_value_t = 100)]
    batch: usize,
    /// Chunks that may be on their way to a consumer
    #[arg(long, value_name = "N", default_value_t = 10)]
    credit: u16,
    /// Publish --messages first, then consume them: both rates
    #[arg(long, requires = "messages")]
    backlog: bool,
    #[command(flatten)]
    pub(crate) load: LoadArgs,
}

impl StreamArgs {
    /// Checks the flags together.
    ///
    /// # Errors
    /// A flag is out of range; the message names it.
    pub(crate) fn check(&self) -> Result<(), String> {
        between("--producers", self.producers, 1, 10_000)?;
        between("--consumers", self.consumers, 0, 10_000)?;
        between("--streams", self.streams, 1, 1_000)?;
        between("--confirm", self.confirm as usize, 1, 1_000_000)?;
        between("--batch", self.batch, 1, 10_000)?;
        between("--credit", self.credit.into(), 1, 65_535)?;
        self.load.check()
    }
}

/// Runs the workload against its broker.
pub(crate) fn run(args: &StreamArgs) -> Result<Outcome> {
    let port = args.port.unwrap_or(if args.uri.is_secure { 5_551 } else { 5_552 });
    let uri = Uri { port, ..args.uri.clone() };
    let names = Vec::from_iter((0..args.streams).map(|number| format!("{}-{number:05}", args.load.prefix())));
    let mut control = Connection::open(&uri)?;
    let leaders = names.iter().map(|name| control.create(name, &uri)).collect::<Result<Vec<_>>>();
    let outcome = leaders.and_then(|leaders| measure(args, &names, &leaders));
    let deleted = names.iter().try_for_each(|name| control.delete(name)).and_then(|()| control.close());
    let outcome = outcome?;
    deleted.context("deleting the streams of the run")?;
    Ok(outcome)
}

fn measure(args: &StreamArgs, names: &[String], leaders: &[Uri]) -> Result<Outcome> {
    let (connect, size) = (|stream: usize| Connection::open(&leaders[stream]), args.load.size);
    let logs = Logs {
        load: Load::new(&args.load, args.producers, args.consumers),
        count: leaders.len(),
        window: args.confirm,
        is_backlog: args.backlog,
        consumer: &|stream| Consumer::new(connect(stream)?, &names[stream], args.credit, size),
        producer: &|number, stream| {
            let connection = connect(stream)?;
            let frames = Frames::new(number, size, args.batch, connection.frame_max)?;
            Ok((Producer::new(connection, &names[stream])?, frames))
        },
    };
    logs.load.run(&logs)
}
