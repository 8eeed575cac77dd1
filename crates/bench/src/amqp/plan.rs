//! The plan of a run: producers, consumers, queues and messages.

use clap::ValueEnum;
use posthouse_model::field::{FieldTable, FieldValue};

use posthouse_client::uri::Uri;

/// Why messages are dead-lettered.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DeadLetter {
    /// A consumer rejects them.
    Rejected,
    /// They expire 100 ms after their arrival.
    Expired,
    /// Their queue has a maximum length of 0.
    Maxlen,
}

/// Whether a run publishes, consumes, or both.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Roles {
    /// At the same time.
    Both,
    /// Only publishing.
    Publish,
    /// Only consuming.
    Consume,
    /// One after the other.
    Backlog,
}

/// Where producers publish to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Exchange {
    /// The default exchange: the key is the queue.
    Default,
    /// Declared for the run with this type.
    Own(&'static str),
    /// An existing one; queues are bound with their name as key.
    Existing(String),
}

/// The kind of run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Workload {
    /// Messages.
    Messages,
    /// This many idle connections.
    Connections(usize),
    /// This many queue declarations.
    Declares(usize),
    /// This many bindings of one queue.
    Bindings(usize),
    /// This many queues, each with one expiring message.
    Expiring(usize),
}

/// The validated parameters of a run.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// The broker.
    pub(crate) uri: Uri,
    /// Publishing connections.
    pub(crate) producers: usize,
    /// Consuming connections.
    pub(crate) consumers: usize,
    /// Queues, below 100,000.
    pub(crate) queues: usize,
    /// Bytes of a body.
    pub(crate) size: usize,
    /// Measured seconds.
    pub(crate) seconds: f64,
    /// Seconds of warm-up.
    pub(crate) warmup: f64,
    /// Exact count, all producers together.
    pub(crate) messages: Option<u64>,
    /// All producers together, per second.
    pub(crate) rate: Option<f64>,
    /// Durable and delivery mode 2.
    pub(crate) persistent: bool,
    /// Outstanding confirms of a producer.
    pub(crate) confirm: Option<u32>,
    /// `None` for automatic.
    pub(crate) ack_every: Option<u64>,
    /// 0 for no limit.
    pub(crate) prefetch: u16,
    /// Where to publish.
    pub(crate) exchange: Exchange,
    /// For queue.declare.
    pub(crate) queue_args: FieldTable,
    /// Queues each producer publishes to in turn.
    pub(crate) keys: usize,
    /// Priorities that messages have in turn; 1 for none.
    pub(crate) priorities: usize,
    /// Number of message groups, assigned in turn; 0 for none.
    pub(crate) groups: usize,
    /// Whether each message has a deduplication header of its own.
    pub(crate) unique: bool,
    /// Why messages are dead-lettered before they are consumed, if they are.
    pub(crate) dead_letter: Option<DeadLetter>,
    /// `x-delay` of every message, in milliseconds.
    pub(crate) delay_ms: Option<u64>,
    /// `x-deliver-every`, in milliseconds.
    pub(crate) every_ms: Option<u64>,
    /// Whether the run publishes, consumes, or both.
    pub(crate) roles: Roles,
    /// Leave queues behind.
    pub(crate) keep: bool,
    /// Prefix of queue and exchange names.
    pub(crate) name: String,
    /// Measure latencies.
    pub(crate) latency: bool,
    /// Process to watch.
    pub(crate) broker_pid: Option<u32>,
    /// JSON summary.
    pub(crate) json: bool,
    /// The kind of run.
    pub(crate) workload: Workload,
}

impl Plan {
    /// Returns the name of queue number `queue`. All names have the same length.
    pub(crate) fn queue_name(&self, queue: usize) -> String {
        format!("{}-{queue:05}", self.name)
    }

    /// Returns whether the run deletes its queues, at its start or at its end.
    pub(crate) fn deletes_queues(&self) -> bool {
        match self.workload {
            Workload::Messages => self.roles != Roles::Consume || !self.keep,
            Workload::Declares(_) | Workload::Expiring(_) => !self.keep,
            Workload::Bindings(_) => true,
            Workload::Connections(_) => false,
        }
    }

    /// Returns the queue where dead letters of queue number `queue` go.
    pub(crate) fn letters_name(&self, queue: usize) -> String {
        format!("{}-letters-{queue:05}", self.name)
    }

    /// Returns the queue from which consumers get the messages of queue number `queue`.
    pub(crate) fn consumed_name(&self, queue: usize) -> String {
        if self.dead_letter.is_some() { self.letters_name(queue) } else { self.queue_name(queue) }
    }

    /// Returns the arguments of queue number `queue`.
    pub(crate) fn arguments_of(&self, queue: usize) -> FieldTable {
        let mut arguments = self.queue_args.clone();
        let Some(reason) = self.dead_letter else { return arguments };
        let mut add = |name: &str, value| arguments.0.push((name.to_owned(), value));
        add("x-dead-letter-exchange", FieldValue::string(""));
        add("x-dead-letter-routing-key", FieldValue::string(&self.letters_name(queue)));
        match reason {
            DeadLetter::Rejected => {}
            DeadLetter::Expired => add("x-message-ttl", FieldValue::I32(100)),
            DeadLetter::Maxlen => add("x-max-length", FieldValue::I32(0)),
        }
        arguments
    }

    /// Returns the exchange's name on the wire.
    pub(crate) fn exchange_name(&self) -> String {
        match &self.exchange {
            Exchange::Default => String::new(),
            Exchange::Own(_) => format!("{}-exchange", self.name),
            Exchange::Existing(name) => name.clone(),
        }
    }

    /// Returns whether the queues are streams, of which every consumer gets every message.
    pub(crate) fn reads_stream(&self) -> bool {
        self.queue_args.get("x-queue-type") == Some(&FieldValue::string("stream"))
    }

    /// Returns the arguments of a consumer. A stream consumer starts at the first message.
    pub(crate) fn consumer_arguments(&self) -> FieldTable {
        if !self.reads_stream() {
            return FieldTable::default();
        }
        FieldTable(vec![("x-stream-offset".to_owned(), FieldValue::string("first"))])
    }

    /// Returns whether every queue gets every message.
    pub(crate) fn is_fanout(&self) -> bool {
        matches!(&self.exchange, Exchange::Own("fanout"))
            || matches!(&self.exchange, Exchange::Existing(name) if name == "amq.fanout")
    }

    /// Returns the queue that producer `producer` reaches with its route `route`.
    pub(crate) fn queue_of(&self, producer: usize, route: usize) -> usize {
        (producer * self.keys + route) % self.queues
    }

    /// Returns the number of series among a producer's messages to a queue. Messages belong to them in turn, and order
    /// is checked within each.
    pub(crate) fn series(&self) -> usize {
        self.priorities.max(self.groups)
    }

    /// Returns the messages producer `producer` is to publish, if an exact count was asked for.
    pub(crate) fn quota(&self, producer: usize) -> Option<u64> {
        let (all, of) = (self.messages?, self.producers as u64);
        Some(all / of + u64::from((producer as u64) < all % of))
    }
}
