//! `posthouse bench stream`: a load on streams by RabbitMQ's stream protocol, with confirms. Each connection has one
//! stream, and goes to its leader.

mod connection;
mod consumer;
mod producer;

use std::thread::Scope;

use anyhow::{Context, Result};
use clap::Args;
use posthouse_client::uri::{self, Uri};

use crate::amqp::flags::between;
use crate::amqp::run::Outcome;
use crate::consuming::{Consuming, Seen};
use crate::load::{Load, LoadArgs, Sides};
use crate::phases::Handles;
use crate::publishing::{Published, Publishing};
use crate::results::tally::{Verdict, judge};
use crate::window::Window;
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
    let load = &Load::new(&args.load, args.producers, args.consumers);
    let streams =
        names.iter().map(|name| Ok((name.as_str(), control.create(name, &uri)?))).collect::<Result<_>>();
    let outcome = streams.and_then(|streams| load.run(&Run { args, load, streams }));
    let deleted = names.iter().try_for_each(|name| control.delete(name)).and_then(|()| control.close());
    let outcome = outcome?;
    deleted.context("deleting the streams of the run")?;
    Ok(outcome)
}

struct Run<'a> {
    args: &'a StreamArgs,
    load: &'a Load<'a>,
    /// The name and the leader of each.
    streams: Vec<(&'a str, Uri)>,
}

impl Run<'_> {
    /// Connects a producer or a consumer, and returns its stream too.
    fn connect(&self, number: usize) -> Result<(Connection, &str)> {
        let (name, leader) = &self.streams[number % self.streams.len()];
        Ok((Connection::open(leader)?, name))
    }

    fn reads(&self, consumer: usize, producer: usize) -> bool {
        consumer % self.streams.len() == producer % self.streams.len()
    }
}

impl Sides for Run<'_> {
    fn spawn_consumers<'s>(&'s self, scope: &'s Scope<'s, '_>) -> Result<Handles<'s, Seen>> {
        let connect = |number| {
            let (connection, stream) = self.connect(number)?;
            let consumer = Consumer::new(connection, stream, self.args.credit, self.args.load.size)?;
            Consuming::new(consumer, self.load.consuming(number))
        };
        let all = (0..self.args.consumers).map(connect).collect::<Result<_>>()?;
        Ok(self.load.phases().spawn(scope, all, Consuming::finish))
    }

    fn spawn_publishers<'s>(&'s self, scope: &'s Scope<'s, '_>) -> Result<Handles<'s, Published>> {
        let connect = |number| {
            let (connection, stream) = self.connect(number)?;
            let frames =
                Frames::new(number as u16, self.args.load.size, self.args.batch, connection.frame_max)?;
            let task = self.load.publishing(number, Some(Window::new(self.args.confirm)), None);
            Publishing::new(Producer::new(connection, stream)?, frames, task)
        };
        let all = (0..self.args.producers).map(connect).collect::<Result<_>>()?;
        Ok(self.load.phases().spawn(scope, all, Publishing::finish))
    }

    fn readers_of(&self, producer: usize) -> u64 {
        (0..self.args.consumers).filter(|consumer| self.reads(*consumer, producer)).count() as u64
    }

    fn confirms(&self) -> bool {
        true
    }

    fn is_backlog(&self) -> bool {
        self.args.backlog
    }

    fn verdict(&self, published: &[Published], seen: &[Seen]) -> Verdict {
        let mut total = Verdict::default();
        for (consumer, seen) in seen.iter().enumerate() {
            for (producer, of) in published.iter().enumerate() {
                let sent = if self.reads(consumer, producer) { of.sent } else { 0 };
                total.add(judge(&[&seen.streams[producer]], Some((sent, 0))));
            }
        }
        total
    }
}
