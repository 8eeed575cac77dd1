//! `posthouse bench kafka`: a load on one topic, with `acks=all`. Each connection has one partition, and goes to its
//! leader.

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
use producer::{Batches, Producer};

/// Flags of `posthouse bench kafka`.
#[derive(Args, Debug)]
pub(crate) struct KafkaArgs {
    /// Host, login (by SASL PLAIN) and TLS: amqp://user:password@host/vhost, or amqps://
    #[arg(long, value_name = "URI", default_value = "amqp://127.0.0.1", value_parser = uri::amqp)]
    uri: Uri,
    /// Port of Kafka's protocol (default 9092, with TLS 9093)
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    /// Producing connections; producer i writes to partition i modulo --partitions
    #[arg(long, value_name = "N", default_value_t = 1)]
    producers: usize,
    /// Consuming connections; consumer i reads all of partition i modulo --partitions
    #[arg(long, value_name = "N", default_value_t = 1)]
    consumers: usize,
    /// Partitions of the topic, which is deleted after the run
    #[arg(long, value_name = "N", default_value_t = 1)]
    partitions: usize,
    /// At most this many unacknowledged records per producer
    #[arg(long, value_name = "WINDOW", default_value_t = 10_000)]
    confirm: u32,
    /// The most bytes of values in a batch
    #[arg(long, value_name = "BYTES", default_value_t = 128 << 10)]
    batch_bytes: usize,
    /// Produce --messages first, then consume them: both rates
    #[arg(long, requires = "messages")]
    backlog: bool,
    #[command(flatten)]
    pub(crate) load: LoadArgs,
}

impl KafkaArgs {
    /// Checks the flags together.
    ///
    /// # Errors
    /// A flag is out of range; the message names it.
    pub(crate) fn check(&self) -> Result<(), String> {
        between("--producers", self.producers, 1, 10_000)?;
        between("--consumers", self.consumers, 0, 10_000)?;
        between("--partitions", self.partitions, 1, 1_000)?;
        between("--confirm", self.confirm as usize, 1, 1_000_000)?;
        between("--batch-bytes", self.batch_bytes, 1, 1 << 20)?;
        self.load.check()
    }
}

/// Runs the workload against its broker.
pub(crate) fn run(args: &KafkaArgs) -> Result<Outcome> {
    let port = args.port.unwrap_or(if args.uri.is_secure { 9_093 } else { 9_092 });
    let (uri, topic) = (Uri { port, ..args.uri.clone() }, args.load.prefix());
    let mut control = Connection::open(&uri)?;
    control.create_topic(&topic, args.partitions)?;
    let load = &Load::new(&args.load, args.producers, args.consumers);
    let outcome = control
        .leaders(&topic, &uri)
        .and_then(|leaders| load.run(&Run { args, load, topic: &topic, leaders }));
    let deleted = control.delete_topic(&topic);
    let outcome = outcome?;
    deleted.context("deleting the topic of the run")?;
    Ok(outcome)
}

struct Run<'a> {
    args: &'a KafkaArgs,
    load: &'a Load<'a>,
    topic: &'a str,
    /// Of each partition.
    leaders: Vec<Uri>,
}

impl Run<'_> {
    /// Connects a producer or a consumer, and returns its partition too.
    fn connect(&self, number: usize) -> Result<(Connection, (String, i32))> {
        let partition = number % self.leaders.len();
        Ok((Connection::open(&self.leaders[partition])?, (self.topic.to_owned(), partition as i32)))
    }

    fn consumers_of(&self, producer: usize) -> impl Iterator<Item = usize> {
        (producer % self.args.partitions..self.args.consumers).step_by(self.args.partitions)
    }
}

impl Sides for Run<'_> {
    fn spawn_consumers<'s>(&'s self, scope: &'s Scope<'s, '_>) -> Result<Handles<'s, Seen>> {
        let connect = |number| {
            let (connection, partition) = self.connect(number)?;
            Consuming::new(
                Consumer::new(connection, partition, self.args.load.size)?,
                self.load.consuming(number),
            )
        };
        let all = (0..self.args.consumers).map(connect).collect::<Result<_>>()?;
        Ok(self.load.phases().spawn(scope, all, Consuming::finish))
    }

    fn spawn_publishers<'s>(&'s self, scope: &'s Scope<'s, '_>) -> Result<Handles<'s, Published>> {
        let connect = |number| {
            let (connection, partition) = self.connect(number)?;
            let batches = Batches::new(number as u16, partition, self.args.load.size, self.args.batch_bytes);
            let task = self.load.publishing(number, Some(Window::new(self.args.confirm)), None);
            Publishing::new(Producer(connection), batches, task)
        };
        let all = (0..self.args.producers).map(connect).collect::<Result<_>>()?;
        Ok(self.load.phases().spawn(scope, all, Publishing::finish))
    }

    fn readers_of(&self, producer: usize) -> u64 {
        self.consumers_of(producer).count() as u64
    }

    fn confirms(&self) -> bool {
        true
    }

    fn is_backlog(&self) -> bool {
        self.args.backlog
    }

    fn verdict(&self, published: &[Published], seen: &[Seen]) -> Verdict {
        let mut total = Verdict::default();
        for (producer, of) in published.iter().enumerate() {
            for (consumer, seen) in seen.iter().enumerate() {
                let sent = if self.consumers_of(producer).any(|it| it == consumer) { of.sent } else { 0 };
                total.add(judge(&[&seen.streams[producer]], Some((sent, 0))));
            }
        }
        total
    }
}
